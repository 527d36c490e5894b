//! The problems of a cluster, and what each waits for. Pure.

use super::context::RingRow;
use super::timestamp::iso8601;
use crate::inspection::NodePauses;
use quorate_fleet::{Layout, follows};
use quorate_governor::exchange::ThrottleReport;
use quorate_model::backups::ArchiveRecord;
use quorate_model::imports::{IMPORT_STATE, STALLED};
use quorate_model::settings::RECOVERY_TIME;
use quorate_model::{
    Database, DatabaseId, DiskReport, DiskState, GateReport, NodeId, NodeRecord, PartitionMap, ReplicaId,
    ReplicaReport, ReplicaState, RunState, SettingOwner, Wraparound,
};
use quorate_reconfig_agent::decide::explain::{FailoverQuery, explain};
use quorate_throttle::{Mode, Resource};
use std::collections::BTreeMap;

pub const SUSPENDED: &str = "failover is suspended; RESET failover ends that";

/// From best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Worth knowing, like a drain.
    Note,
    Degraded,
    /// Something cannot be written, or has no sound replica.
    Critical,
}

impl Severity {
    pub fn name(self) -> &'static str {
        match self {
            Severity::Note => "note",
            Severity::Degraded => "degraded",
            Severity::Critical => "critical",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Complaint {
    pub severity: Severity,
    pub state: &'static str,
    pub detail: String,
}

fn complaint(severity: Severity, state: &'static str, detail: impl Into<String>) -> Complaint {
    Complaint { severity, state, detail: detail.into() }
}

/// What the map knows to be wrong with the archive that a database writes: a state of `SHOW BACKUPS`, and why.
pub fn of_archive(database: &Database, record: &ArchiveRecord) -> Option<(&'static str, String)> {
    let contents = record.contents_of(database);
    let open_gap =
        contents.filter(|contents| contents.base.is_none()).and_then(|contents| contents.gaps.last());
    let failed_base =
        record.base_errand.error.as_ref().map(|error| format!("its last base backup failed {error}"));
    if record.is_failing {
        Some(("failing", "its log does not reach its archive".to_owned()))
    } else if let Some(gap) = open_gap {
        let why = failed_base.unwrap_or("a base backup is due".to_owned());
        Some(("gap", format!("its archive lacks the log from {} to {}, and {why}", gap.from, gap.to)))
    } else if let Some(why) = failed_base {
        Some(("failing", why))
    } else {
        let why = record.proof.as_ref()?.failure.as_ref()?;
        Some(("damaged", format!("its backup failed its last proof: {why}")))
    }
}

/// What is wrong with the copies of a database in the other region. That it is closed, its own row tells.
pub fn of_geo(row: &quorate_geo::GeoRow) -> Option<Complaint> {
    use quorate_geo::GeoState::*;
    let severity = match row.state {
        Streaming if row.role == "owner" && row.copies.is_some_and(|copies| copies < 3) => Severity::Note,
        Streaming | Off | Closed | Switching => return None,
        Seeding | Ending | Kept => Severity::Note,
        Lagging | Failing => Severity::Degraded,
    };
    let lag = row.lag_ms.zip(row.lag_bytes).map(|(ms, bytes)| {
        format!("a failover would lose {} s, {}", ms / 1_000, quorate_model::disk::Size(bytes))
    });
    Some(complaint(
        severity,
        row.state.name(),
        Vec::from_iter(lag.into_iter().chain(row.detail.clone())).join("; "),
    ))
}

/// A loss that no replica can repair.
pub fn of_lost_rows(map: &PartitionMap, database: &Database) -> Option<String> {
    let (file, found_ms) = map.overwritten(database).next()?;
    Some(format!(
        "rows may be lost on all replicas, because the primary wrote to {file} after it was cut short; compare its table \
        with a restore from before {}, then run VACUUM FULL on it, and CHECK DATABASE",
        iso8601(found_ms)
    ))
}

/// The cluster as one node has just seen it.
pub struct ClusterSurvey<'a> {
    pub map: &'a PartitionMap,
    pub layout: &'a Layout<'a>,
    pub ring: &'a [RingRow],
    pub reports: &'a BTreeMap<ReplicaId, ReplicaReport>,
    pub disks: &'a BTreeMap<NodeId, Vec<DiskReport>>,
    pub throttles: &'a BTreeMap<NodeId, ThrottleReport>,
    pub pauses: &'a BTreeMap<NodeId, NodePauses>,
    pub stuck_syncs: &'a BTreeMap<NodeId, BTreeMap<DatabaseId, String>>,
    pub has_majority: bool,
    pub replace_after_ms: u64,
    pub now_ms: u64,
}

impl ClusterSurvey<'_> {
    pub fn of_node(&self, node: &NodeRecord) -> Vec<Complaint> {
        let (map, id, mut all) = (self.map, node.id, Vec::new());
        if map.roster.removed.contains(&id) {
            return vec![complaint(
                Severity::Note,
                "shut out",
                "it is forgotten when its replicas are replaced or dropped",
            )];
        }
        let seen = self.ring.iter().find(|row| row.node == id);
        let is_suspect = seen.is_some_and(|row| row.state != "alive");
        match self.disks.get(&id) {
            None if is_suspect => {
                let silent_s =
                    seen.and_then(|row| row.last_heartbeat_ms).map(|ms| format!(" for {} s", ms / 1_000));
                all.push(complaint(
                    Severity::Degraded,
                    if seen.is_some_and(|row| row.state == "down") { "down" } else { "suspect" },
                    format!("it is silent{}", silent_s.unwrap_or_default()),
                ));
            }
            None => all.push(complaint(
                Severity::Degraded,
                "unreachable",
                "it does not answer; see quorate doctor",
            )),
            Some(_) if is_suspect => {
                all.push(complaint(
                    Severity::Degraded,
                    "suspect",
                    "its heartbeats do not arrive; see quorate doctor",
                ));
            }
            Some(_) => {}
        }
        let unhealthy =
            self.disks.get(&id).into_iter().flatten().filter(|disk| disk.state != DiskState::Healthy);
        all.extend(unhealthy.map(|disk| complaint(Severity::Degraded, "short of disk", disk.to_string())));
        let busy = self.throttles.get(&id).and_then(|report| report.condition.busy.clone());
        all.extend(busy.map(|why| complaint(Severity::Degraded, "busy", why)));
        for pause in self.pauses.get(&id).into_iter().flatten() {
            let name = pause
                .map_or(Some("all databases".to_owned()), |id| Some(map.full_name(map.databases.get(&id)?)));
            let waits =
                name.map(|name| format!("its clients of {name} wait for RESUME in its database pgbouncer"));
            all.extend(waits.map(|waits| complaint(Severity::Degraded, "paused", waits)));
        }
        if map.is_leaving(id) {
            all.push(complaint(Severity::Note, "leaving", super::removal::progress(self.layout, id)));
        }
        all.extend(super::fleet::drain_state(map, self.layout, id).map(|how| {
            complaint(Severity::Note, if how.ends_with("done") { "drained" } else { "draining" }, how)
        }));
        all
    }

