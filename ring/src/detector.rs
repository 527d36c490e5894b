//! Detects silent nodes. Pure: the caller supplies arrivals and the time.
//!
//! Each watched node has a deadline, which every datagram from it extends. A node that misses it is reported
//! once and stays suspect until its next datagram. Three rules prevent false suspicions:
//! * A newly watched node gets a full window.
//! * A node never seen gets a longer one, because nodes do not all start together.
//! * After a scheduling gap of this process, every node gets a new window.

use quorate_clock::{BootTime, millis_between};
use quorate_model::NodeId;
use std::collections::{BTreeMap, BTreeSet};

/// Windows allowed for a node's first datagram after this process starts.
pub const FIRST_WINDOWS: u64 = 10;
/// Divides the window of a probed node.
pub const PROBE_DIVISOR: u64 = 2;

/// A node that has been silent for its whole window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Silent {
    pub node: NodeId,
    pub silent_ms: u64,
}

#[derive(Debug)]
pub struct Detector {
    started: BootTime,
    /// When nodes were added since then, for as long as that matters.
    added: BTreeMap<NodeId, BootTime>,
    suspect_after: u64,
    heard: BTreeMap<NodeId, BootTime>,
    watched: BTreeMap<NodeId, Watch>,
}

#[derive(Debug)]
struct Watch {
    since: BootTime,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// A neighbour, with its deadline.
    Expected(BootTime),
    /// A probed node, not necessarily a neighbour, with its deadline.
    Probed(BootTime),
    /// Missed its deadline. Stays watched until its next datagram, even if the neighbours change.
    Suspect,
}

impl Detector {
    pub fn new(started: BootTime, suspect_after: u64) -> Self {
        Detector {
            started,
            added: BTreeMap::new(),
            suspect_after,
            heard: BTreeMap::new(),
            watched: BTreeMap::new(),
        }
    }

    /// Replaces the watched neighbours. Suspected and probed nodes stay watched.
    pub fn set_neighbours(&mut self, now: BootTime, neighbours: &BTreeSet<NodeId>) {
        self.watched
            .retain(|node, watch| neighbours.contains(node) || !matches!(watch.state, State::Expected(_)));
        for &node in neighbours {
            let deadline = self.window(now, node);
            self.watched.entry(node).or_insert(Watch { since: now, state: State::Expected(deadline) });
        }
    }

    /// Forgets the nodes that are not among these.
    pub fn keep_only(&mut self, nodes: &BTreeSet<NodeId>) {
        self.heard.retain(|node, _| nodes.contains(node));
        self.watched.retain(|node, _| nodes.contains(node));
    }

    /// Gives nodes that have just been added the long window.
    pub fn expect_newcomers(&mut self, now: BootTime, nodes: impl Iterator<Item = NodeId>) {
        let long = self.suspect_after.saturating_mul(FIRST_WINDOWS);
        self.added.retain(|_, added| now.saturating_sub(*added) < long);
        self.added.extend(nodes.map(|node| (node, now)));
    }

    /// Records a datagram. Returns true if it ends this node's suspicion.
    pub fn heard(&mut self, now: BootTime, node: NodeId) -> bool {
        self.heard.insert(node, now);
        let deadline = now.saturating_add(self.suspect_after);
        match self.watched.get_mut(&node) {
            Some(watch) => {
                let was_suspect = watch.state == State::Suspect;
                watch.state = State::Expected(deadline);
                was_suspect
            }
            None => false,
        }
    }

    /// Shortens a node's deadline, unless it is already suspect or was never seen.
    pub fn probe(&mut self, now: BootTime, node: NodeId) {
        if !self.heard.contains_key(&node) {
            return;
        }
        let soon = now.saturating_add(self.suspect_after / PROBE_DIVISOR);
        let watch =
            self.watched.entry(node).or_insert(Watch { since: now, state: State::Probed(BootTime::MAX) });
        if let State::Expected(deadline) | State::Probed(deadline) = watch.state {
            watch.state = State::Probed(deadline.min(soon));
        }
    }

    /// Returns the nodes that have newly missed their deadline.
    pub fn tick(&mut self, now: BootTime) -> Vec<Silent> {
        let mut silent = Vec::new();
        for (&node, watch) in &mut self.watched {
            if let State::Expected(deadline) | State::Probed(deadline) = watch.state
                && deadline <= now
            {
                watch.state = State::Suspect;
                let since = self.heard.get(&node).copied().unwrap_or(watch.since);
                silent.push(Silent { node, silent_ms: millis_between(since, now) });
            }
        }
        silent
    }

    /// Extends all deadlines after a scheduling gap, during which silence proves nothing.
    pub fn gap(&mut self, now: BootTime) {
        let fresh = now.saturating_add(self.suspect_after);
        for watch in self.watched.values_mut() {
            if let State::Expected(deadline) | State::Probed(deadline) = watch.state {
                watch.state = State::Expected(deadline.max(fresh));
            }
        }
    }

    /// The nodes to send heartbeats to.
    pub fn watched(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.watched.keys().copied()
    }

    /// The watched nodes that have not missed their deadline.
    pub fn answering(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.watched.iter().filter(|(_, watch)| watch.state != State::Suspect).map(|(node, _)| *node)
    }

    pub fn all_heard(&self) -> &BTreeMap<NodeId, BootTime> {
        &self.heard
    }

    pub fn watches(&self, node: NodeId) -> bool {
        self.watched.contains_key(&node)
    }

    pub fn last_seen(&self, node: NodeId) -> Option<BootTime> {
        self.heard.get(&node).copied()
    }

