//! The last report of each replica, and which reports are news.

use crate::decide::LastReport;
use crate::pacing::is_news;
use quorate_model::{
    Database, DatabaseId, GateReport, NodeId, PartitionMap, ReplicaId, ReplicaReport, RunState,
};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::watch;

/// Placement avoids a node for this long after a replica failed there.
const DROPPED_KEPT_MS: u64 = 3_600_000;
const FORGET_EVERY_MS: u64 = 60_000;

#[derive(Default)]
pub struct ReportBook {
    pub latest: BTreeMap<ReplicaId, LastReport>,
    /// The nodes that fail their verdicts. Their replicas count as unhealthy.
    pub faulty_nodes: BTreeSet<NodeId>,
    /// The replicas that the map places on a node, for the nodes that have reported.
    placed: BTreeMap<NodeId, Vec<(ReplicaId, DatabaseId)>>,
    forgot_ms: u64,
    /// Announces first reports, news, and changes of a replica's parameters.
    pub changes: watch::Sender<()>,
}

impl ReportBook {
    /// To be called for each record that changes.
    pub fn follow(&mut self, before: Option<&Database>, after: Option<&Database>) {
        let Some(id) = before.or(after).map(|database| database.id) else { return };
        // Its last reports would pass for a failure that has lasted since then.
        for replica in
            after.filter(|database| database.is_asleep()).iter().flat_map(|database| database.replicas.keys())
        {
            self.latest.remove(replica);
        }
        if copies(before).eq(copies(after)) {
            return;
        }
        for (replica, node) in copies(before) {
            self.placed.entry(node).and_modify(|placed| placed.retain(|(other, _)| *other != replica));
        }
        for (replica, node) in copies(after) {
            self.placed.entry(node).and_modify(|placed| placed.push((replica, id)));
        }
    }

    /// A report for each replica that the map places on the node, but that is not among `all` its reports.
    pub fn absent(&mut self, map: &PartitionMap, node: NodeId, all: &[ReplicaReport]) -> Vec<ReplicaReport> {
        let placed = self.placed.entry(node).or_insert_with(|| {
            map.databases
                .on_node(node)
                .filter(|d| !d.is_asleep())
                .flat_map(|d| d.replicas_on(node).map(|id| (id, d.id)))
                .collect()
        });
        let mut named: Vec<ReplicaId> = all.iter().map(|report| report.replica).collect();
        named.sort_unstable();
        let missing = placed.iter().filter(|(id, _)| named.binary_search(id).is_err());
        missing.map(|(id, database)| ReplicaReport::absent(*database, *id, node)).collect()
    }

    /// Returns whether the report's database needs a decision because of it.
    pub fn record(&mut self, map: &PartitionMap, report: ReplicaReport, at_ms: u64) -> bool {
        // Most reports repeat the last one, and must not cost a lookup in a large map.
        let is_of_sleeper = |report: &ReplicaReport| {
            !matches!(report.run, RunState::Failed(_))
                && map.databases.get(&report.database).is_some_and(Database::is_asleep)
        };
        // No decision reads the paths, and keeping them costs more than all the rest.
        let report = ReplicaReport { data_directory: String::new(), socket: String::new(), ..report };
        let is_well = report.run == RunState::Running && !self.faulty_nodes.contains(&report.node);
        let open_term = match report.gate {
            GateReport::Open(term) => Some(term),
            _ => None,
        };
        let Some(known) = self.latest.get_mut(&report.replica) else {
            if is_of_sleeper(&report) {
                return false;
            }
            // A new leader hears of all replicas at once, and must get to those in trouble first.
            let serves = is_well && (open_term.is_some() || report.streaming.is_some());
            let unhealthy_since_ms = (!is_well).then_some(at_ms);
            let first = LastReport { report, at_ms, unhealthy_since_ms, last_open_term: open_term };
            self.latest.insert(first.report.replica, first);
            self.changes.send_replace(());
            return !serves;
        };
        let differs = is_news(&known.report, &report);
        // Placement needs the last report from before the drop, not reports about the deletion.
        if (differs || !is_well) && (is_dropped(map, &report) || is_of_sleeper(&report)) {
            return false;
        }
        if differs || known.report.details.parameters != report.details.parameters {
            self.changes.send_replace(());
        }
        let unhealthy_since_ms = (!is_well).then(|| known.unhealthy_since_ms.unwrap_or(at_ms));
        *known = LastReport {
            report,
            at_ms,
            unhealthy_since_ms,
            last_open_term: open_term.or(known.last_open_term),
        };
        differs
    }

