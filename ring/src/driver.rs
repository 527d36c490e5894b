//! The loop of the ring's thread, which connects the pure modules to the clock, the socket and the replica
//! agent.
//!
//! Each iteration waits for a deadline or a datagram. If it wakes much too late, the process was paused and
//! queued datagrams are discarded. Otherwise it reads them before it checks for silent nodes.

use crate::config::RingConfig;
use crate::event::RingEvent;
use crate::freshness::{Freshness, PeerRuns};
use crate::gossip::{Gossip, GossipOutput};
use crate::lease::{self, LeaseAgent, Requests};
use crate::machine::RingMachine;
use crate::metric;
use crate::packet::{
    Body, Codec, Envelope, LeaseAnswer, LeaseEntry, LeaseRequest, MAX_DATAGRAM, NodeLeaseEntry, PacketError,
};
use crate::shared::RingShared;
use crate::state::{RingAction, RingState};
use crate::udp::Datagrams;
use quorate_clock::{BootTime, nanos};
use quorate_model::{DatabaseId, Epoch, NodeId, ReplicaId};
use quorate_tasks::begin_run;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// A wake-up this late means that the process was paused.
pub const SCHEDULING_GAP: Duration = Duration::from_millis(100);
/// Datagrams read per iteration.
const BATCH: usize = 256;

pub struct Driver<D, M> {
    config: RingConfig,
    codec: Codec,
    udp: D,
    machine: M,
    incarnation: u64,
    sequence: u64,
    sessions: BTreeMap<NodeId, PeerRuns>,
    watch: RingState,
    /// None while reports are relayed.
    gossip: Option<Gossip>,
    requests: Requests,
    next_renewal: BootTime,
    next_snapshot: BootTime,
    /// The time up to which the process was running or sleeping on purpose.
    running_until: BootTime,
    leases: Arc<dyn LeaseAgent>,
    shared: Arc<RingShared>,
    /// The events of this turn.
    news: Vec<RingEvent>,
    /// The latest event about each node for which the daemon's queue had no room.
    unsent: BTreeMap<NodeId, RingEvent>,
    /// Dropped last, so that the port is free when the channel closes.
    events: mpsc::Sender<RingEvent>,
}

impl<D: Datagrams, M: RingMachine> Driver<D, M> {
    pub fn new(
        config: RingConfig,
        udp: D,
        mut machine: M,
        leases: Arc<dyn LeaseAgent>,
        events: mpsc::Sender<RingEvent>,
        shared: Arc<RingShared>,
    ) -> Self {
        let now = machine.now();
        let nodes: BTreeSet<NodeId> = config.peers.keys().copied().collect();
        let incarnation = machine.incarnation();
        let watch = RingState::new(
            now,
            config.node,
            nodes.clone(),
            incarnation,
            config.heartbeat,
            config.suspect_after,
        );
        let mut driver = Driver {
            codec: Codec::new(&config.key),
            udp,
            incarnation,
            sequence: 0,
            sessions: BTreeMap::new(),
            watch,
            gossip: Some(Gossip::new(now, config.node, &nodes, incarnation, machine.random())),
            requests: Requests::new(config.node, config.lease, machine.random()),
            machine,
            news: Vec::new(),
            unsent: BTreeMap::new(),
            next_renewal: now,
            next_snapshot: now,
            running_until: now,
            leases,
            shared,
            events,
            config,
        };
        driver.snapshot(now);
        driver
    }