    /// The earliest time at which [`Detector::tick`] can report a node.
    pub fn next_deadline(&self) -> Option<BootTime> {
        self.watched
            .values()
            .filter_map(|watch| match watch.state {
                State::Expected(deadline) | State::Probed(deadline) => Some(deadline),
                State::Suspect => None,
            })
            .min()
    }

    fn window(&self, now: BootTime, node: NodeId) -> BootTime {
        let usual = now.saturating_add(self.suspect_after);
        if self.heard.contains_key(&node) {
            return usual;
        }
        let since = self.added.get(&node).unwrap_or(&self.started);
        let first = since.saturating_add(self.suspect_after.saturating_mul(FIRST_WINDOWS));
        usual.max(first)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;
    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);

    fn watching(nodes: &[NodeId]) -> Detector {
        let mut detector = Detector::new(0, 300 * MS);
        detector.set_neighbours(0, &nodes.iter().copied().collect());
        for &node in nodes {
            detector.heard(0, node);
        }
        detector
    }

    fn reported(detector: &mut Detector, ms: u64) -> Vec<(NodeId, u64)> {
        detector.tick(ms * MS).into_iter().map(|s| (s.node, s.silent_ms)).collect()
    }

    #[test]
    fn silence_is_reported_once_until_the_node_is_heard() {
        let mut detector = watching(&[A, B]);
        detector.heard(200 * MS, B);
        assert_eq!(reported(&mut detector, 299), []);
        assert_eq!(detector.next_deadline(), Some(300 * MS));
        assert_eq!(reported(&mut detector, 301), [(A, 301)]);
        assert_eq!(reported(&mut detector, 400), []);
        assert!(detector.heard(410 * MS, A));
        assert!(!detector.heard(411 * MS, A), "it was not a suspect any more");
        assert_eq!(reported(&mut detector, 500), [(B, 300)]);
        assert_eq!(reported(&mut detector, 711), [(A, 300)]);
    }

    #[test]
    fn a_node_never_heard_has_a_longer_first_window() {
        let mut detector = Detector::new(0, 300 * MS);
        detector.set_neighbours(0, &BTreeSet::from([A]));
        assert_eq!(reported(&mut detector, 2_999), []);
        assert_eq!(reported(&mut detector, 3_000), [(A, 3_000)]);
        detector.set_neighbours(10_000 * MS, &BTreeSet::from([A, B]));
        assert_eq!(reported(&mut detector, 10_299), []);
        assert_eq!(reported(&mut detector, 10_300), [(B, 300)], "later the usual window will do");
    }

    #[test]
    fn a_newcomer_lengthens_only_its_own_window() {
        let mut detector = Detector::new(0, 300 * MS);
        detector.expect_newcomers(10_000 * MS, [A].into_iter());
        detector.set_neighbours(10_000 * MS, &BTreeSet::from([A, B]));
        assert_eq!(reported(&mut detector, 12_999), [(B, 2_999)]);
        assert_eq!(reported(&mut detector, 13_000), [(A, 3_000)]);
    }

    #[test]
    fn a_gap_gives_every_node_a_fresh_window() {
        let mut detector = watching(&[A, B]);
        detector.gap(30_000 * MS);
        assert_eq!(reported(&mut detector, 30_000), []);
        detector.heard(30_050 * MS, A);
        assert_eq!(reported(&mut detector, 30_300), [(B, 30_300)]);
    }

    #[test]
    fn a_gap_does_not_clear_a_suspect() {
        let mut detector = watching(&[A]);
        assert_eq!(reported(&mut detector, 300), [(A, 300)]);
        detector.gap(1_000 * MS);
        assert_eq!(reported(&mut detector, 1_400), []);
        assert!(detector.heard(1_500 * MS, A));
    }

    #[test]
    fn suspects_stay_watched_when_neighbours_change() {
        let mut detector = watching(&[A, B]);
        detector.heard(200 * MS, B);
        assert_eq!(reported(&mut detector, 300), [(A, 300)]);
        detector.set_neighbours(310 * MS, &BTreeSet::new());
        assert!(detector.watches(A));
        assert!(!detector.watches(B), "a healthy node that is no neighbour is let go");
        assert!(detector.heard(320 * MS, A));
        detector.set_neighbours(330 * MS, &BTreeSet::new());
        assert!(!detector.watches(A));
    }

    #[test]
    fn a_new_neighbour_gets_a_whole_window() {
        let mut detector = watching(&[A]);
        detector.heard(0, B);
        detector.set_neighbours(250 * MS, &BTreeSet::from([A, B]));
        detector.heard(250 * MS, A);
        assert_eq!(reported(&mut detector, 549), []);
        assert_eq!(reported(&mut detector, 550), [(A, 300), (B, 550)]);
    }

    #[test]
    fn doubt_shortens_the_window_and_an_answer_restores_it() {
        let mut detector = watching(&[A]);
        detector.probe(10 * MS, A);
        assert_eq!(reported(&mut detector, 159), []);
        assert_eq!(reported(&mut detector, 160), [(A, 160)]);
        detector.heard(170 * MS, A);
        detector.probe(180 * MS, A);
        detector.heard(190 * MS, A);
        assert_eq!(reported(&mut detector, 489), []);

        detector.probe(490 * MS, B);
        assert!(!detector.watches(B), "nothing is expected of a node that was never heard");
        detector.heard(495 * MS, B);
        detector.probe(500 * MS, B);
        detector.set_neighbours(510 * MS, &BTreeSet::from([A]));
        assert!(detector.watches(B), "a doubt is followed to its end");
        assert!(reported(&mut detector, 650).contains(&(B, 155)));
    }
}