    /// Counts the node's unhealthy replicas as unhealthy only from now on.
    pub fn restart_timers(&mut self, map: &PartitionMap, node: NodeId, now_ms: u64) {
        for replica in map.databases.on_node(node).flat_map(|database| database.replicas_on(node)) {
            if let Some(since_ms) =
                self.latest.get_mut(&replica).and_then(|last| last.unhealthy_since_ms.as_mut())
            {
                *since_ms = now_ms;
            }
        }
    }

    /// Forgets the replicas that were dropped long ago.
    pub fn forget(&mut self, map: &PartitionMap, now_ms: u64) {
        if now_ms >= self.forgot_ms + FORGET_EVERY_MS {
            self.forgot_ms = now_ms;
            self.latest
                .retain(|_, last| now_ms < last.at_ms + DROPPED_KEPT_MS || !is_dropped(map, &last.report));
        }
    }
}

/// Those that their nodes report.
fn copies(database: Option<&Database>) -> impl Iterator<Item = (ReplicaId, NodeId)> {
    database
        .into_iter()
        .filter(|d| !d.is_asleep())
        .flat_map(|d| d.copies().filter_map(|id| Some((id, d.node_of(id)?))))
}

fn is_dropped(map: &PartitionMap, report: &ReplicaReport) -> bool {
    !map.databases.get(&report.database).is_some_and(|d| d.replicas.contains_key(&report.replica))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_model::{Command, NodeRecord};

    #[test]
    fn absence_follows_the_map() -> Result<(), quorate_model::CommandError> {
        let (mut map, mut book) = (PartitionMap::default(), ReportBook::default());
        for id in 1..=2 {
            map.apply(Command::RegisterNode(NodeRecord::sample(NodeId(id))))?;
        }
        map.apply(Command::CreateServer { name: "s".into(), admin: "a".into(), verifier: "x".into() })?;
        assert_eq!(book.absent(&map, NodeId(1), &[]), []);
        let placement = vec![NodeId(1), NodeId(2)];
        map.apply(Command::CreateDatabase { server: "s".into(), name: "d".into(), placement, now_ms: 0 })?;
        book.follow(None, map.databases.values().next());
        let absent = book.absent(&map, NodeId(1), &[]);
        assert_eq!(absent.len(), 1);
        assert_eq!(book.absent(&map, NodeId(1), &absent), []);
        book.follow(map.databases.values().next(), None);
        assert_eq!(book.absent(&map, NodeId(1), &[]), []);
        Ok(())
    }

    #[test]
    fn new_parameters_are_announced_and_a_repeated_report_is_not() {
        let mut book = ReportBook::default();
        let mut changes = book.changes.subscribe();
        let mut report = ReplicaReport::absent(DatabaseId(1), ReplicaId(2), NodeId(3));
        report.run = RunState::Running;
        for (digest, is_announced) in [(1, true), (1, false), (2, true)] {
            report.details.parameters.digest = digest;
            book.record(&PartitionMap::default(), report.clone(), 1);
            assert_eq!(changes.borrow_and_update().has_changed(), is_announced);
        }
    }

    #[test]
    fn the_last_report_of_a_dropped_replica_is_kept_for_an_hour() {
        let (map, mut book) = (PartitionMap::default(), ReportBook::default());
        let absent = ReplicaReport::absent(DatabaseId(1), ReplicaId(2), NodeId(3));
        let failed = ReplicaReport { run: RunState::Failed("full".into()), ..absent.clone() };
        assert!(book.record(&map, failed.clone(), 1));
        assert!(!book.record(&map, absent, 2));
        book.forget(&map, DROPPED_KEPT_MS);
        assert_eq!(book.latest[&ReplicaId(2)].report, failed);
        book.forget(&map, DROPPED_KEPT_MS + FORGET_EVERY_MS);
        assert!(book.latest.is_empty());
    }
}
