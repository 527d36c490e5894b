//! Tracks which nodes suspect which.
//!
//! A report says that its subject is *suspect* or *alive*. Reports are numbered, so that late gossip cannot
//! undo a newer one. A node is suspect while any reporter's suspicion is active. A suspicion expires unless
//! it is repeated, so neither a lost datagram nor a dead reporter keeps a healthy node out.
//!
//! In a large ring some link is always losing datagrams, so it takes two reporters, or this node itself.
//!
//! Suspicions from a reporter that is suspect itself, or was a moment ago, are ignored: a partitioned node
//! finds all others silent and must not accuse them on its return. Its later repetitions count.

use crate::event::RingEvent;
use quorate_clock::{BootTime, nanos};
use quorate_model::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Interval between repetitions of a report.
pub const REPEAT_EVERY: Duration = Duration::from_millis(500);
/// The same in a large ring, where every repetition passes through every node.
pub const RELAY_EVERY: Duration = Duration::from_millis(1_500);
/// Lifetime of an unrepeated suspicion; longer than the first window of a restarted reporter.
pub const SUSPICION_LIFETIME: Duration = Duration::from_secs(5);

/// How long a former suspect's reports are ignored: enough heartbeats for it to see the others again.
pub const PROBATION: Duration = Duration::from_millis(400);

/// One node's report about another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SuspicionReport {
    pub subject: NodeId,
    pub reporter: NodeId,
    /// The reporter's run.
    pub incarnation: u64,
    /// Sequence number within that run.
    pub number: u64,
    pub status: NodeStatus,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeStatus {
    Suspect { silent_ms: u64 },
    Alive,
}

impl SuspicionReport {
    /// Orders gossiped reports with the same subject and reporter.
    pub fn version(&self) -> (u64, u64) {
        (self.incarnation, self.number)
    }
}

/// How a report arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportSource {
    /// Made by this node.
    Own,
    /// In a fresh datagram from the reporter's current run.
    Direct,
    /// Relayed by other nodes, so possibly outdated.
    Gossip,
}

/// The latest report for each subject and reporter, until two lifetimes have passed without another.
#[derive(Debug)]
pub struct SuspicionTable {
    me: NodeId,
    nodes: Arc<BTreeSet<NodeId>>,
    lifetime: u64,
    /// How many other reporters make a node suspect.
    pub witnesses: usize,
    entries: BTreeMap<(NodeId, NodeId), Entry>,
    /// When each former suspect was cleared.
    cleared: BTreeMap<NodeId, BootTime>,
}

#[derive(Debug)]
struct Entry {
    version: (u64, u64),
    repeated: BootTime,
    /// The start of the suspicion, while it is active.
    since: Option<BootTime>,
}

impl SuspicionTable {
    pub fn new(me: NodeId, nodes: Arc<BTreeSet<NodeId>>, lifetime: u64) -> Self {
        SuspicionTable {
            me,
            nodes,
            lifetime,
            witnesses: 1,
            entries: BTreeMap::new(),
            cleared: BTreeMap::new(),
        }
    }

    /// Replaces the nodes, and forgets the reports by and about former ones.
    pub fn set_nodes(&mut self, nodes: Arc<BTreeSet<NodeId>>) {
        self.entries.retain(|(subject, reporter), _| nodes.contains(subject) && nodes.contains(reporter));
        self.cleared.retain(|node, _| nodes.contains(node));
        self.nodes = nodes;
    }

    /// Applies a report and returns the resulting change, if any.
    pub fn apply(
        &mut self,
        now: BootTime,
        verdict: &SuspicionReport,
        source: ReportSource,
    ) -> Option<RingEvent> {
        let SuspicionReport { subject, reporter, .. } = *verdict;
        if !self.is_credible(now, verdict, source) {
            return None;
        }
        let was_suspect = self.is_suspect(subject);
        let entry = self.entries.entry((subject, reporter)).or_insert(Entry {
            version: (0, 0),
            repeated: now,
            since: None,
        });
        let is_news = match source {
            ReportSource::Own => true,
            ReportSource::Direct => {
                verdict.incarnation != entry.version.0 || verdict.number > entry.version.1
            }
            ReportSource::Gossip => verdict.version() > entry.version,
        };
        if !is_news {
            return None;
        }
        (entry.version, entry.repeated) = (verdict.version(), now);
        match verdict.status {
            NodeStatus::Suspect { silent_ms } => {
                let is_first = entry.since.is_none();
                entry.since.get_or_insert(now);
                (is_first && self.is_suspect(subject)).then_some(RingEvent::Suspect {
                    node: subject,
                    reporter,
                    silent_ms,
                })
            }
            NodeStatus::Alive => {
                entry.since = None;
                (was_suspect && !self.is_suspect(subject)).then(|| self.clear(now, subject))
            }
        }
    }

