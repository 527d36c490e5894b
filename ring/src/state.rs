//! The ring's pure state machine: datagrams and time go in, datagrams and events come out. It combines the
//! neighbour order, the detector and the suspicion table.
//!
//! Heartbeats go to all watched nodes: the nearest live node on either side, the suspects in between, and
//! probed nodes. A node replies to a heartbeat from a node that it does not watch, so nodes need not agree on
//! who is whose neighbour.

use crate::detector::Detector;
use crate::event::{RingEvent, RingMember};
use crate::neighbours::{RingNeighbours, neighbours};
use crate::packet::Body;
use crate::suspicion::{
    NodeStatus, REPEAT_EVERY, ReportSource, SUSPICION_LIFETIME, SuspicionReport, SuspicionTable,
};
use quorate_clock::{BootTime, millis_between, nanos};
use quorate_model::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Repetitions of an *alive* report, in case of loss.
const ALIVE_REPEATS: u32 = 3;
/// A node suspected for this long is shown as down.
pub const DOWN_AFTER: Duration = Duration::from_secs(5);

/// An action for the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RingAction {
    Send {
        to: NodeId,
        body: Body,
    },
    /// Broadcast by gossip.
    Publish(SuspicionReport),
    Event(RingEvent),
}

#[derive(Debug)]
pub struct RingState {
    me: NodeId,
    nodes: BTreeSet<NodeId>,
    incarnation: u64,
    heartbeat: u64,
    detector: Detector,
    suspicions: SuspicionTable,
    sent: BTreeMap<NodeId, SentReport>,
    number: u64,
    next_heartbeat: BootTime,
    next_repeat: BootTime,
}

/// This node's latest report about another.
#[derive(Clone, Copy, Debug)]
struct SentReport {
    status: NodeStatus,
    /// Repetitions left. A suspicion is repeated until it is withdrawn.
    repeats: u32,
}

impl RingState {
    pub fn new(
        now: BootTime,
        me: NodeId,
        nodes: BTreeSet<NodeId>,
        incarnation: u64,
        heartbeat: Duration,
        suspect_after: Duration,
    ) -> Self {
        let mut watch = RingState {
            me,
            incarnation,
            heartbeat: nanos(heartbeat),
            detector: Detector::new(now, nanos(suspect_after)),
            suspicions: SuspicionTable::new(me, nodes.clone(), nanos(SUSPICION_LIFETIME)),
            nodes,
            sent: BTreeMap::new(),
            number: 0,
            next_heartbeat: now,
            next_repeat: now,
        };
        watch.update_neighbours(now);
        watch
    }

    /// Replaces the ring's nodes, which include this one.
    pub fn set_nodes(&mut self, now: BootTime, nodes: BTreeSet<NodeId>) {
        if !nodes.is_subset(&self.nodes) {
            self.detector.expect_newcomer(now);
        }
        self.detector.keep_only(&nodes);
        self.sent.retain(|node, _| nodes.contains(node));
        self.suspicions.set_nodes(nodes.clone());
        self.nodes = nodes;
        self.update_neighbours(now);
    }

    /// Processes a fresh datagram. Any kind counts as a heartbeat.
    pub fn receive(&mut self, now: BootTime, from: NodeId, body: &Body, out: &mut Vec<RingAction>) {
        if from == self.me || !self.nodes.contains(&from) {
            return;
        }
        // Applied before the sender is marked alive, so that the first report of a node that was partitioned
        // is ignored.
        if let Body::Verdict(verdict) = body
            && verdict.reporter == from
        {
            self.apply_report(now, verdict, ReportSource::Direct, out);
        }
        if self.detector.heard(now, from) {
            self.report(now, from, NodeStatus::Alive, out);
        }
        if *body == (Body::Heartbeat { reply: true }) && !self.detector.watches(from) {
            out.push(RingAction::Send { to: from, body: Body::Heartbeat { reply: false } });
        }
    }

    /// Processes a report that arrived by gossip.
    pub fn gossiped(&mut self, now: BootTime, verdict: &SuspicionReport, out: &mut Vec<RingAction>) {
        self.apply_report(now, verdict, ReportSource::Gossip, out);
    }

    /// Sends the node a heartbeat at once and shortens its deadline.
    pub fn probe(&mut self, now: BootTime, node: NodeId, out: &mut Vec<RingAction>) {
        if node == self.me || !self.nodes.contains(&node) {
            return;
        }
        self.detector.probe(now, node);
        if self.detector.watches(node) {
            out.push(RingAction::Send { to: node, body: Body::Heartbeat { reply: true } });
        }
    }

    /// Sends the heartbeats and reports that are due.
    pub fn tick(&mut self, now: BootTime, out: &mut Vec<RingAction>) {
        if self.next_heartbeat <= now {
            self.next_heartbeat = next_beat(self.next_heartbeat, now, self.heartbeat);
            out.extend(
                self.detector
                    .watched()
                    .map(|to| RingAction::Send { to, body: Body::Heartbeat { reply: true } }),
            );
        }
        for silent in self.detector.tick(now) {
            self.report(now, silent.node, NodeStatus::Suspect { silent_ms: silent.silent_ms }, out);
        }
        if self.next_repeat <= now {
            self.next_repeat = now.saturating_add(nanos(REPEAT_EVERY));
            self.repeat(now, out);
            let lapsed = self.suspicions.expire(now);
            if !lapsed.is_empty() {
                out.extend(lapsed.into_iter().map(RingAction::Event));
                self.update_neighbours(now);
            }
        }
    }

