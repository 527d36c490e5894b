//! The coordinator's event loop. It receives events, and runs the decisions for the databases on its agenda.

mod dispatch;
mod elections;
mod event_log;
mod observations;
mod orders;
mod proposals;
mod rebuilds;

use super::agenda::Agenda;
use super::election_pacing::ElectionPacing;
use super::inbox::CoordinatorEvent;
use super::move_pacing::MovePacing;
use super::nodes::NodeMonitor;
use super::refusals::Refusals;
use super::report_book::ReportBook;
use super::step_timer::StepTimer;
use super::wake_pacing::WakePacing;
use crate::decide::{
    self, ClusterView, Decision, OperationClaim, TermProgress, Timers, TroubleCache, Urgency,
};
use crate::map::{Leader, MapAccess};
use parking_lot::Mutex;
use quorate_clock::unix_ms;
use quorate_model::sleep::SLEEP_DUE;
use quorate_model::{DatabaseId, NodeId, NodeVerdicts, OperationId, OperationStep, PartitionMap, Phase};
use quorate_tasks::begin_run;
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

    fn view<'a>(&'a self, map: &'a PartitionMap, now_ms: u64, troubles: TroubleCache) -> ClusterView<'a> {
        ClusterView {
            me: self.me,
            now_ms,
            unix_ms: unix_ms(),
            leading_since_ms: self.leading_since_ms.unwrap_or(now_ms),
            map,
            down: &self.nodes.down,
            verdicts: &self.nodes.verdicts,
            disks: &self.nodes.disks,
            reports: &self.reports.latest,
            timers: &self.timers,
            claims: &self.claims,
            troubles,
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
            // The view borrows the whole actor, so the progress is taken out while it changes.
            let known = self.progress.remove(&id).filter(|progress| progress.term == term);
            let mut progress = known.unwrap_or_else(|| TermProgress::new(term));
            progress.enter(database.phase.name(), now_ms);
            let view = self.view(&map, now_ms, troubles.clone());
            progress.rests_until_ms = self.moves.rests_until_ms(id);
            decide::note_excuse(&view, database, &mut progress);
            let acts = decide::next(&view, database, &progress);
            let urgency = decide::urgency(&view, database);
            let unix_ms = view.unix_ms;
            self.progress.insert(id, progress);
            self.agenda.rate(id, urgency);
            let is_done =
                || map.database_value(id, &SLEEP_DUE).is_some_and(|due_ms| due_ms + IN_USE_MS < unix_ms);
            if database.is_asleep()
                || urgency == Urgency::Settled && is_done() && map.pending_work(database, unix_ms).is_none()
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
            self.schedule_elections(&map, &mut elections, now_ms);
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
