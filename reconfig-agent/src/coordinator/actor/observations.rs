//! Follows the reports, the map and the state of the nodes, and puts the affected databases on the agenda.

use super::Actor;
use quorate_model::{NodeFault, NodeId, NodeVerdicts, PartitionMap, ReplicaReport};
use std::collections::BTreeSet;
use std::sync::Arc;

impl Actor {
    pub(super) fn publish_down(&self) {
        let down = self.nodes.down.keys().copied().collect();
        *self.shared_down.lock() = down;
    }

    pub(super) fn recheck(&mut self) {
        let map = self.watch.borrow().clone();
        self.reports.forget(&map, self.now_ms());
        self.nodes.down.retain(|node, _| !map.roster.removed.contains(node) || map.is_leaving(*node));
        // The ring does not watch those that a recovery of the map has shut out.
        for &node in map.roster.leaving.intersection(&map.roster.removed) {
            self.nodes.check(node, self.me, 0, &self.peers, &self.inbox);
        }
        let down: Vec<(NodeId, NodeId, u64)> =
            self.nodes.down.iter().map(|(n, d)| (*n, d.reported_by, d.silent_ms)).collect();
        for (node, reporter, silent_ms) in down {
            self.nodes.check(node, reporter, silent_ms, &self.peers, &self.inbox);
        }
    }

    pub(super) fn on_reports(&mut self, from: NodeId, reports: Vec<ReplicaReport>, are_all: bool, now: u64) {
        self.nodes.mark_up(from);
        self.publish_down();
        let map = self.follow_map();
        let absent = if are_all { self.reports.absent(&map, from, &reports) } else { Vec::new() };
        for report in absent.into_iter().chain(reports) {
            let database = report.database;
            // Nodes report to a new leader before it knows that it leads.
            if self.reports.record(&map, report, now) {
                self.agenda.note([database]);
            }
        }
    }

    /// Returns the newest map, and puts the databases that it changed on the agenda.
    pub(super) fn follow_map(&mut self) -> Arc<PartitionMap> {
        let map = self.watch.borrow().clone();
        let changed = map.databases.changed_since(&self.seen.databases);
        for id in &changed {
            self.reports.follow(self.seen.databases.get(id), map.databases.get(id));
        }
        if self.leading_since_ms.is_some() {
            self.agenda.note(changed);
        }
        self.seen = map.clone();
        map
    }

    /// Puts the databases of the nodes that went or came back on the agenda.
    pub(super) fn follow_nodes(&mut self, map: &PartitionMap) {
        let down: BTreeSet<NodeId> = self.nodes.down.keys().copied().collect();
        for node in down.symmetric_difference(&self.seen_down) {
            self.agenda.note(map.databases.on_node(*node).map(|database| database.id));
        }
        self.seen_down = down;
    }

    /// Puts the databases of the nodes whose verdicts have changed on the agenda.
    pub(super) fn follow_verdicts(&mut self, verdicts: Arc<NodeVerdicts>) {
        let before = std::mem::replace(&mut self.nodes.verdicts, verdicts.clone());
        if before.faults == verdicts.faults {
            return;
        }
        let map = self.watch.borrow().clone();
        let now_ms = self.now_ms();
        let faulty: BTreeSet<NodeId> = verdicts.faults.keys().copied().collect();
        if self.leading_since_ms.is_some() {
            for node in faulty.symmetric_difference(&self.reports.faulty_nodes) {
                self.agenda.note(map.databases.on_node(*node).map(|database| database.id));
            }
        }
        let has_ended = |node: NodeId, fault: NodeFault| match fault {
            // A hold for flapping may follow, which does not suspend the timers as the cut did.
            NodeFault::Cut { .. } => verdicts.fault(node) != Some(fault),
            _ => !faulty.contains(&node),
        };
        // A replica would otherwise be replaced at the end of a long fault, just before it catches up.
        for (node, fault) in before.faults.iter().filter(|(node, fault)| has_ended(**node, **fault)) {
            self.reports.restart_timers(&map, *node, now_ms);
            if let NodeFault::Cut { peer } = fault {
                self.reports.restart_timers(&map, *peer, now_ms);
                self.nodes.restart_timer(*node, now_ms);
                self.nodes.restart_timer(*peer, now_ms);
            }
        }
        self.reports.faulty_nodes = faulty;
    }
}