    /// The copies that a commit could reach now.
    pub fn working_copies(&self, database: &Database) -> usize {
        let counts = |replica: &ReplicaId| database.counts_copy(*replica);
        database.copies().filter(counts).filter(|replica| self.works(database, *replica)).count()
    }

    fn works(&self, database: &Database, replica: ReplicaId) -> bool {
        if self.is_dormant(database) {
            let has_failed =
                self.reports.get(&replica).is_some_and(|report| matches!(report.run, RunState::Failed(_)));
            return !has_failed
                && database.node_of(replica).is_some_and(|node| self.disks.contains_key(&node));
        }
        self.reports.get(&replica).is_some_and(|report| match replica == database.current.primary {
            true => report.is_healthy(),
            false => follows(database, &ReplicaReport { lag_bytes: 0, ..report.clone() }),
        })
    }

    pub fn of_database(&self, database: &Database) -> Option<Complaint> {
        let operation = database.operation.and_then(|id| self.map.operations.get(&id));
        let doing = operation.map(|o| format!("{} ({}): {}", o.kind.name(), o.id, o.step));
        let lost_rows =
            of_lost_rows(self.map, database).map(|detail| complaint(Severity::Critical, "damaged", detail));
        let (wraparound, damage) = (self.wraparound(database), lost_rows.or_else(|| self.damage(database)));
        if database.is_following() {
            let is_short = self.working_copies(database) < database.copies as usize;
            let short =
                is_short.then(|| complaint(Severity::Degraded, "following", self.missing_copies(database)));
            return short.or(doing.map(|doing| complaint(Severity::Note, "following", doing)));
        }
        if let Some(geo) = self.map.geo_of(database).filter(|geo| geo.is_closed()) {
            return Some(complaint(
                Severity::Critical,
                "closed",
                format!("an answer of region {}; see SHOW GEO", geo.region),
            ));
        }
        if self.is_dormant(database) {
            return damage.or_else(|| self.of_sleeper(database));
        }
        if database.is_in_planned_change() {
            let note = complaint(Severity::Note, database.phase.name(), doing.unwrap_or_default());
            return damage.filter(|_| !database.is_dropping()).or(Some(note));
        }
        if let Some(grave) = wraparound.iter().chain(&damage).find(|of| of.severity == Severity::Critical) {
            return Some(grave.clone());
        }
        let gate =
            database.primary().and_then(|primary| self.reports.get(&primary)).map(|report| report.gate);
        if !matches!(gate, Some(GateReport::Open(term)) if term.same_term(database.epoch)) {
            return Some(complaint(Severity::Critical, "closed", self.why_closed(database)));
        }
        let voters = database.current.voters.iter().filter(|voter| self.works(database, **voter)).count();
        if database.is_read_only() || voters < database.current.k as usize {
            let state = if database.is_read_only() { "read-only" } else { "stalled" };
            return Some(complaint(Severity::Critical, state, self.missing_copies(database)));
        }
        let verdicts = self.throttles.values().filter_map(|report| report.databases.get(&database.id));
        let throttled = verdicts.flat_map(|of| &of.verdicts).max_by_key(|verdict| verdict.mode);
        if let Some(verdict) = throttled.filter(|verdict| verdict.mode != Mode::None) {
            let severity =
                if verdict.mode < Mode::NoWrites { Severity::Degraded } else { Severity::Critical };
            return Some(complaint(severity, "throttled", verdict.message()));
        }
        if damage.is_some() {
            return damage;
        }
        if self.working_copies(database) < database.copies as usize {
            return Some(complaint(Severity::Degraded, "open", self.missing_copies(database)));
        }
        if wraparound.is_some() {
            return wraparound;
        }
        if let Some((_, detail)) =
            self.map.backups.written(database.id).and_then(|record| of_archive(database, record))
        {
            return Some(complaint(Severity::Degraded, "open", format!("{detail}; see SHOW BACKUPS")));
        }
        if let Some(why) =
            database.primary_node().and_then(|node| self.stuck_syncs.get(&node)?.get(&database.id))
        {
            let detail =
                format!("it does not follow its server's roles: {}", why.replace(char::is_control, " "));
            return Some(complaint(Severity::Degraded, "roles", detail));
        }
        if let Some(lag) = self.replay_lag(database) {
            return Some(lag);
        }
        if let Some(slot) = self.slot_trouble(database) {
            return Some(slot);
        }
        if self.map.is_importing(database.id)
            && self.map.database_fact(database.id, IMPORT_STATE) == Some(STALLED)
        {
            let detail = "it does not follow its source, which keeps WAL for it; quorate logs tells why";
            return Some(complaint(Severity::Degraded, "import", detail.to_owned()));
        }
        let copying = database.learners().find_map(|id| self.reports.get(&id)?.progress());
        let doing =
            doing.map(|doing| doing + &copying.map(|progress| format!("; {progress}")).unwrap_or_default());
        let rolled_back =
            self.map.rollbacks(database).into_keys().reduce(|all, name| format!("{all}, {name}"));
        let notes = doing
            .or(rolled_back.map(|name| format!("a change of {name} was rolled back; see SHOW PARAMETERS")))
            .or(self
                .map
                .is_importing(database.id)
                .then(|| "it is being imported; see SHOW IMPORTS".to_owned()))
            .or(self.own_suspension(database).then(|| SUSPENDED.to_owned()))
            .or(database.current.is_single().then(|| quorate_model::configuration::SINGLE_COPY.to_owned()));
        notes.map(|note| complaint(Severity::Note, "open", note))
    }

