//! The steps that read archives, delete data that only archives then hold, or replace one database by another.

use super::region::{Expectation, LEADER, NODES, PureRegion};
use super::{OperatorCheck, StepResult, refusal, refuse_unless};
use crate::steps::{OperatorAction, OperatorStep};
use quorate_model::backups::{ArchiveLife, ArchiveRecord, NewRestore, Replacement, RestoreSpec};
use quorate_model::imports::{CutoverStep, IMPORT_LIKE, IMPORT_SOURCE};
use quorate_model::unstored_end::UnstoredEnd;
use quorate_model::{BackupCommand, Command, DatabaseId, Facts, Lsn, TenantCommand, TravelPath};

impl PureRegion {
    pub fn restore(&mut self, step: &OperatorStep) -> StepResult {
        refuse_unless(!self.store_fails, "the store fails")?;
        let id = self.database(step)?.id;
        if self.map.backups.written(id).is_some() {
            // The primary flushes its WAL to the archive first.
            self.wake(id)?;
        }
        let record = self.last_archive(id).ok_or_else(|| refusal("it has no archive"))?.clone();
        let facts = TravelPath::Restore.carried(self.map.database_facts.get(&id));
        let replaces = (step.action == OperatorAction::RestoreInPlace).then_some(id);
        self.restore_from(step, &record, facts, replaces, self.expected[&id].clone())
    }

    pub fn restore_dropped(&mut self, step: &OperatorStep) -> StepResult {
        refuse_unless(!self.store_fails, "the store fails")?;
        let is_meant = |record: &&ArchiveRecord| {
            (&record.server, &record.name) == (&step.server, &step.name)
                && !self.map.databases.contains_key(&record.id.database)
                && self.is_restorable(record)
        };
        let latest = self.map.backups.all().filter(is_meant).max_by_key(|record| record.id.number);
        let record = latest.ok_or_else(|| refusal("no archive is kept"))?.clone();
        let facts = TravelPath::Restore.carried(Some(&self.store[&record.place.folder].1));
        let rows = self.expected.get(&record.id.database).map(|of| of.rows.clone()).unwrap_or_default();
        self.restore_from(step, &record, facts, None, Expectation { rows, ..Expectation::default() })?;
        // The modelled archive lacks the settings that changed while the database slept.
        self.expect_as_found(
            self.map.database_named(&step.server, &step.other).map_or(record.id.database, |of| of.id),
        );
        Ok(())
    }

    fn is_restorable(&self, record: &ArchiveRecord) -> bool {
        !record.is_deleting() && self.store.contains_key(&record.place.folder)
    }

    fn last_archive(&self, id: DatabaseId) -> Option<&ArchiveRecord> {
        self.map.backups.of(id).filter(|record| self.is_restorable(record)).last()
    }

    fn restore_from(
        &mut self,
        step: &OperatorStep,
        record: &ArchiveRecord,
        mut facts: Facts,
        replaces: Option<DatabaseId>,
        mut expected: Expectation,
    ) -> StepResult {
        let rows = self.store[&record.place.folder].0.rows.clone();
        let warns = match self.is_current() {
            true => self.map.why_archive_is_behind(record).is_some(),
            false => record.life != ArchiveLife::Written && record.complete_until_ms().is_none(),
        };
        let is_complete = warns || rows.is_superset(&expected.rows);
        if self.map.remove_missing_tier(&mut facts).is_some() {
            expected.tier = None;
        }
        self.keep_facts_of_release(&mut facts);
        let facts = self.map.opening_facts(TravelPath::Restore, Some(&facts), Facts::new());
        let name = if replaces.is_some() { &step.name } else { &step.other };
        let order = RestoreSpec {
            source: record.place.clone(),
            branch: String::new(),
            end: Lsn(1),
            is_same_server: true,
            replaces: replaces.map(|database| Replacement {
                database,
                only_if_lost: false,
                by: String::new(),
            }),
        };
        let restore = NewRestore {
            server: step.server.clone(),
            name: name.clone(),
            former_server: None,
            placement: NODES.into(),
            facts,
            options: Default::default(),
            order,
            now_ms: self.now_ms,
        };
        let command = Command::Backup(BackupCommand::Restore(Box::new(restore)));
        self.add_database(
            step,
            command,
            Expectation { name: name.clone(), rows, is_drill: false, ..expected },
        )?;
        Ok(OperatorCheck::BackupsAreComplete
            .require(is_complete, || "the result lacks rows, without a warning".into())?)
    }