    /// Expires the suspicions that other nodes have not repeated.
    pub fn expire(&mut self, now: BootTime) -> Vec<RingEvent> {
        let (me, lifetime) = (self.me, self.lifetime);
        let age = |entry: &Entry| now.saturating_sub(entry.repeated);
        let has_lapsed =
            |reporter, entry: &Entry| reporter != me && entry.since.is_some() && age(entry) >= lifetime;
        let old = self.entries.iter().filter(|((_, reporter), entry)| has_lapsed(*reporter, entry));
        let mut lapsed: BTreeSet<NodeId> = old.map(|((subject, _), _)| *subject).collect();
        lapsed.retain(|node| self.is_suspect(*node));
        self.entries.retain(|(_, reporter), entry| {
            if has_lapsed(*reporter, entry) {
                entry.since = None;
            }
            entry.since.is_some() || age(entry) < 2 * lifetime
        });
        lapsed.retain(|node| !self.is_suspect(*node));
        lapsed.into_iter().map(|node| self.clear(now, node)).collect()
    }

    /// Restarts all lifetimes after a scheduling gap, in which repetitions may have been missed.
    pub fn gap(&mut self, now: BootTime) {
        self.entries.values_mut().for_each(|entry| entry.repeated = now);
    }

    pub fn is_suspect(&self, node: NodeId) -> bool {
        self.suffice(self.reporters(node))
    }

    /// Whether anybody suspects the node.
    pub fn is_accused(&self, node: NodeId) -> bool {
        self.reporters(node).next().is_some()
    }

    /// Every suspect, with the reporter and start of its oldest active suspicion.
    pub fn suspects(&self) -> BTreeMap<NodeId, (NodeId, BootTime)> {
        let active: Vec<_> =
            self.entries.iter().filter_map(|(pair, entry)| Some((*pair, entry.since?))).collect();
        active
            .chunk_by(|((one, _), _), ((other, _), _)| one == other)
            .filter(|reports| self.suffice(reports.iter().map(|((_, reporter), _)| *reporter)))
            .filter_map(|reports| reports.iter().min_by_key(|(_, since)| *since))
            .map(|&((subject, reporter), since)| (subject, (reporter, since)))
            .collect()
    }

    /// The version held of this report, and whether that is an active suspicion.
    pub fn held(&self, report: &SuspicionReport) -> ((u64, u64), bool) {
        let entry = self.entries.get(&(report.subject, report.reporter));
        entry.map_or(((0, 0), false), |entry| (entry.version, entry.since.is_some()))
    }

    fn suffice(&self, reporters: impl Iterator<Item = NodeId>) -> bool {
        (1..).zip(reporters).any(|(count, reporter)| count >= self.witnesses || reporter == self.me)
    }

    fn clear(&mut self, now: BootTime, node: NodeId) -> RingEvent {
        self.cleared.insert(node, now);
        RingEvent::Alive { node }
    }

    fn is_on_probation(&self, now: BootTime, node: NodeId) -> bool {
        self.cleared.get(&node).is_some_and(|since| now.saturating_sub(*since) < nanos(PROBATION))
    }

