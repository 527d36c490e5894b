//! The coordinator's event loop. It collects reports, runs the decisions and dispatches them.

mod event_log;
mod orders;
mod proposals;
mod rebuilds;

use super::agenda::Agenda;
use super::election_pacing::ElectionPacing;
use super::failpoint;
use super::inbox::{CoordinatorEvent, FailpointSite, PendingProposal};
use super::move_pacing::MovePacing;
use super::nodes::NodeMonitor;
use super::refusals::Refusals;
use super::report_book::ReportBook;
use super::step_timer::StepTimer;
use super::wake_pacing::WakePacing;
use crate::decide::{self, ClusterView, Decision, OperationClaim, TermProgress, Timers, Trigger, Urgency};
use crate::map::{Leader, MapAccess, ProposeError};
use parking_lot::Mutex;
use proposals::failpoint_name;
use quorate_clock::unix_ms;
use quorate_model::settings::REBUILDS_PER_NODE;
use quorate_model::sleep::{SLEEP_DUE, WakeCause};
use quorate_model::{
    Command, CommandResult, Database, DatabaseChange, DatabaseId, NodeFault, NodeId, NodeVerdicts,
    OperationId, OperationStep, PartitionMap, Phase, ReplicaReport,
};
use quorate_tasks::{begin_run, spawn_once};
use quorate_transport::PeerNetwork;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, watch};

/// The interval for decisions that depend only on time.
const TICK: Duration = Duration::from_millis(20);
/// The interval at which down nodes are pinged.
const RECHECK: Duration = Duration::from_millis(500);
/// A database that is whole and still awake this long after it was due to sleep has clients.
const IN_USE_MS: u64 = 15_000;

pub(super) struct Actor {
    me: NodeId,
    timers: Timers,
    map: Arc<dyn MapAccess>,
    watch: watch::Receiver<Arc<PartitionMap>>,
    leader: watch::Receiver<Leader>,
    peers: Arc<dyn PeerNetwork>,
    inbox: mpsc::Sender<CoordinatorEvent>,
    shared_down: Arc<Mutex<BTreeSet<NodeId>>>,
    started: Instant,
    leading_since_ms: Option<u64>,
    /// The map's term in which this node last led.
    led_in: Option<u64>,
    elections: ElectionPacing,
    moves: MovePacing,
    wakes: WakePacing,
    nodes: NodeMonitor,
    reports: ReportBook,
    agenda: Agenda,
    /// The map and the down nodes whose changes are on the agenda.
    seen: Arc<PartitionMap>,
    seen_down: BTreeSet<NodeId>,
    next_tick: Instant,
    progress: BTreeMap<DatabaseId, TermProgress>,
    laps: BTreeMap<DatabaseId, StepTimer>,
    /// Databases with a proposal that is in flight or not yet applied on this node.
    proposing: BTreeMap<DatabaseId, Proposing>,
    refusals: Refusals,
    /// Operations claimed since this node became leader.
    claims: BTreeMap<OperationId, OperationClaim>,
    claiming: BTreeSet<OperationId>,
    /// The steps that were proposed a moment ago, and when.
    advancing: BTreeMap<OperationId, (OperationStep, u64)>,
    /// A proposal that ends at a failpoint. The map shows its step first, and the next step must not overtake the crash.
    before_failpoint: Option<tokio::task::JoinHandle<()>>,
    rebuilds: rebuilds::RebuildQueue,
}

struct Proposing {
    version: u64,
    ended: bool,
}

impl Actor {
    pub fn new(
        me: NodeId,
        timers: Timers,
        map: Arc<dyn MapAccess>,
        leader: watch::Receiver<Leader>,
        peers: Arc<dyn PeerNetwork>,
        inbox: mpsc::Sender<CoordinatorEvent>,
        shared_down: Arc<Mutex<BTreeSet<NodeId>>>,
    ) -> Actor {
        let watch = map.watch();
        Actor {
            me,
            nodes: NodeMonitor::new(&timers),
            timers,
            map,
            watch,
            leader,
            peers,
            inbox,
            shared_down,
            started: Instant::now(),
            leading_since_ms: None,
            led_in: None,
            elections: ElectionPacing::default(),
            moves: MovePacing::default(),
            wakes: WakePacing::default(),
            reports: ReportBook::default(),
            agenda: Agenda::default(),
            seen: Arc::default(),
            seen_down: BTreeSet::new(),
            next_tick: Instant::now(),
            progress: BTreeMap::new(),
            laps: BTreeMap::new(),
            proposing: BTreeMap::new(),
            refusals: Refusals::default(),
            claims: BTreeMap::new(),
            claiming: BTreeSet::new(),
            advancing: BTreeMap::new(),
            before_failpoint: None,
            rebuilds: rebuilds::RebuildQueue::default(),
        }
    }