    fn keep_facts_of_release(&self, facts: &mut Facts) {
        facts.retain(|name, _| self.is_current() || !name.starts_with("rolled_back."));
    }

    pub fn undo_restore(&mut self, step: &OperatorStep) -> StepResult {
        let database = self.database(step)?.id;
        let undo =
            BackupCommand::Undo { database, coordinator: LEADER, by: String::new(), now_ms: self.now_ms };
        self.run(step, Command::Backup(undo))?;
        let former = self.database(step)?.id;
        self.expected.entry(former).or_default().name.clone_from(&step.name);
        Ok(())
    }

    pub fn purge(&mut self, step: &OperatorStep) -> StepResult {
        let dropped = self.dropped_named(step);
        refuse_unless(!dropped.is_empty(), "none is kept")?;
        self.delete_data(step, &dropped, Command::Tenant(TenantCommand::Purge(dropped.clone())))
    }

    pub fn drop_server(&mut self, step: &OperatorStep) -> StepResult {
        let server = self.server(step)?.id;
        let kept = self.map.tenants.dropped.values().filter(|kept| kept.record.server == server);
        let dropped = Vec::from_iter(kept.map(|kept| kept.record.id));
        let could_save = |id: &DatabaseId| self.map.unstored_end(*id) == Some(UnstoredEnd::Whole);
        refuse_unless(!dropped.iter().any(could_save), "backups may lack the last commits")?;
        self.delete_data(step, &dropped, Command::DropServer { name: step.server.clone() })
    }

    /// Unless the statement warns, the backups of the dropped databases must have all their rows.
    fn delete_data(&mut self, step: &OperatorStep, dropped: &[DatabaseId], command: Command) -> StepResult {
        let lacks_rows = |id: &DatabaseId| {
            let archived = self.last_archive(*id).map(|record| &self.store[&record.place.folder].0.rows);
            self.map.unstored_end(*id).is_none()
                && archived.is_some_and(|rows| !rows.is_superset(&self.expected[id].rows))
        };
        let is_complete = !dropped.iter().any(lacks_rows);
        if let Some(marks) = self.map.mark_incomplete_archives() {
            self.apply(marks)?;
        }
        self.run(step, command)?;
        Ok(OperatorCheck::BackupsAreComplete
            .require(is_complete, || "rows are deleted that the backups lack".into())?)
    }

    pub fn begin_upgrade(&mut self, step: &OperatorStep) -> StepResult {
        let original = self.awake(step)?;
        let mut facts = self.map.setting_facts(original);
        self.keep_facts_of_release(&mut facts);
        facts.extend([(IMPORT_SOURCE.to_owned(), step.name.clone()), IMPORT_LIKE.entry(original)]);
        self.create(
            step,
            &step.other,
            facts,
            Expectation { is_drill: false, ..self.expected[&original].clone() },
        )
    }

    pub fn finish_upgrade(&mut self, step: &OperatorStep) -> StepResult {
        let copy = self.database(step)?.id;
        let original = self.map.database_value(copy, &IMPORT_LIKE).filter(|_| self.map.is_importing(copy));
        let original = original.ok_or_else(|| refusal("no upgrade is under way"))?;
        self.wake(original)?;
        let cutover = |step| Command::Tenant(TenantCommand::Cutover { database: copy, step });
        let attempt = step.serial.into();
        self.run(step, cutover(CutoverStep::Prepare { until_ms: attempt, replaces: true }))?;
        self.run(step, cutover(CutoverStep::Finish { attempt, by: String::new(), now_ms: self.now_ms }))?;
        self.disks.entry(copy).or_default().rows = self.disks[&original].rows.clone();
        self.expected.insert(copy, Expectation { is_drill: false, ..self.expected[&original].clone() });
        Ok(())
    }
}
