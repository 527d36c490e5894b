//! A primary restores its consumers' slots, records them, and gives up those that retain too much.

use super::{AnchorState, STANDBY_PATIENCE, StandbyAnchor};
use crate::agent::Agent;
use crate::agent::host::HostError;
use crate::agent::replica::LocalReplica;
use crate::decide::slots::{
    ANCHOR, RecordRules, Restoration, SlotRows, SlotSurvey, floor, lose_inherited, next_rows, restoration,
};
use crate::instance::{Instance, InstanceError, SlotSession};
use quorate_model::settings::SLOT_RETENTION;
use quorate_model::slots::{LOST_SLOTS, RESERVED_SENDERS, SLOT_NAMES, SLOTS_FILE};
use quorate_model::{
    Command, Database, DatabaseId, Event, EventKind, Facts, Lsn, PartitionMap, SlotReport, SlotsReport,
};
use quorate_tasks::spawn_once;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::timeout;

const QUORUM_LIMIT: Duration = Duration::from_secs(5);
/// A standby that is silent for longer does not count as a copy.
const HEARD_WITHIN: Duration = Duration::from_secs(30);
/// A standby with less room loses its anchor, rather than a consumer its slot.
const LEAST_STANDBY_BYTES: u64 = 1 << 30;
const EVENT_ATTEMPTS: u32 = 600;
/// PostgreSQL's SQLSTATE for a library that is not installed.
const UNDEFINED_FILE: &str = "58P01";
/// Of a segment that is missing or damaged.
const UNREADABLE_WAL: [&str; 3] = [UNDEFINED_FILE, "XX000", "XX001"];

/// For one run of a postmaster.
#[derive(Default)]
pub(super) struct SlotRecorder {
    session: Option<SlotSession>,
    /// `None` until the slots are restored.
    rows: Option<SlotRows>,
    /// What the table is known to hold, and a position after that commit.
    stored: Option<(SlotRows, Lsn)>,
    writes: u32,
    /// The lost slots that have had their event.
    told: BTreeSet<String>,
    buried: BTreeSet<String>,
    /// As of the last round or write.
    next_xid: u64,
    busy_until: Lsn,
    /// Of the WAL, at the round before.
    last_end: Lsn,
    published: String,
}

impl SlotRecorder {
    pub async fn round(
        &mut self,
        agent: &Agent,
        replica: &LocalReplica,
        instance: &Instance,
        (map, database): (&PartitionMap, &Database),
    ) -> Result<SlotsReport, HostError> {
        let mut survey = agent.current_survey(replica, instance).await?;
        if !survey.is_logical {
            replica.logical.state.lock().anchor = AnchorState::Absent;
            return Err("its replicas restart with wal_level = logical; see SHOW PARAMETERS".into());
        }
        // After an error the next round has a new one.
        let session = match self.session.take() {
            Some(session) => session,
            None => instance.slot_session().await?,
        };
        let (data_loss, term) = (database.epoch.data_loss, database.epoch.term());
        let retention = map.limit_setting(database, &SLOT_RETENTION).unwrap_or(u64::MAX);
        let inherited = map.database_fact(database.id, LOST_SLOTS).unwrap_or_default();
        if self.rows.is_none() {
            let others = database.copies().filter(|id| *id != replica.id);
            replica.logical.state.lock().standbys = others.map(|id| (id, StandbyAnchor::awaited())).collect();
            self.restore(instance, &session, &survey, (data_loss, retention)).await?;
            self.told.retain(|name| inherited.split(',').all(|untold| untold != name));
            survey = instance.survey_slots().await?;
        }
        if std::mem::replace(&mut self.next_xid, survey.next_xid) != survey.next_xid {
            self.busy_until = survey.end;
        }
        let (copies, room) = {
            let standbys = &mut replica.logical.state.lock().standbys;
            standbys.retain(|id, standby| {
                database.replicas.contains_key(id) && standby.heard.elapsed() < STANDBY_PATIENCE
            });
            let heard = || standbys.iter().filter(|(_, standby)| standby.heard.elapsed() < HEARD_WITHIN);
            let room = heard().map(|(_, standby)| standby.keep_bytes.max(LEAST_STANDBY_BYTES));
            let holding = heard().filter(|(_, standby)| standby.is_held).map(|(id, _)| *id);
            (BTreeSet::from_iter(holding), room.fold(survey.keep_bytes, u64::min))
        };
        replica.logical.target_set.send_replace(());
        // The anchors are behind the slowest slot, and must outlast it.
        let limit_bytes = retention.min(room / 4 * 3);
        let rules = RecordRules { data_loss, limit_bytes, busy_until: self.busy_until, buried: &self.buried };
        let mut rows = next_rows(self.rows.as_ref().unwrap_or(&SlotRows::new()), &survey, &rules);
        lose_inherited(&mut rows, inherited);
        self.rows = Some(rows.clone());
        let stored_at = self.store(&session, &rows).await?;
        if !agent.on_quorum(database.id, term, stored_at, QUORUM_LIMIT).await {
            return Err("the record of its slots has not reached a quorum".into());
        }
        if rows.values().any(|row| row.lost.is_some()) {
            replica.logical.state.lock().idle_survey = None;
        }
        self.bury(agent, &session, (map, database), &survey).await?;
        agent.note_slots(map, database.id, &rows).await?;

        let on_quorum = agent.quorum_end(database.id, term).unwrap_or_default().min(survey.end);
        let earlier = on_quorum.min(std::mem::replace(&mut self.last_end, survey.end));
        let has_anchor = survey.anchor_position().is_some();
        let report = SlotsReport {
            slots: reports(&rows, &survey),
            copies: copies.len() as u32 + 1,
            is_protected: has_anchor && database.current.voters.is_subset(&copies),
            limit_bytes,
            max_streams: survey.senders.saturating_sub(RESERVED_SENDERS),
        };
        {
            let mut state = replica.logical.state.lock();
            state.anchor =
                if has_anchor { AnchorState::Held(floor(&rows, &survey, earlier)) } else { AnchorState::Due };
            state.report = Some(report.clone());
        }
        replica.logical.target_set.send_replace(());
        let file = serde_json::json!({
            "started": survey.started,
            "on_quorum": on_quorum.to_string(),
            "is_protected": report.is_protected,
            "slots": BTreeMap::from_iter(rows.iter().map(|(name, row)| (name, &row.lost))),
        });
        if self.published != file.to_string().as_str() {
            instance.publish(SLOTS_FILE, file.to_string()).await?;
            self.published = file.to_string();
        }
        self.session = Some(session);
        Ok(report)
    }