    fn is_dormant(&self, database: &Database) -> bool {
        self.map.is_closed_for_sleep(database, self.now_ms)
    }

    fn of_sleeper(&self, database: &Database) -> Option<Complaint> {
        let working = self.working_copies(database);
        if !self.has_majority {
            return Some(complaint(Severity::Critical, "asleep", "a majority of nodes, for a wake"));
        }
        if !self.map.is_dormant(database, self.now_ms) {
            return Some(complaint(
                Severity::Critical,
                "asleep",
                "memory for a wake; add nodes, or raise awake_memory",
            ));
        }
        if self.map.waits_for_turn(database, self.now_ms) {
            return Some(complaint(
                Severity::Critical,
                "asleep",
                "its turn among too many wakes; add nodes, or raise sleep_after",
            ));
        }
        if working < database.copies as usize {
            let severity =
                if working > database.current.k as usize { Severity::Degraded } else { Severity::Critical };
            return Some(complaint(severity, "asleep", self.missing_copies(database)));
        }
        let (_, detail) = of_archive(database, self.map.backups.written(database.id)?)?;
        Some(complaint(Severity::Degraded, "asleep", format!("{detail}; see SHOW BACKUPS")))
    }

    fn slot_trouble(&self, database: &Database) -> Option<Complaint> {
        let all = self.reports.get(&database.current.primary)?.details.slots.as_ref()?;
        let (slot, trouble) =
            all.slots.iter().filter(|slot| !slot.is_temporary).find_map(|slot| match () {
                () if slot.lost.is_some() => Some((slot, "is lost")),
                () if slot.retained_bytes > all.limit_bytes / 2 => {
                    Some((slot, "retains half of the WAL that it may"))
                }
                () => (!all.is_protected).then_some((slot, "has no copy on a voter")),
            })?;
        Some(complaint(Severity::Degraded, "slots", format!("slot {} {trouble}; see SHOW SLOTS", slot.name)))
    }