    pub fn report_changes(&self) -> watch::Receiver<()> {
        self.reports.changes.subscribe()
    }

    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64 + 1
    }

    fn now_us(&self) -> u64 {
        self.started.elapsed().as_micros() as u64 + 1
    }

    pub async fn run(
        mut self,
        mut events: mpsc::Receiver<CoordinatorEvent>,
        verdicts: watch::Receiver<Arc<NodeVerdicts>>,
    ) {
        let mut recheck = Instant::now();
        let mut leader = self.leader.clone();
        let mut watch = self.watch.clone();
        loop {
            // Only the leader makes decisions.
            let until_tick = self.next_tick.saturating_duration_since(Instant::now());
            let rest = if self.leading_since_ms.is_some() { until_tick } else { RECHECK };
            let event = tokio::select! {
                event = events.recv() => if event.is_none() { return } else { event },
                changed = watch.changed() => if changed.is_err() { return } else { None },
                changed = leader.changed() => if changed.is_err() { return } else { None },
                () = tokio::time::sleep(rest) => None,
            };
            let _run = begin_run();
            let latest = verdicts.borrow().clone();
            self.follow_verdicts(latest);
            if let Some(event) = event {
                self.handle(event);
                // Only the events that wait now: a steady stream of reports must not put the decisions off.
                for _ in 0..events.len() {
                    let Ok(event) = events.try_recv() else { break };
                    self.handle(event);
                }
            }
            if recheck.elapsed() >= RECHECK {
                recheck = Instant::now();
                self.recheck();
                if self.leading_since_ms.is_some() {
                    let map = self.watch.borrow().clone();
                    self.nodes.check_unreported(&map, RECHECK, &self.peers, &self.inbox);
                    self.nodes.ask_disks(&self.peers, &self.inbox);
                }
            }
            self.follow_leadership();
            if self.leading_since_ms.is_some() {
                self.decide();
            }
        }
    }

    fn handle(&mut self, event: CoordinatorEvent) {
        let now = self.now_ms();
        match event {
            CoordinatorEvent::Reports { from, reports, are_all } => {
                self.on_reports(from, reports, are_all, now)
            }
            CoordinatorEvent::Suspect { node, reporter, silent_ms } => {
                self.nodes.check(node, reporter, silent_ms, &self.peers, &self.inbox);
            }
            CoordinatorEvent::Alive { node } => self.nodes.recall(node, self.me, &self.peers, &self.inbox),
            CoordinatorEvent::Checked { node, reporter, silent_ms, answered } => {
                self.nodes.checked(node, reporter, silent_ms, answered, now);
                self.publish_down();
            }
            CoordinatorEvent::Disks(disks) => self.nodes.disks = disks,
            CoordinatorEvent::OrderFinished { database, sent, outcome } => {
                self.agenda.note([database]);
                self.on_order_finished(database, sent, outcome, now);
            }
            CoordinatorEvent::Proposed { database, version, proposal, point, outcome } => {
                self.agenda.note([database]);
                self.proposed(database, version, proposal, point, outcome);
            }
            CoordinatorEvent::Claimed { operation, point, outcome } => {
                self.claimed(operation, point, outcome)
            }
            CoordinatorEvent::ForcedSuspicion { node, reporter } => self.on_forced_suspicion(node, reporter),
        }
    }

    fn publish_down(&self) {
        let down = self.nodes.down.keys().copied().collect();
        *self.shared_down.lock() = down;
    }

    fn recheck(&mut self) {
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

    fn on_reports(&mut self, from: NodeId, reports: Vec<ReplicaReport>, are_all: bool, now: u64) {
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
    fn follow_map(&mut self) -> Arc<PartitionMap> {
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
    fn follow_nodes(&mut self, map: &PartitionMap) {
        let down: BTreeSet<NodeId> = self.nodes.down.keys().copied().collect();
        for node in down.symmetric_difference(&self.seen_down) {
            self.agenda.note(map.databases.on_node(*node).map(|database| database.id));
        }
        self.seen_down = down;
    }

    /// Puts the databases of the nodes whose verdicts have changed on the agenda.
    fn follow_verdicts(&mut self, verdicts: Arc<NodeVerdicts>) {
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
        // A replica would otherwise be replaced at the end of a long fault, just before it catches up.
        for (node, fault) in before.faults.iter().filter(|(node, _)| !faulty.contains(*node)) {
            self.reports.restart_timers(&map, *node, now_ms);
            if let NodeFault::Cut { peer } = fault {
                self.reports.restart_timers(&map, *peer, now_ms);
                self.nodes.restart_timer(*node, now_ms);
                self.nodes.restart_timer(*peer, now_ms);
            }
        }
        self.reports.faulty_nodes = faulty;
    }

    /// A new leader starts from the map alone.
    fn follow_leadership(&mut self) {
        let Leader { is_me: leads, term, .. } = *self.leader.borrow();
        match (leads, self.leading_since_ms) {
            (true, None) => {
                tracing::info!(node = %self.me, "coordinating");
                let map = self.follow_map();
                self.leading_since_ms = Some(self.now_ms());
                // A leader that only missed its quorum for a moment goes on with its elections.
                if self.led_in.replace(term) != Some(term) {
                    self.progress.clear();
                    self.proposing.clear();
                    self.refusals.clear();
                    self.laps.clear();
                    self.claims.clear();
                    self.claiming.clear();
                    self.advancing.clear();
                    self.rebuilds = rebuilds::RebuildQueue::default();
                }
                self.seen_down.clear();
                let unfinished = map
                    .databases
                    .values()
                    .filter(|d| !matches!(d.phase, Phase::Stable | Phase::Asleep) || d.operation.is_some());
                self.agenda.note(unfinished.map(|d| d.id));
                self.nodes.lead(self.me, &self.peers, &self.inbox);
            }
            (false, Some(_)) => {
                tracing::info!(node = %self.me, "no longer coordinating");
                self.leading_since_ms = None;
            }
            (false, None) => self.nodes.follow(self.watch.borrow().nodes.len()),
            (true, Some(_)) => {}
        }
    }

    fn decide(&mut self) {
        let map = self.follow_map();
        self.follow_nodes(&map);
        let now_ms = self.now_ms();
        let is_tick = Instant::now() >= self.next_tick;
        let mut elections = Vec::new();
        let troubles = self.rebuilds.troubles(now_ms);
        for id in self.agenda.take(&map.databases, is_tick) {
            self.rebuilds.wanting.remove(&id);
            if let Some(p) = self.proposing.get(&id) {
                // The proposal's end and the new record are both news.
                if !p.ended || !is_past(&map, id, p.version) {
                    continue;
                }
                self.proposing.remove(&id);
            }
            let Some(database) = map.databases.get(&id) else {
                self.forget(id);
                continue;
            };
            let term = database.epoch.term();
            let progress = self.progress.entry(database.id).or_insert_with(|| TermProgress::new(term));
            if progress.term != term {
                *progress = TermProgress::new(term);
            }
            progress.enter(database.phase.name(), now_ms);
            let view = ClusterView {
                me: self.me,
                now_ms,
                unix_ms: unix_ms(),
                leading_since_ms: self.leading_since_ms.unwrap_or(now_ms),
                map: &map,
                down: &self.nodes.down,
                verdicts: &self.nodes.verdicts,
                disks: &self.nodes.disks,
                reports: &self.reports.latest,
                timers: &self.timers,
                claims: &self.claims,
                troubles: troubles.clone(),
            };
            progress.rests_until_ms = self.moves.rests_until_ms(id);
            decide::note_excuse(&view, database, progress);
            let acts = decide::next(&view, database, progress);
            let urgency = decide::urgency(&view, database);
            self.agenda.rate(id, urgency);
            let is_done =
                || map.database_value(id, &SLEEP_DUE).is_some_and(|due_ms| due_ms + IN_USE_MS < view.unix_ms);
            if database.is_asleep()
                || urgency == Urgency::Settled
                    && is_done()
                    && map.pending_work(database, view.unix_ms).is_none()
            {
                self.wakes.end(id);
            }
            for act in acts {
                match act {
                    Decision::Elect(trigger) => elections.push((database.id, database.version, trigger)),
                    act if decide::rebuilds::wants_copy(&act) => {
                        _ = self.rebuilds.wanting.insert(id, database.version)
                    }
                    act => self.dispatch(&map, database, act),
                }
            }
        }
        if !elections.is_empty() {
            self.elections.expire(now_ms);
            // A switchover has closed its gate already, and a wake has started its instances.
            elections.retain(|(id, _, trigger)| {
                trigger.switchover || trigger.is_wake() || self.elections.admit(*id, map.nodes.len(), now_ms)
            });
        }
        self.elect(&map, elections);
        self.rebuild(&map, troubles);
        if is_tick {
            self.next_tick = Instant::now() + TICK;
        }
    }

    fn forget(&mut self, dropped: DatabaseId) {
        self.agenda.rate(dropped, Urgency::Settled);
        self.progress.remove(&dropped);
        self.laps.remove(&dropped);
        self.wakes.end(dropped);
    }

    /// Proposes all elections of one pass in a single log entry.
    fn elect(&mut self, map: &PartitionMap, elections: Vec<(DatabaseId, u64, Trigger)>) {
        if elections.is_empty() {
            return;
        }
        let mut commands = Vec::new();
        for (database, version, trigger) in &elections {
            self.proposing.insert(*database, Proposing { version: *version, ended: false });
            // The election that ends a switchover continues the switchover's timer.
            if !(trigger.switchover && self.laps.contains_key(database)) {
                self.laps.insert(*database, StepTimer::begin(trigger.detect_ms, self.now_us()));
            }
            let name = map.databases.get(database).map(|d| map.full_name(d));
            if !trigger.is_wake() {
                tracing::warn!(database = name, reason = trigger.reason, "electing a primary");
            }
            commands.push(Command::Reconfigure {
                database: *database,
                version: *version,
                change: DatabaseChange::Elect { coordinator: self.me },
            });
        }
        let point = FailpointSite { scope: "electing", step: "record_elect" };
        failpoint::hit(point.scope, "before", point.step);
        let (map, inbox) = (self.map.clone(), self.inbox.clone());
        spawn_once("coordinator.propose", async move {
            let outcome = map.propose(Command::Batch(commands)).await;
            for (i, (database, version, trigger)) in elections.into_iter().enumerate() {
                let outcome = match &outcome {
                    Ok(CommandResult::Batch(results)) => match results.get(i) {
                        Some(Ok(applied)) => Ok(applied.clone()),
                        Some(Err(refusal)) => Err(ProposeError::Refused(refusal.clone())),
                        None => Err(ProposeError::Unavailable("no answer".to_owned())),
                    },
                    Ok(other) => Ok(other.clone()),
                    Err(e) => Err(e.clone()),
                };
                let proposal = PendingProposal::Elect(trigger);
                let _ = inbox
                    .send(CoordinatorEvent::Proposed { database, version, proposal, point, outcome })
                    .await;
            }
        });
    }

    /// Fences the primaries of a node that an operator suspects. Healthy ones are re-elected.
    fn on_forced_suspicion(&mut self, node: NodeId, reporter: NodeId) {
        let Some(leading_since_ms) = self.leading_since_ms else { return };
        let map = self.watch.borrow().clone();
        let view = ClusterView {
            me: self.me,
            now_ms: self.now_ms(),
            unix_ms: unix_ms(),
            leading_since_ms,
            map: &map,
            down: &self.nodes.down,
            verdicts: &self.nodes.verdicts,
            disks: &self.nodes.disks,
            reports: &self.reports.latest,
            timers: &self.timers,
            claims: &self.claims,
            troubles: decide::TroubleCache::default(),
        };
        let (busy, free): (Vec<_>, Vec<_>) = map
            .databases
            .on_node(node)
            .filter_map(|d| {
                let trigger = decide::failover::suspected(&view, d, node, reporter)?;
                Some((d.id, d.version, trigger))
            })
            .partition(|(id, ..)| self.proposing.contains_key(id));
        if free.is_empty() && !busy.is_empty() {
            // Retries after the proposal in flight.
            let inbox = self.inbox.clone();
            spawn_once("coordinator.force_suspicion", async move {
                tokio::time::sleep(TICK).await;
                let _ = inbox.send(CoordinatorEvent::ForcedSuspicion { node, reporter }).await;
            });
        }
        self.elect(&map, free);
    }

    fn dispatch(&mut self, map: &PartitionMap, database: &Database, act: Decision) {
        if self.before_failpoint.as_ref().is_some_and(|proposal| !proposal.is_finished()) {
            return;
        }
        let word = |id: OperationId| map.operations.get(&id).map_or("operation", |o| o.kind.failpoint_name());
        let now_ms = unix_ms();
        if let Decision::Claim { operation, attempt } = act {
            self.claim(operation, attempt, FailpointSite { scope: word(operation), step: "claim" });
            return;
        }
        if self.proposing.contains_key(&database.id) {
            return;
        }
        if let Decision::Propose { change, .. } | Decision::Advance { change: Some(change), .. } = &act
            && self.refusals.is_paused(database, change, self.now_ms())
        {
            return;
        }
        if let Decision::Propose { change: DatabaseChange::Wake { cause, .. }, .. } = &act {
            let per_node =
                map.integer_setting(quorate_model::SettingOwner::Cluster, &REBUILDS_PER_NODE) as usize;
            let has_turn = *cause == WakeCause::Order
                || self.wakes.admit(database.id, per_node * map.nodes.len(), self.now_ms());
            if !has_turn {
                return;
            }
            if map.node_without_room(database).is_some() {
                // Neither routine nor an archive that fails takes memory from the databases that are awake.
                let now_ms = quorate_clock::unix_ms();
                let is_urgent = map
                    .pending_work(database, now_ms)
                    .map_or(*cause == WakeCause::Repair, |(cause, _)| cause == WakeCause::Order);
                if let Some(refusal) = map.wake(database, *cause, now_ms).filter(|_| is_urgent) {
                    let map = self.map.clone();
                    spawn_once("coordinator.propose", async move { map.propose(refusal).await });
                }
                return;
            }
        }
        match act {
            Decision::Order(order) => self.order(database, order),
            Decision::Elect(_) | Decision::Claim { .. } => {}
            Decision::Propose { change, note } => {
                if matches!(change, DatabaseChange::Promote { .. }) {
                    self.lap(database.id, "fence");
                }
                if let (DatabaseChange::Stabilize { .. }, Phase::Promoting { .. }) =
                    (&change, &database.phase)
                {
                    let is_same =
                        self.progress.get(&database.id).is_some_and(decide::failover::is_reelection);
                    self.elections.end(database.id, !is_same);
                }
                tracing::debug!(database = %database.id, ?change, "proposing");
                let point = FailpointSite { scope: database.phase.name(), step: failpoint_name(&change) };
                let command = Command::Reconfigure {
                    database: database.id,
                    version: database.version,
                    change: change.clone(),
                };
                let event = self.event(map, database, note);
                self.propose(database, command, PendingProposal::Change(change, event), point);
            }
            Decision::Advance { operation, attempt, step, change, note } => {
                if change.is_none() && !self.note_advance(operation, &step) {
                    return;
                }
                let point = FailpointSite { scope: word(operation), step: step.failpoint_name() };
                tracing::info!(database = %database.id, %operation, attempt, %step, "operation");
                let with = change.clone().map(|change| (database.version, change));
                let command = Command::Advance { operation, attempt, step, change: with, now_ms };
                match change {
                    Some(change) => {
                        let event = self.event(map, database, note);
                        self.propose(database, command, PendingProposal::Change(change, event), point);
                    }
                    None => self.spawn_progress(command, point),
                }
            }
            Decision::Abort { operation, attempt, because } => {
                tracing::warn!(database = %database.id, %operation, because, "giving an operation up");
                let (attempt, because) = (Some(attempt), Some(because));
                let command = Command::CancelOperation { operation, attempt, because, now_ms };
                let point = FailpointSite { scope: word(operation), step: "give_up" };
                self.propose(database, command, PendingProposal::Operation(None), point);
            }
            Decision::EndOperation { operation, attempt, state, note } => {
                tracing::info!(database = %database.id, %operation, ?state, "operation ends");
                let command = Command::EndOperation { operation, attempt, state, now_ms };
                let point = FailpointSite { scope: word(operation), step: "end" };
                let event = self.event(map, database, note);
                self.propose(database, command, PendingProposal::Operation(event), point);
            }
        }
    }

    fn lap(&mut self, id: DatabaseId, name: &str) {
        let now = self.now_us();
        if let Some(laps) = self.laps.get_mut(&id) {
            laps.lap(name, now);
        }
    }
}

/// Whether the database has a version after `version`, or no longer exists.
fn is_past(map: &PartitionMap, database: DatabaseId, version: u64) -> bool {
    map.databases.get(&database).is_none_or(|d| d.version > version)
}