    /// It can be repeated. No consumer is served before it has ended.
    async fn restore(
        &mut self,
        instance: &Instance,
        session: &SlotSession,
        survey: &SlotSurvey,
        (data_loss, retention): (u64, u64),
    ) -> Result<(), HostError> {
        let mut rows = session.read_rows().await?;
        self.told = rows.iter().filter(|(_, row)| row.lost.is_some()).map(|(name, _)| name.clone()).collect();
        self.stored = Some((rows.clone(), survey.end));
        for name in survey.slots.keys().filter(|name| !rows.contains_key(*name)) {
            session.drop_slot(name).await?;
        }
        if rows.values().any(|row| row.lost.is_none()) {
            let inside = instance.tenant_slot_session().await?;
            for (name, row) in rows.iter_mut().filter(|(_, row)| row.lost.is_none()) {
                row.lost = match restoration(name, row, survey, data_loss) {
                    Restoration::Keep => None,
                    Restoration::Lose(why) => Some(why.to_owned()),
                    Restoration::CopyAnchor => {
                        session.drop_slot(name).await?;
                        match inside.copy_slot(ANCHOR, name, &row.plugin).await {
                            Err(InstanceError::Sql { sqlstate, .. }) if sqlstate == UNDEFINED_FILE => {
                                Some(format!("the new primary's node lacks the plugin {}", row.plugin))
                            }
                            copied => copied.map(|()| None)?,
                        }
                    }
                };
            }
            // After all copies, so that a consumer that looks for its slot finds it.
            let slack = retention.min(survey.keep_bytes).min(LEAST_STANDBY_BYTES) / 4;
            for (name, row) in rows.iter_mut().filter(|(_, row)| row.lost.is_none()) {
                let is_far =
                    survey.anchor.as_ref().is_some_and(|anchor| row.restart.since(anchor.restart) > slack);
                match inside.advance_to_row(name, row, is_far).await {
                    Err(InstanceError::Sql { sqlstate, message, .. })
                        if UNREADABLE_WAL.contains(&sqlstate.as_str()) =>
                    {
                        row.lost = Some(format!("the new primary cannot read its WAL: {message}"));
                    }
                    advanced => advanced?,
                }
            }
        }
        self.rows = Some(rows);
        Ok(())
    }