    pub async fn run(mut self, mut doubts: mpsc::Receiver<NodeId>, stop: CancellationToken) {
        let node = self.config.node;
        tracing::info!(%node, "ring started");
        loop {
            let Range { start: now, end: due } = self.rest();
            let sleep = Duration::from_nanos(due - now);
            let mut doubt = None;
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                () = self.shared.renew.notified() => self.next_renewal = now,
                Some(node) = doubts.recv() => doubt = Some(node),
                () = self.udp.readable() => {}
                () = tokio::time::sleep(sleep) => {}
            }
            let _run = begin_run();
            self.turn(doubt);
        }
        self.leave();
        tracing::info!(%node, "ring stopped");
    }

    /// Begins a sleep, and returns its start and its latest end.
    pub fn rest(&mut self) -> Range<BootTime> {
        let now = self.check_clock();
        self.running_until = self.next_deadline().max(now);
        now..self.running_until
    }

    /// Does all that is due after a sleep.
    pub fn turn(&mut self, doubt: Option<NodeId>) {
        let now = self.check_clock();
        if let Some(codec) = self.shared.next_codec.lock().take() {
            self.codec = codec;
        }
        self.follow_nodes(now);
        self.follow_releases(now);
        self.read();
        if let Some(node) = doubt {
            self.with_watch(|watch, now, out| watch.probe(now, node, out));
        }
        self.tick();
        while let Some(event) = self.unsent.first_entry()
            && self.events.try_send(*event.get()).is_ok()
        {
            event.remove();
        }
    }

    fn follow_releases(&mut self, now: BootTime) {
        self.watch.set_all_relay(now, self.shared.all_relay.load(Ordering::Relaxed));
        if self.watch.relays() {
            self.gossip = None;
        } else if self.gossip.is_none() {
            let seed = self.machine.random();
            self.gossip =
                Some(Gossip::new(now, self.config.node, self.watch.nodes(), self.incarnation, seed));
        }
    }

    fn follow_nodes(&mut self, now: BootTime) {
        let Some(mut others) = self.shared.next_nodes.lock().take() else { return };
        others.remove(&self.config.node);
        self.config.peers = others.iter().filter_map(|(node, address)| Some((*node, (*address)?))).collect();
        self.sessions.retain(|node, _| others.contains_key(node));
        self.unsent.retain(|node, _| others.contains_key(node));
        let nodes: BTreeSet<NodeId> = others.into_keys().chain([self.config.node]).collect();
        self.with_gossip(|gossip, _| gossip.set_nodes(nodes.clone()));
        self.watch.set_nodes(now, nodes);
        self.snapshot(now);
    }

    fn next_deadline(&self) -> BootTime {
        self.watch
            .next_deadline()
            .min(self.gossip.as_ref().map_or(BootTime::MAX, Gossip::next_deadline))
            .min(self.next_renewal)
            .min(self.next_snapshot)
    }

    /// Reads the clock and handles a scheduling gap: the process was stopped, starved or blocked since the
    /// last reading.
    fn check_clock(&mut self) -> BootTime {
        let now = self.machine.now();
        let gap = Duration::from_nanos(now.saturating_sub(self.running_until));
        self.running_until = now;
        if gap >= SCHEDULING_GAP {
            tracing::warn!(node = %self.config.node, gap_ms = gap.as_millis(), "this process did not run");
            metric::gap();
            self.leases.scheduling_gap(gap);
            self.requests.gap();
            self.watch.gap(now);
            self.udp.drain();
        }
        now
    }

    fn read(&mut self) {
        let mut buffer = [0; MAX_DATAGRAM + 1];
        for _ in 0..BATCH {
            let Some(bytes) = self.udp.receive(&mut buffer) else { return };
            match self.codec.open(bytes) {
                Ok((envelope, body)) => self.datagram(&envelope, &body),
                Err(_) if self.shared.port_checks.lock().record(bytes) => {}
                Err(error) => metric::dropped(reason(error)),
            }
        }
    }

    fn datagram(&mut self, envelope: &Envelope, body: &Body) {
        let &Envelope { from, to, incarnation, sequence } = envelope;
        let now = self.machine.now();
        if to != self.config.node || from == to || !self.watch.nodes().contains(&from) {
            return metric::dropped("address");
        }
        let session = self.sessions.entry(from).or_default();
        if let Body::Answer { nonce } = body
            && session.answer(now, *nonce, incarnation, sequence)
        {
            tracing::debug!(node = %self.config.node, peer = %from, "ring peer answered the challenge");
            self.with_watch(|watch, now, out| watch.receive(now, from, body, out));
            return;
        }
        match session.check(incarnation, sequence) {
            Freshness::Fresh => self.handle_fresh(now, from, body),
            Freshness::Stale => metric::dropped("stale"),
            Freshness::UnknownRun => {
                metric::dropped("stranger");
                if let Some(nonce) = session.challenge(now, self.machine.random()) {
                    self.send(from, &Body::Challenge { nonce });
                }
            }
        }
        // Even a stale challenge is answered: the answer proves only that this node is running.
        if let Body::Challenge { nonce } = *body {
            self.send(from, &Body::Answer { nonce });
        }
    }

    fn handle_fresh(&mut self, now: BootTime, from: NodeId, body: &Body) {
        self.with_watch(|watch, now, out| watch.receive(now, from, body, out));
        match body {
            Body::LeaseRequest(request) => {
                let asked = |&LeaseEntry { database, epoch, replica }: &_| (database, Some(replica), epoch);
                self.lease_request(from, request, asked);
            }
            Body::NodeLeaseRequest(request) => {
                let asked = |&NodeLeaseEntry { database, epoch }: &_| (database, None, epoch);
                self.lease_request(from, request, asked);
            }
            Body::LeaseAnswer(answer) => self.lease_answer(from, answer),
            Body::Gossip(bytes) => self.with_gossip(|gossip, out| gossip.receive(now, bytes, out)),
            Body::Challenge { .. }
            | Body::Answer { .. }
            | Body::Heartbeat { .. }
            | Body::Verdict(_)
            | Body::Reports(_) => {}
        }
    }

    fn lease_request<Entry>(
        &mut self,
        from: NodeId,
        request: &LeaseRequest<Entry>,
        asked: impl Fn(&Entry) -> (DatabaseId, Option<ReplicaId>, Epoch),
    ) {
        // The clock is read after the requester's reading and before the promise is recorded.
        let until = lease::granter_until(self.machine.now(), self.config.lease);
        let mut granted = 0;
        let answer = lease::answer(request, self.config.lease, |entry| {
            let (database, replica, epoch) = asked(entry);
            let promised = self.leases.grant(database, replica, epoch, until);
            granted += usize::from(promised);
            promised
        });
        metric::granter(granted, request.entries.len() - granted);
        self.send(from, &Body::LeaseAnswer(answer));
    }

    fn lease_answer(&mut self, from: NodeId, answer: &LeaseAnswer) {
        let Some(granted) = self.requests.answer(self.machine.now(), from, answer) else { return };
        metric::requester(granted.entries.len(), granted.refused);
        for entry in granted.entries {
            self.leases.granted(entry.database, entry.epoch, entry.replica, granted.until);
        }
    }

    fn tick(&mut self) {
        // Silence counts only up to a time at which this node is known to have been listening.
        let now = self.check_clock();
        self.act(now, RingState::tick);
        if self.gossip.as_ref().is_some_and(|gossip| gossip.next_deadline() <= now) {
            self.with_gossip(|gossip, out| gossip.tick(now, out));
        }
        // The view must reflect an event before the event is delivered.
        if self.next_snapshot <= now || !self.news.is_empty() {
            self.snapshot(now);
        }
        for event in std::mem::take(&mut self.news) {
            self.emit(event);
        }
        if self.next_renewal <= now {
            self.next_renewal = now.saturating_add(nanos(self.config.lease_renew));
            let wants = self.leases.wants();
            for (to, request) in self.requests.round(self.machine.now(), &wants) {
                let body = match self.leases.knows_replicas(to) {
                    true => Body::LeaseRequest(request),
                    false => Body::NodeLeaseRequest(request.to_node()),
                };
                self.send(to, &body);
            }
        }
    }

    fn with_watch(&mut self, act: impl FnOnce(&mut RingState, BootTime, &mut Vec<RingAction>)) {
        self.act(self.machine.now(), act);
    }

    fn act(&mut self, now: BootTime, act: impl FnOnce(&mut RingState, BootTime, &mut Vec<RingAction>)) {
        let mut out = Vec::new();
        act(&mut self.watch, now, &mut out);
        self.carry_out(now, out);
    }

    fn carry_out(&mut self, now: BootTime, out: Vec<RingAction>) {
        for output in out {
            match output {
                RingAction::Send { to, body } => {
                    if matches!(body, Body::Heartbeat { .. }) {
                        metric::heartbeat_sent();
                    }
                    self.send(to, &body);
                }
                RingAction::Event(event) => self.news.push(event),
                RingAction::Publish(verdict) => {
                    self.with_gossip(|gossip, out| gossip.publish(now, &verdict, out))
                }
            }
        }
    }

    fn with_gossip(&mut self, act: impl FnOnce(&mut Gossip, &mut Vec<GossipOutput>)) {
        let Some(gossip) = &mut self.gossip else { return };
        let mut out = Vec::new();
        act(gossip, &mut out);
        self.carry_out_gossip(out);
    }

    fn carry_out_gossip(&mut self, out: Vec<GossipOutput>) {
        for output in out {
            match output {
                GossipOutput::Send { to, bytes } => self.send(to, &Body::Gossip(bytes.to_vec())),
                GossipOutput::Verdict(verdict) => {
                    self.with_watch(|watch, now, out| watch.gossiped(now, &verdict, out));
                }
            }
        }
    }

    fn emit(&mut self, event: RingEvent) {
        metric::event(&event);
        let me = self.config.node;
        match event {
            RingEvent::Suspect { node, reporter, silent_ms } => {
                tracing::info!(node = %me, suspect = %node, %reporter, silent_ms, "ring suspects a node");
            }
            RingEvent::Alive { node } => {
                tracing::info!(node = %me, alive = %node, "ring suspects a node no more")
            }
        }
        let (RingEvent::Suspect { node, .. } | RingEvent::Alive { node }) = event;
        // A suspicion is told only once, so the latest word about a node must not be lost, nor be overtaken.
        if (self.unsent.contains_key(&node) || self.events.try_send(event).is_err())
            && self.unsent.insert(node, event).is_some()
        {
            metric::event_lost();
        }
    }

    fn send(&mut self, to: NodeId, body: &Body) {
        let Some(&address) = self.config.peers.get(&to).filter(|_| to != self.config.node) else { return };
        self.sequence += 1;
        let envelope =
            Envelope { from: self.config.node, to, incarnation: self.incarnation, sequence: self.sequence };
        match self.codec.seal(&envelope, body) {
            Ok(bytes) => self.udp.send(address, &bytes),
            Err(error) => {
                metric::unsent();
                tracing::error!(node = %self.config.node, %error, "cannot encode a ring datagram");
            }
        }
    }

    fn snapshot(&mut self, now: BootTime) {
        self.next_snapshot = now.saturating_add(nanos(self.config.heartbeat));
        let snapshot =
            self.watch.snapshot(now, self.gossip.as_ref().map_or(&BTreeSet::new(), Gossip::members));
        metric::suspects(snapshot.suspects.len());
        let mut published = self.shared.snapshot.lock();
        let has_other_suspects = !published.suspects.keys().eq(snapshot.suspects.keys());
        *published = snapshot;
        drop(published);
        if has_other_suspects {
            self.shared.suspect_changes.send_replace(());
        }
    }

    fn leave(&mut self) {
        let now = self.machine.now();
        self.with_gossip(|gossip, out| gossip.leave(now, out));
    }
}

fn reason(error: PacketError) -> &'static str {
    match error {
        PacketError::Size(_) | PacketError::TooLarge(_) => "size",
        PacketError::Tag => "tag",
        PacketError::Version => "version",
        PacketError::Body => "body",
    }
}