    fn wraparound(&self, database: &Database) -> Option<Complaint> {
        let near = database.copies().find_map(|id| self.reports.get(&id)?.details.wraparound.as_ref())?;
        let severity =
            if near.ids_left < Wraparound::SOFT_LIMIT { Severity::Critical } else { Severity::Degraded };
        let end = near.blocker.as_ref().map(|blocker| format!("end {blocker}, then ")).unwrap_or_default();
        let detail = format!(
            "{} million transaction ids are left; {end}run VACUUM; see GRANT SUPERUSER",
            near.ids_left / 1_000_000
        );
        Some(complaint(severity, "wraparound", detail))
    }

    fn damage(&self, database: &Database) -> Option<Complaint> {
        let (map, replica) = (self.map, self.map.damaged(database).next()?);
        let (damage, node) = (map.damage(database, replica)?, map.name_of(database.node_of(replica)?));
        if database.current.members().all(|id| map.is_damaged(database, id)) {
            let next = "restore a backup, or drop what is damaged and run CHECK DATABASE";
            return Some(complaint(
                Severity::Critical,
                "damaged",
                format!("no replica is sound; on {node}, {}; {next}", damage.reason),
            ));
        }
        let sound = database
            .current
            .members()
            .filter(|id| !map.is_damaged(database, *id) && self.works(database, *id));
        let step = match database.learners().find_map(|id| self.reports.get(&id)?.progress()) {
            Some(progress) => progress,
            None if map.is_damaged(database, database.current.primary)
                && map.is_failover_suspended(SettingOwner::Database(database)) =>
            {
                SUSPENDED.to_owned()
            }
            None if map.awaits_scrub(database, replica)
                && !map.is_damaged(database, database.current.primary) =>
            {
                let progress = self.reports.get(&database.current.primary).and_then(ReplicaReport::progress);
                format!("its source is checked first; {}", progress.unwrap_or("a scrub begins".to_owned()))
            }
            None if sound.count() < 2 => "that needs two other replicas that run".to_owned(),
            None => "it has begun".to_owned(),
        };
        let state = if damage.is_requested { "rebuilding" } else { "damaged" };
        Some(complaint(
            Severity::Degraded,
            state,
            format!("a rebuild of the copy on {node} ({}): {step}", damage.reason),
        ))
    }

