//! The commands of a restore: a creation from an archive, which may end by taking another database's place.

use super::names::check_database_name;
use super::transition::wrong_phase;
use crate::backups::{FormerServer, NewRestore, REPLACED};
use crate::slots::{LOST_SLOTS, SLOT_NAMES};
use crate::tenants::SERVER_DATABASE;
use crate::{
    CommandError, CommandResult, Configuration, Database, DatabaseId, NodeId, OperationId, OperationKind,
    OperationState, OperationStep, PartitionMap, Phase, Replica, ReplicaId, ReplicaState, Server,
};
use std::collections::{BTreeMap, BTreeSet};

type Applied = Result<CommandResult, CommandError>;

impl PartitionMap {
    pub(super) fn begin_restore(&mut self, restore: NewRestore) -> Applied {
        // What it replaces gives its promises up, and no recovery may wait for room.
        if restore.order.replaces.is_none() {
            return self.if_promisable(|map| map.record_restore(restore));
        }
        self.all_or_nothing(|map| map.record_restore(restore))
    }

    pub(super) fn all_or_nothing(&mut self, change: impl FnOnce(&mut PartitionMap) -> Applied) -> Applied {
        let mut next = self.clone();
        let applied = change(&mut next)?;
        *self = next;
        Ok(applied)
    }

    fn record_restore(&mut self, restore: NewRestore) -> Applied {
        let NewRestore { server, name, former_server, placement, facts, options, order, now_ms } = restore;
        if self.backups.all().any(|record| record.is_deleting() && record.place.folder == order.source.folder)
        {
            return Err(CommandError::WrongPhase("the archive is being deleted".to_owned()));
        }
        let was_missing = former_server.is_some();
        if let Some(former) = former_server.filter(|_| self.server_named(&server).is_none()) {
            let (origin, FormerServer { server: former, tls, roles, .. }) = (former.facts(), former);
            self.create_server(server.clone(), former.admin.clone(), former.verifier.clone())?;
            let id = self.id_of_server(server.clone())?;
            self.servers.insert(id, Server { id, name: server.clone(), ..former });
            self.access.tls.extend(tls.map(|rule| (id, rule)));
            self.tenants.roles.insert(id, roles.into());
            self.backups.servers.insert(id, origin);
        } else if was_missing {
            // Its roles were to be the archive's.
            return Err(CommandError::AlreadyExists(format!("server \"{server}\"")));
        }
        let first_name = match &order.replaces {
            // No operator and no tenant can give such a name.
            Some(_) => format!("{name}$restoring"),
            None if name == SERVER_DATABASE => name.clone(),
            None => check_database_name(&name).map(|()| name.clone())?,
        };
        let running = self.database_named(&server, &first_name).and_then(|database| database.operation);
        if let Some(running) = running.filter(|_| order.replaces.is_some()) {
            return Err(CommandError::Busy(running));
        }
        let applied = self
            .create_with_facts(|map| map.record_database(&server, first_name, &placement, now_ms), facts)?;
        let CommandResult::Operation { id, database } = applied else { return Ok(applied) };
        if let Some((operation, record)) = self.operations.get_mut(&id).zip(self.databases.get_mut(&database))
        {
            (operation.kind, operation.target) = (OperationKind::RestoreDatabase, format!("{server}.{name}"));
            record.options = options;
        }
        self.backups.restores.insert(database, order);
        self.check_replaceable(database).map(|()| applied)
    }

    pub(super) fn check_replaceable(&self, restored: DatabaseId) -> Result<(), CommandError> {
        self.objection_to_replacing(restored)
            .map_or(Ok(()), |why| Err(CommandError::WrongPhase(why.to_owned())))
    }

    pub(super) fn note_progress(&mut self, id: DatabaseId, primary: ReplicaId, text: String, now_ms: u64) {
        let database = self.databases.get(&id).filter(|database| database.current.primary == primary);
        let operation = database.and_then(|database| self.operations.get_mut(&database.operation?));
        if let Some(operation) =
            operation.filter(|operation| operation.kind == OperationKind::RestoreDatabase)
            && matches!(operation.step, OperationStep::Recorded | OperationStep::Restoring(_))
        {
            (operation.step, operation.updated_ms) = (OperationStep::Restoring(text), now_ms);
        }
    }