    fn reporters(&self, node: NodeId) -> impl Iterator<Item = NodeId> + '_ {
        self.entries
            .range((node, NodeId(u64::MIN))..=(node, NodeId(u64::MAX)))
            .filter_map(|((_, reporter), entry)| entry.since.map(|_| *reporter))
    }

    fn is_credible(&self, now: BootTime, verdict: &SuspicionReport, source: ReportSource) -> bool {
        let SuspicionReport { subject, reporter, .. } = *verdict;
        if source == ReportSource::Own {
            return true;
        }
        let known = self.nodes.contains(&subject) && self.nodes.contains(&reporter);
        let withdraws = verdict.status == NodeStatus::Alive;
        known
            && subject != self.me
            && subject != reporter
            && reporter != self.me
            && (withdraws || !(self.is_suspect(reporter) || self.is_on_probation(now, reporter)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;
    const ME: NodeId = NodeId(1);

    fn table() -> SuspicionTable {
        SuspicionTable::new(ME, Arc::new((1..=5).map(NodeId).collect()), 5_000 * MS)
    }

    fn suspect(subject: u64, reporter: u64, number: u64) -> SuspicionReport {
        SuspicionReport {
            subject: NodeId(subject),
            reporter: NodeId(reporter),
            incarnation: 7,
            number,
            status: NodeStatus::Suspect { silent_ms: 300 },
        }
    }

    fn alive(subject: u64, reporter: u64, number: u64) -> SuspicionReport {
        SuspicionReport { status: NodeStatus::Alive, ..suspect(subject, reporter, number) }
    }

    fn event(subject: u64, reporter: u64) -> Option<RingEvent> {
        Some(RingEvent::Suspect { node: NodeId(subject), reporter: NodeId(reporter), silent_ms: 300 })
    }

    #[test]
    fn a_suspicion_ends_when_its_last_reporter_withdraws() {
        let mut table = table();
        assert_eq!(table.apply(0, &suspect(3, 2, 1), ReportSource::Direct), event(3, 2));
        assert_eq!(table.apply(1, &suspect(3, 4, 1), ReportSource::Gossip), event(3, 4));
        assert_eq!(table.suspects().remove(&NodeId(3)), Some((NodeId(2), 0)));
        assert_eq!(table.apply(2, &alive(3, 2, 2), ReportSource::Direct), None);
        assert!(table.is_suspect(NodeId(3)));
        assert_eq!(
            table.apply(3, &alive(3, 4, 2), ReportSource::Direct),
            Some(RingEvent::Alive { node: NodeId(3) })
        );
        assert!(!table.is_suspect(NodeId(3)));
    }

    #[test]
    fn with_two_witnesses_one_other_reporter_is_not_enough() {
        let mut table = table();
        table.witnesses = 2;
        assert_eq!(table.apply(0, &suspect(3, 2, 1), ReportSource::Gossip), None);
        assert!(table.is_accused(NodeId(3)) && table.suspects().is_empty());
        assert_eq!(table.apply(0, &suspect(3, 4, 1), ReportSource::Gossip), event(3, 4));
        let back = RingEvent::Alive { node: NodeId(3) };
        assert_eq!(table.apply(0, &alive(3, 2, 2), ReportSource::Gossip), Some(back));
        assert_eq!(table.expire(10_000 * MS), []);
        assert!(table.entries.is_empty());
        assert_eq!(table.apply(10_000 * MS, &suspect(5, 1, 1), ReportSource::Own), event(5, 1));
    }

    #[test]
    fn a_repetition_emits_no_event() {
        let mut table = table();
        assert_eq!(table.apply(0, &suspect(3, 2, 1), ReportSource::Direct), event(3, 2));
        assert_eq!(table.apply(1, &suspect(3, 2, 1), ReportSource::Gossip), None);
        assert_eq!(table.apply(2, &suspect(3, 2, 2), ReportSource::Direct), None);
        assert_eq!(table.suspects().remove(&NodeId(3)), Some((NodeId(2), 0)));
    }

    #[test]
    fn late_gossip_does_not_undo_a_newer_report() {
        let mut table = table();
        table.apply(0, &suspect(3, 2, 1), ReportSource::Direct);
        table.apply(1, &alive(3, 2, 2), ReportSource::Direct);
        assert_eq!(table.apply(2, &suspect(3, 2, 1), ReportSource::Gossip), None);
        assert!(!table.is_suspect(NodeId(3)));
        let of_an_older_run = SuspicionReport { incarnation: 6, number: 99, ..suspect(3, 2, 0) };
        assert_eq!(table.apply(3, &of_an_older_run, ReportSource::Gossip), None);
        let restarted = SuspicionReport { incarnation: 6, number: 1, ..suspect(3, 2, 0) };
        assert_eq!(table.apply(4, &restarted, ReportSource::Direct), event(3, 2), "its clock was set back");
    }

    #[test]
    fn an_unrepeated_suspicion_expires() {
        let mut table = table();
        table.apply(0, &suspect(3, 2, 1), ReportSource::Direct);
        table.apply(0, &suspect(3, 1, 1), ReportSource::Own);
        table.apply(0, &suspect(4, 2, 2), ReportSource::Direct);
        table.apply(4_000 * MS, &suspect(4, 2, 3), ReportSource::Gossip);
        assert_eq!(table.expire(4_999 * MS), []);
        assert_eq!(table.expire(5_000 * MS), [], "this node still suspects 3");
        assert_eq!(table.suspects().remove(&NodeId(3)).map(|(reporter, _)| reporter), Some(ME));
        assert_eq!(table.expire(9_000 * MS), [RingEvent::Alive { node: NodeId(4) }]);
    }

    #[test]
    fn a_scheduling_gap_expires_nothing() {
        let mut table = table();
        table.apply(0, &suspect(3, 2, 1), ReportSource::Direct);
        table.gap(30_000 * MS);
        assert_eq!(table.expire(30_001 * MS), []);
    }

    #[test]
    fn a_suspect_is_not_believed() {
        let mut table = table();
        table.apply(0, &suspect(3, 2, 1), ReportSource::Direct);
        assert_eq!(table.apply(1, &suspect(2, 3, 1), ReportSource::Direct), None);
        assert_eq!(table.apply(1, &suspect(4, 3, 2), ReportSource::Gossip), None);
        assert!(!table.is_suspect(NodeId(2)));
        table.apply(2, &alive(3, 2, 2), ReportSource::Direct);
        assert_eq!(table.apply(300 * MS, &suspect(4, 3, 2), ReportSource::Direct), None, "it is just back");
        assert_eq!(table.apply(403 * MS, &suspect(4, 3, 2), ReportSource::Direct), event(4, 3), "now it is");
        assert_eq!(
            table.apply(404 * MS, &alive(4, 3, 3), ReportSource::Direct),
            Some(RingEvent::Alive { node: NodeId(4) })
        );
    }

    #[test]
    fn nonsense_is_ignored() {
        let mut table = table();
        for nonsense in
            [suspect(1, 2, 1), suspect(2, 2, 1), suspect(9, 2, 1), suspect(2, 9, 1), suspect(2, 1, 1)]
        {
            assert_eq!(table.apply(0, &nonsense, ReportSource::Direct), None);
        }
        assert!((0..10).all(|n| !table.is_suspect(NodeId(n))));
        assert_eq!(table.apply(0, &alive(3, 2, 1), ReportSource::Direct), None, "nobody suspected it");
    }
}