    /// Whether its failover is suspended, and not that of the whole cluster.
    fn own_suspension(&self, database: &Database) -> bool {
        self.map.is_failover_suspended(SettingOwner::Database(database))
            && !self.map.is_failover_suspended(SettingOwner::Cluster)
    }

    fn replay_lag(&self, database: &Database) -> Option<Complaint> {
        let voters = database.current.voters.iter().filter_map(|id| self.reports.get(id));
        let limit_ms = self.map.limit_setting(database, &RECOVERY_TIME)? * 1_000;
        if let Some(report) = voters
            .max_by_key(|report| report.details.replay_lag_ms)
            .filter(|r| r.details.replay_lag_ms > limit_ms)
        {
            let detail = format!(
                "the copy on {} has {}, which is above recovery_time",
                self.map.name_of(report.node),
                report.progress()?
            );
            return Some(complaint(Severity::Degraded, "lagging", detail));
        }
        let mut verdicts = self
            .throttles
            .values()
            .filter_map(|report| report.databases.get(&database.id))
            .flat_map(|of| &of.verdicts);
        verdicts
            .find(|verdict| verdict.resource == Resource::ReplayLag)
            .map(|verdict| complaint(Severity::Note, "slowed", verdict.message()))
    }

    fn why_closed(&self, database: &Database) -> String {
        if !self.has_majority {
            return "a majority of nodes, for a failover".to_owned();
        }
        let lacks_primary = database.primary().is_some() || database.is_electing();
        if lacks_primary && self.map.is_failover_suspended(SettingOwner::Database(database)) {
            return format!("its primary, because {SUSPENDED}");
        }
        let explanation = explain(&FailoverQuery { map: self.map, database, reports: self.reports });
        let name = self.map.full_name(database);
        let silent = explanation.rows.iter().filter(|row| row.position.is_none());
        let silent = Vec::from_iter(silent.map(|row| self.map.name_of(row.node)));
        match database.has_lost_quorum() {
            true if silent.is_empty() => {
                format!("a forced recovery: quorate explain {name}")
            }
            true => format!("{}: quorate explain {name}", silent.join(" or ")),
            false => format!("its failover: quorate explain {name}"),
        }
    }

    fn missing_copies(&self, database: &Database) -> String {
        let is_missing = |id: &ReplicaId| !self.works(database, *id) || !database.counts_copy(*id);
        let describe = |id: ReplicaId| {
            let (replica, name) = (database.replicas.get(&id)?, self.map.name_of(database.node_of(id)?));
            let what = match self.reports.get(&id).map(|report| &report.run) {
                None => name,
                Some(run) if run.is_responsive() && run.reason().is_none() => {
                    format!("the copy on {name} to catch up")
                }
                Some(run) => format!("the copy on {name} ({})", run.reason().unwrap_or(run.name())),
            };
            let progress = self.reports.get(&id).and_then(ReplicaReport::progress);
            let what = what + &progress.map(|progress| format!(": {progress}")).unwrap_or_default();
            let is_replaced = self.has_majority && self.map.drain_goal(replica.node).is_none();
            Some(match replica.state {
                ReplicaState::Down { since_ms }
                    if is_replaced && self.layout.lack_of_place(database).is_none() =>
                {
                    let at = iso8601(since_ms.saturating_add(self.replace_after_ms));
                    format!("{what}, or a new copy from {} UTC", at.get(11..19)?)
                }
                _ => what,
            })
        };
        let mut parts = Vec::from_iter(database.copies().filter(is_missing).filter_map(describe));
        parts.extend(self.layout.lack_of_place(database).filter(|_| self.has_majority));
        if parts.is_empty() { "a new copy".to_owned() } else { parts.join("; ") }
    }
}