    /// In the entry that makes the database stable, so that nobody sees its first name, and no cancellation drops it.
    /// A restore in place runs on, because the former primary takes commits until its node has seen this entry.
    pub(super) fn finish_restore(&mut self, operation: OperationId, id: DatabaseId, now_ms: u64) -> Applied {
        let Some(replaced) = self.backups.restores.remove(&id).and_then(|order| order.replaces) else {
            return self.end_operation(operation, OperationState::Done, now_ms);
        };
        let former = replaced.database;
        let name = self.vacate_name(former, replaced.by, now_ms)?;
        self.databases.insert(id, Database { name, ..self.database(id)?.clone() });
        self.running(operation)?.step = OperationStep::Replacing { former };
        self.set_database_facts(id, [REPLACED.entry(former)].into())?;
        self.lose_slots(id, former)
    }

    /// The consumers of `former`, which has been set aside, now reach `id`. They must find neither a slot of that other
    /// history, nor none, which they would create.
    pub(super) fn lose_slots(&mut self, id: DatabaseId, former: DatabaseId) -> Applied {
        let kept = self.tenants.dropped.get(&former).map(|kept| &kept.facts);
        let lists = kept.into_iter().chain(self.database_facts.get(&id));
        let lists = lists.flat_map(|facts| [facts.get(SLOT_NAMES), facts.get(LOST_SLOTS)]).flatten();
        let names = Vec::from_iter(BTreeSet::from_iter(lists.flat_map(|list| list.split(',')))).join(",");
        // Whatever the limit on facts, since the name has been taken already.
        if !names.is_empty() {
            let mut facts = self.database_facts.get(&id).cloned().unwrap_or_default();
            facts.insert(LOST_SLOTS.to_owned(), names);
            self.database_facts.insert(id, facts);
        }
        Ok(CommandResult::Done)
    }

    /// Drops a database with its data kept, and returns its name, which is free at once.
    pub(super) fn vacate_name(
        &mut self,
        id: DatabaseId,
        by: String,
        now_ms: u64,
    ) -> Result<String, CommandError> {
        let Database { server, name, .. } = self.database(id)?.clone();
        let server = self.servers.get(&server).map(|server| server.name.clone()).unwrap_or_default();
        self.set_aside(&server, &name, now_ms, by)?;
        self.databases.insert(id, Database { name: format!("{name}${id}"), ..self.database(id)?.clone() });
        Ok(name)
    }

    pub(super) fn undo_restore(
        &mut self,
        id: DatabaseId,
        coordinator: NodeId,
        by: String,
        now_ms: u64,
    ) -> Applied {
        let former = self.database_value(id, &REPLACED);
        let former =
            former.ok_or_else(|| CommandError::WrongPhase("it has replaced no database".to_owned()))?;
        self.if_no_violation_is_added(|map| {
            let since_ms = map.tenants.dropped.get(&former).map_or(now_ms, |kept| kept.at_ms);
            let archives = map.backups.of(former).filter(|record| !record.is_deleting());
            for archive in Vec::from_iter(archives.map(|record| record.id)) {
                map.archive_mut(archive)?.note_absence(since_ms, now_ms);
            }
            let name = map.vacate_name(id, by, now_ms)?;
            map.undrop(former, name, coordinator, now_ms)?;
            map.lose_slots(former, id)
        })
    }

    /// No client has reached a database that is being created, so its replicas can begin again.
    pub(super) fn relocate(
        &mut self,
        next: &mut Database,
        lost: ReplicaId,
        node: NodeId,
    ) -> Result<(), CommandError> {
        self.check_takes_replicas(node)?;
        if next.phase != Phase::Creating || next.replicas_on(node).next().is_some() {
            return Err(wrong_phase(next, "begin again on that node"));
        }
        next.replicas.get_mut(&lost).ok_or(CommandError::NoSuchReplica(lost))?.node = node;
        // The others may be copies of the lost primary's data.
        let is_primary = lost == next.current.primary;
        let mut ids = BTreeMap::new();
        for (id, Replica { node, .. }) in std::mem::take(&mut next.replicas) {
            let new = if is_primary || id == lost { ReplicaId(self.next_id()) } else { id };
            next.replicas.insert(new, Replica { node, state: ReplicaState::Up });
            ids.insert(id, new);
        }
        let voters = next.current.voters.iter().map(|voter| ids[voter]);
        next.current = Configuration::new(ids[&next.current.primary], voters, next.current.k);
        next.epoch = if is_primary { next.epoch.next_primary() } else { next.epoch.next_config() };
        next.primary_since = next.epoch.term();
        Ok(())
    }
}
