//! The ring's pure state machine: datagrams and time go in, datagrams and events come out. It combines the
//! neighbour order, the detector and the suspicion table.
//!
//! Heartbeats go to all watched nodes: the nearest live node on either side, the suspects in between, and
//! probed nodes. A node replies to a heartbeat from a node that it does not watch, so nodes need not agree on
//! who is whose neighbour.
//!
//! A large ring whose nodes all relay watches by [`Lanes`] and reports by [`ReportRelay`].

use crate::detector::{Detector, FIRST_WINDOWS};
use crate::event::RingEvent;
use crate::lanes::{Lanes, SMALL_RING};
use crate::neighbours::neighbours;
use crate::packet::Body;
use crate::relay::ReportRelay;
use crate::snapshot::Snapshot;
use crate::suspicion::{
    NodeStatus, RELAY_EVERY, REPEAT_EVERY, ReportSource, SUSPICION_LIFETIME, SuspicionReport, SuspicionTable,
};
use quorate_clock::{BootTime, millis_between, nanos};
use quorate_model::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Repetitions of an *alive* report, in case of loss.
const ALIVE_REPEATS: u32 = 3;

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
    nodes: Arc<BTreeSet<NodeId>>,
    all_relay: bool,
    /// Only in a large ring whose nodes all relay.
    lanes: Option<Lanes>,
    relay: ReportRelay,
    /// By then this node has been told of the nodes that were missing at its start.
    informed: BootTime,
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
        let nodes = Arc::new(nodes);
        let mut watch = RingState {
            me,
            all_relay: false,
            lanes: None,
            relay: ReportRelay::default(),
            informed: now.saturating_add(nanos(suspect_after).saturating_mul(FIRST_WINDOWS + 1)),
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
        self.detector.expect_newcomers(now, nodes.difference(&self.nodes).copied());
        self.detector.keep_only(&nodes);
        self.sent.retain(|node, _| nodes.contains(node));
        self.nodes = Arc::new(nodes);
        self.suspicions.set_nodes(self.nodes.clone());
        self.arrange(now);
    }

    /// Says whether all nodes understand relayed reports.
    pub fn set_all_relay(&mut self, now: BootTime, all_relay: bool) {
        if std::mem::replace(&mut self.all_relay, all_relay) != all_relay {
            self.arrange(now);
        }
    }

    pub fn relays(&self) -> bool {
        self.lanes.is_some()
    }

    pub fn nodes(&self) -> &BTreeSet<NodeId> {
        &self.nodes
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
        if let Body::Reports(reports) = body {
            for report in reports {
                if report.version() > self.suspicions.held(report).0 {
                    self.apply_report(now, report, ReportSource::Gossip, out);
                }
            }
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
        // Hundreds of nodes may have lost a connection to it, and each would report it for as long as it is down.
        if self.relays() && !self.detector.watches(node) {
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
            self.next_repeat =
                now.saturating_add(nanos(if self.relays() { RELAY_EVERY } else { REPEAT_EVERY }));
            self.repeat(now, out);
            let lapsed = self.suspicions.expire(now);
            if !lapsed.is_empty() || self.relays() {
                out.extend(lapsed.into_iter().map(RingAction::Event));
                self.update_neighbours(now);
            }
        }
        for body in self.relay.take(now) {
            out.extend(self.detector.answering().map(|to| RingAction::Send { to, body: body.clone() }));
        }
    }

    /// Handles a scheduling gap, which must not count as silence of other nodes.
    pub fn gap(&mut self, now: BootTime) {
        self.detector.gap(now);
        self.suspicions.gap(now);
        self.relay = ReportRelay::default();
        self.next_heartbeat = now;
        // This node's reports may be outdated, so it listens before repeating them.
        self.next_repeat = now.saturating_add(nanos(REPEAT_EVERY));
    }

    /// When [`RingState::tick`] next has something to do.
    pub fn next_deadline(&self) -> BootTime {
        let silence = self.detector.next_deadline().unwrap_or(BootTime::MAX);
        self.next_heartbeat.min(self.next_repeat).min(silence).min(self.relay.next_deadline())
    }

    /// `members` comes from gossip.
    pub fn snapshot(&self, now: BootTime, members: &BTreeSet<NodeId>) -> Snapshot {
        let hears_reports =
            self.relays() && self.informed <= now && self.detector.answering().next().is_some();
        let vouched = match hears_reports {
            true => self.nodes.clone(),
            false => Arc::new(members.iter().copied().chain([self.me]).collect()),
        };
        let (heard, suspects) = (self.detector.all_heard().clone(), self.suspicions.suspects());
        Snapshot {
            #[cfg(test)]
            at: now,
            nodes: self.nodes.clone(),
            vouched,
            heard,
            suspects,
        }
    }

    fn apply_report(
        &mut self,
        now: BootTime,
        verdict: &SuspicionReport,
        source: ReportSource,
        out: &mut Vec<RingAction>,
    ) {
        let before = self.suspicions.held(verdict);
        out.extend(self.suspicions.apply(now, verdict, source).map(RingAction::Event));
        let after = self.suspicions.held(verdict);
        let is_change = after.1 != before.1;
        if self.relays() && after != before {
            self.relay.push(*verdict, is_change);
        }
        if is_change && self.lanes.as_ref().is_none_or(|lanes| lanes.contains(verdict.subject)) {
            self.update_neighbours(now);
        }
    }

    fn arrange(&mut self, now: BootTime) {
        let relays = self.all_relay && self.nodes.len() > SMALL_RING;
        self.lanes = relays.then(|| Lanes::new(self.me, &self.nodes));
        self.suspicions.witnesses = if relays { 2 } else { 1 };
        if !relays {
            self.relay = ReportRelay::default();
        }
        self.update_neighbours(now);
    }

    fn update_neighbours(&mut self, now: BootTime) {
        let is_accused = |node| self.suspicions.is_accused(node);
        let targets = match &self.lanes {
            Some(lanes) => lanes.targets(is_accused),
            None => neighbours(self.me, &self.nodes, is_accused).targets(self.me),
        };
        self.detector.set_neighbours(now, &targets);
    }

    fn report(&mut self, now: BootTime, subject: NodeId, status: NodeStatus, out: &mut Vec<RingAction>) {
        self.sent.insert(subject, SentReport { status, repeats: ALIVE_REPEATS });
        self.broadcast(now, subject, status, out);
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
            self.broadcast(now, subject, status, out);
        }
        for said in self.sent.values_mut() {
            said.repeats = said.repeats.saturating_sub(1);
        }
    }

    /// Makes a report. Unless it is relayed, it goes directly for speed, and by gossip for reliability.
    fn broadcast(&mut self, now: BootTime, subject: NodeId, status: NodeStatus, out: &mut Vec<RingAction>) {
        self.number += 1;
        let verdict = SuspicionReport {
            subject,
            reporter: self.me,
            incarnation: self.incarnation,
            number: self.number,
            status,
        };
        if !self.relays() {
            let others = self.nodes.iter().copied().filter(|node| *node != self.me && *node != subject);
            out.extend(others.map(|to| RingAction::Send { to, body: Body::Verdict(verdict) }));
            out.push(RingAction::Publish(verdict));
        }
        self.apply_report(now, &verdict, ReportSource::Own, out);
    }
}

/// The next time of a fixed period, skipping missed ones.
fn next_beat(due: BootTime, now: BootTime, every: u64) -> BootTime {
    let next = due.saturating_add(every);
    if next > now { next } else { now.saturating_add(every) }
}

#[cfg(test)]
mod tests;