    /// Returns a position after the commit of these rows.
    async fn store(&mut self, session: &SlotSession, rows: &SlotRows) -> Result<Lsn, HostError> {
        let at = match self.stored.take().filter(|(stored, _)| stored == rows) {
            Some((_, at)) => at,
            None => {
                let (xid, at) = session.write_rows(rows, self.writes).await?;
                self.writes = self.writes.wrapping_add(1);
                self.next_xid += u64::from(xid == self.next_xid);
                at
            }
        };
        self.stored = Some((rows.clone(), at));
        Ok(at)
    }

    /// Replaces each lost slot by a placeholder. A consumer would otherwise create it again, and miss what came between.
    async fn bury(
        &mut self,
        agent: &Agent,
        session: &SlotSession,
        (map, database): (&PartitionMap, &Database),
        survey: &SlotSurvey,
    ) -> Result<(), HostError> {
        let lost = BTreeMap::from_iter(
            self.rows.iter().flatten().filter_map(|(name, row)| Some((name, row.lost.as_ref()?))),
        );
        self.told.retain(|name| lost.contains_key(name));
        self.buried.retain(|name| lost.contains_key(name));
        for (name, why) in lost {
            if self.told.insert(name.clone()) {
                tracing::warn!(database = %database.id, slot = name, why, "a logical slot is lost");
                spawn_once(
                    "agent.record_lost_slot",
                    agent.clone().tell_of_loss(Event {
                        id: 0,
                        at_ms: quorate_clock::unix_ms(),
                        database: database.id,
                        target: map.full_name(database),
                        kind: EventKind::SlotLost,
                        epoch: database.epoch,
                        reason: format!("slot {name} is lost: {why}"),
                        reported_by: Some(agent.0.node),
                        from: None,
                        to: None,
                        steps: Vec::new(),
                    }),
                );
            }
            if survey.slots.get(name).is_none_or(|live| live.plugin.is_some()) {
                self.buried.remove(name);
                session.drop_slot(name).await?;
                session.make_placeholder(name).await?;
            }
            self.buried.insert(name.clone());
        }
        Ok(())
    }
}

impl Agent {
    /// The map has the names before a consumer is told of its slot, for a database that takes this one's place. An inherited
    /// loss leaves the map before that too, or it would strike the slot that is made again.
    async fn note_slots(
        &self,
        map: &PartitionMap,
        database: DatabaseId,
        rows: &SlotRows,
    ) -> Result<(), HostError> {
        let inherited = map.database_fact(database, LOST_SLOTS).unwrap_or_default().split_terminator(',');
        let left = Vec::from_iter(inherited.filter(|name| !rows.contains_key(*name))).join(",");
        let names = Vec::from_iter(rows.keys().map(String::as_str)).join(",");
        let mut facts = Facts::from([(SLOT_NAMES.to_owned(), names), (LOST_SLOTS.to_owned(), left)]);
        facts.retain(|name, value| map.database_fact(database, name).unwrap_or_default() != value);
        if facts.is_empty() {
            return Ok(());
        }
        let noted =
            timeout(QUORUM_LIMIT, self.0.map.propose(Command::SetDatabaseFacts { database, facts })).await;
        match matches!(noted, Ok(Ok(_))) && !self.map().keeps_dropped(database) {
            true => Ok(()),
            false => Err("the names of its slots have not reached a majority of the nodes".into()),
        }
    }

    async fn tell_of_loss(self, event: Event) {
        for _ in 0..EVENT_ATTEMPTS {
            if self.0.map.propose(Command::Record(event.clone())).await.is_ok() {
                return;
            }
            tokio::time::sleep(super::ROUND).await;
        }
    }
}

fn reports(rows: &SlotRows, survey: &SlotSurvey) -> Vec<SlotReport> {
    let logical = survey.slots.iter().filter(|(_, live)| live.plugin.is_some()).map(|(name, _)| name);
    let report = |name: &String| {
        let (row, live) = (rows.get(name).cloned().unwrap_or_default(), survey.slots.get(name));
        let Some(live) = live.filter(|_| row.lost.is_none()) else {
            let (plugin, confirmed, lost) = (row.plugin, row.confirmed, row.lost);
            return SlotReport { name: name.clone(), plugin, confirmed, lost, ..SlotReport::default() };
        };
        let confirmed = live.confirmed.unwrap_or(live.restart);
        SlotReport {
            name: name.clone(),
            plugin: live.plugin.clone().unwrap_or_default(),
            is_active: live.is_active,
            is_temporary: live.is_temporary,
            confirmed,
            lag_bytes: survey.end.since(confirmed),
            retained_bytes: if live.restart == Lsn(0) { 0 } else { survey.end.since(live.restart) },
            lost: None,
        }
    };
    BTreeSet::from_iter(rows.keys().chain(logical)).into_iter().map(report).collect()
}