    /// Handles a scheduling gap, which must not count as silence of other nodes.
    pub fn gap(&mut self, now: BootTime) {
        self.detector.gap(now);
        self.suspicions.gap(now);
        self.next_heartbeat = now;
        // This node's reports may be outdated, so it listens before repeating them.
        self.next_repeat = now.saturating_add(nanos(REPEAT_EVERY));
    }

    /// When [`RingState::tick`] next has something to do.
    pub fn next_deadline(&self) -> BootTime {
        let silence = self.detector.next_deadline().unwrap_or(BootTime::MAX);
        self.next_heartbeat.min(self.next_repeat).min(silence)
    }

    pub fn is_suspect(&self, node: NodeId) -> bool {
        node != self.me && self.suspicions.is_suspect(node)
    }

    pub fn suspects(&self) -> BTreeSet<NodeId> {
        self.nodes.iter().copied().filter(|node| self.is_suspect(*node)).collect()
    }

    /// The whole ring as this node sees it. `members` comes from gossip.
    pub fn view(&self, now: BootTime, members: &BTreeSet<NodeId>) -> Vec<RingMember> {
        let row = |(at, &node): (usize, &NodeId)| {
            let RingNeighbours { predecessor, successor, .. } = self.neighbours(node);
            RingMember {
                position: at + 1,
                node,
                predecessor,
                successor,
                state: self.state(now, node, members),
                last_heartbeat_ms: self.detector.last_seen(node).map(|heard| millis_between(heard, now)),
                reported_by: self.suspicions.first_report(node).map(|(reporter, _)| reporter),
            }
        };
        self.nodes.iter().enumerate().map(row).collect()
    }

    fn state(&self, now: BootTime, node: NodeId, members: &BTreeSet<NodeId>) -> &'static str {
        if node == self.me {
            return "alive";
        }
        let was_seen = members.contains(&node) || self.detector.last_seen(node).is_some();
        match self.suspicions.first_report(node) {
            Some((_, since)) if was_seen && now.saturating_sub(since) < nanos(DOWN_AFTER) => "suspect",
            Some(_) => "down",
            None if was_seen => "alive",
            None => "down",
        }
    }

    fn apply_report(
        &mut self,
        now: BootTime,
        verdict: &SuspicionReport,
        source: ReportSource,
        out: &mut Vec<RingAction>,
    ) {
        if let Some(event) = self.suspicions.apply(now, verdict, source) {
            out.push(RingAction::Event(event));
            self.update_neighbours(now);
        }
    }

    fn neighbours(&self, of: NodeId) -> RingNeighbours {
        neighbours(of, &self.nodes, |node| self.is_suspect(node))
    }

    fn update_neighbours(&mut self, now: BootTime) {
        let targets = self.neighbours(self.me).targets(self.me);
        self.detector.set_neighbours(now, &targets);
    }

    fn report(&mut self, now: BootTime, subject: NodeId, status: NodeStatus, out: &mut Vec<RingAction>) {
        self.sent.insert(subject, SentReport { status, repeats: ALIVE_REPEATS });
        let verdict = self.broadcast(subject, status, out);
        if let Some(event) = self.suspicions.apply(now, &verdict, ReportSource::Own) {
            out.push(RingAction::Event(event));
        }
        self.update_neighbours(now);
    }

    fn repeat(&mut self, now: BootTime, out: &mut Vec<RingAction>) {
        self.sent.retain(|_, said| matches!(said.status, NodeStatus::Suspect { .. }) || said.repeats > 0);
        for (subject, SentReport { status, .. }) in self.sent.clone() {
            let silent_ms = self.detector.last_seen(subject).map(|heard| millis_between(heard, now));
            let status = match (status, silent_ms) {
                (NodeStatus::Suspect { .. }, Some(silent_ms)) => NodeStatus::Suspect { silent_ms },
                (status, _) => status,
            };
            let verdict = self.broadcast(subject, status, out);
            // Only updates the report's number.
            self.suspicions.apply(now, &verdict, ReportSource::Own);
        }
        for said in self.sent.values_mut() {
            said.repeats = said.repeats.saturating_sub(1);
        }
    }

    /// Sends a report directly for speed, and by gossip for reliability.
    fn broadcast(
        &mut self,
        subject: NodeId,
        status: NodeStatus,
        out: &mut Vec<RingAction>,
    ) -> SuspicionReport {
        self.number += 1;
        let verdict = SuspicionReport {
            subject,
            reporter: self.me,
            incarnation: self.incarnation,
            number: self.number,
            status,
        };
        let others = self.nodes.iter().copied().filter(|node| *node != self.me && *node != subject);
        out.extend(others.map(|to| RingAction::Send { to, body: Body::Verdict(verdict) }));
        out.push(RingAction::Publish(verdict));
        verdict
    }
}

/// The next time of a fixed period, skipping missed ones.
fn next_beat(due: BootTime, now: BootTime, every: u64) -> BootTime {
    let next = due.saturating_add(every);
    if next > now { next } else { now.saturating_add(every) }
}

#[cfg(test)]
mod tests;
