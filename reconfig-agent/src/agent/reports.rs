//! Samples this node's replicas and pushes their reports to the coordinator.

use super::Agent;
use super::replica::{LocalReplica, SleepReadiness};
use crate::decide::replay_lag::{ReplayLag, ReplayMeter};
use crate::instance::{Instance, PostmasterState};
use crate::map::Leader;
use crate::pacing::{news_among, push_interval};
use crate::protocol::{AgentRequest, PushChangedReports, PushReports};
use quorate_model::{
    DatabaseId, GateReport, InstanceRole, Lsn, NodeId, Position, ReplicaDetails, ReplicaId, ReplicaReport,
    RunState, Timeline,
};
use quorate_tasks::{NextRun, Task, TaskFuture, TaskResult};
use quorate_transport::{Request, TypedCalls};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

const SAMPLE: Duration = Duration::from_millis(250);
/// A replica of which the tunnels tell everything is asked in one of so many rounds.
const QUIET_ROUNDS: u64 = 4;
/// And one whose WAL stands still, in one of so many.
const STILL_ROUNDS: u64 = 32;
const SAMPLE_DEADLINE: Duration = Duration::from_millis(500);
/// Shorter than an admin statement's wait for a node.
const ANSWER_DEADLINE: Duration = Duration::from_millis(250);
/// A client that was seen this recently will probably wait for a failover.
const RECENT_CLIENT: Duration = Duration::from_secs(5);
const PUSH_DEADLINE: Duration = Duration::from_millis(500);

impl Agent {
    /// Samples each instance's progress in the background, so that a report never waits for PostgreSQL.
    pub(super) fn sampling_task(&self) -> TaskFuture {
        Task::new("agent.sample_replicas").every(SAMPLE).until(&self.0.stop).repeat(
            (self.clone(), 0u64),
            |(agent, round)| {
                *round += 1;
                Box::pin(agent.sample(*round))
            },
        )
    }

    /// An instance that does not answer is no failure here: its probe reports that.
    async fn sample(&self, round: u64) -> TaskResult {
        let began = Instant::now();
        let replicas = self.replicas();
        self.note_uses(&replicas);
        self.measure_progress(&replicas);
        let due = replicas.iter().filter(|replica| !self.is_idle(replica)).filter(|replica| {
            let rounds = if self.is_wal_still(replica) {
                STILL_ROUNDS
            } else if self.is_quiet(replica) {
                QUIET_ROUNDS
            } else {
                1
            };
            replica.id.0 % rounds == round % rounds
        });
        futures::future::join_all(due.map(|replica| sample_one(replica, SAMPLE_DEADLINE))).await;
        Ok(NextRun::Within(SAMPLE.saturating_sub(began.elapsed())))
    }

    /// Whether it is a standby that streams in the term of its last sample, or a primary of which nothing newer
    /// was acknowledged.
    fn is_quiet(&self, replica: &LocalReplica) -> bool {
        let (role, position) = {
            let state = replica.state();
            (state.role, state.position().filter(|_| state.replay.lag().ms == 0))
        };
        position.is_some_and(|position| match role {
            InstanceRole::Primary => self.acknowledged(replica.database) == Some(position.lsn),
            _ => {
                let tunnel = replica.downstream.status();
                let is_remote = tunnel.route.is_some_and(|route| route.is_to_other_region());
                tunnel.streaming.is_some_and(|term| is_remote || term.same_term(position.epoch))
            }
        })
    }

    /// Whether it is quiet, has all its primary's WAL, and no client uses it.
    pub(super) fn is_wal_still(&self, replica: &LocalReplica) -> bool {
        let (role, sampled) = {
            let state = replica.state();
            (state.role, state.report.as_ref().map(|report| (report.flush_lsn, report.size_bytes)))
        };
        let Some((flushed, 1..)) = sampled.filter(|_| self.is_quiet(replica)) else { return false };
        match role {
            InstanceRole::Primary => self.gates().report(replica.database).1 == 0,
            _ => {
                let tunnel = replica.downstream.status();
                tunnel.acknowledged.max(tunnel.upstream_end) <= flushed
                    && replica.state().replay.replayed() == Some(flushed)
            }
        }
    }

    /// Like [`Agent::reports`], but first samples replicas that have no sample yet.
    pub(super) async fn answer_reports(&self) -> Vec<ReplicaReport> {
        let replicas = self.replicas();
        let unasked = replicas.iter().filter(|replica| replica.state().position().is_none());
        futures::future::join_all(unasked.map(|replica| sample_one(replica, ANSWER_DEADLINE))).await;
        self.reports()
    }

    /// The current state of every local replica, with its last sampled positions.
    pub fn reports(&self) -> Vec<ReplicaReport> {
        let mut reports: Vec<_> = self.replicas().iter().map(|replica| self.report(replica)).collect();
        // Neither a replica that could not even be opened nor one that sleeps has a reconciler.
        for (database, replica, error) in
            self.0.build_failures.lasting().into_iter().chain(self.faults_of_sleepers())
        {
            if self.replica(replica).is_none() {
                let absent = ReplicaReport::absent(database, replica, self.0.node);
                reports.push(ReplicaReport { run: RunState::Failed(error), ..absent });
            }
        }
        reports
    }

    /// The local replicas' PostgreSQL instances.
    pub fn instances(&self) -> Vec<Instance> {
        self.replicas().iter().filter_map(|replica| replica.instance.real().cloned()).collect()
    }

    pub fn instance(&self, replica: ReplicaId) -> Option<Instance> {
        self.replica(replica)?.instance.real().cloned()
    }

    /// How far a local primary's WAL has reached any standby. Newer than a report, and costs no query.
    pub fn acknowledged(&self, database: DatabaseId) -> Option<Lsn> {
        self.0.upstreams.flushes(database).into_values().max()
    }

    /// How far a local standby has acknowledged its primary's WAL.
    pub fn received(&self, replica: ReplicaId) -> Option<Lsn> {
        Some(self.replica(replica)?.downstream.status().acknowledged)
    }

    fn report(&self, replica: &Arc<LocalReplica>) -> ReplicaReport {
        let mut report = self_report(replica);
        report.node = self.0.node;
        let leads = replica.state().leading.is_some();
        if leads || replica.state().role == InstanceRole::Primary {
            (report.gate, report.sessions) = self.gates().report(replica.database);
        }
        if leads {
            let progress = replica.progress_reading();
            report.details.quorum_wait_ms = progress.quorum_wait_ms;
            report.details.commit_pause_ms = progress.commit_pause_ms;
            report.details.backend_wait_ms = progress.backend_wait_ms;
            report.details.is_stalled = progress.is_stalled;
            report.details.sleep_offer = self.standing_offer(replica);
            match &replica.state().sleep {
                SleepReadiness::KeptAwake(why) => report.details.kept_awake_by = Some(why.clone()),
                SleepReadiness::Queued => {
                    report.details.kept_awake_by = Some("its node's work queue".to_owned());
                    report.details.is_queued = true;
                }
                SleepReadiness::NotDue | SleepReadiness::Ready { .. } => {}
            }
        }
        let tunnel = replica.downstream.status();
        report.streaming = tunnel.streaming;
        if report.role == InstanceRole::Standby {
            report.flush_lsn = report.flush_lsn.max(tunnel.acknowledged);
            report.lag_bytes = tunnel.upstream_end.since(report.flush_lsn);
        }
        if let Some(instance) = replica.instance.real() {
            let is_copying =
                matches!(report.run, RunState::Building | RunState::Rewinding) && report.pid.is_none();
            report.details.copy =
                Some(*instance.seed_progress().borrow()).filter(|copy| is_copying && copy.total_bytes > 0);
            report.details.parameters = instance.parameter_report();
            // The last sample of an idle instance may only have begun a measurement.
            if instance.is_idle() {
                report.size_bytes = instance.size_bytes();
            }
            if leads {
                report.details.is_lock_table_full = instance.is_lock_table_full();
                report.details.catalog_lock_wait_ms = instance.catalog_locked_for().as_millis() as u64;
            }
            self.report_slots(replica, &mut report);
            let state = replica.state();
            report.details.is_stranded = state.is_stranded;
            report.details.has_clients = state.client_seen_at.is_some_and(|at| at.elapsed() < RECENT_CLIENT);
            if state.role == InstanceRole::Primary {
                (report.details.scrub, report.details.wraparound) = (state.scrub, state.wraparound.clone());
            }
        }
        self.report_work(replica, &mut report);
        self.report_repairs(replica, &mut report);
        if let Some(trouble) = self.impairment(replica) {
            match report.run {
                RunState::Running => report.run = RunState::Impaired(trouble),
                // Its starts keep failing until the fault, such as a full disk, is gone.
                RunState::Starting if report.pid.is_none() => report.run = RunState::Stopped(trouble),
                _ => {}
            }
        }
        report
    }

    /// Pushes reports to the coordinator. A lost report is superseded by the next.
    pub(super) fn pushing_task(&self) -> TaskFuture {
        let pusher = ReportPusher {
            agent: self.clone(),
            leader: self.0.leader.clone(),
            due: Instant::now(),
            told: None,
        };
        Task::new("agent.push_reports")
            .on_notify("replica state", self.0.changed.clone())
            .on_change("leadership", self.0.leader.clone())
            .woken_by("timer")
            .until(&self.0.stop)
            .repeat(pusher, |pusher| Box::pin(pusher.run()))
    }

    pub(super) async fn push_now(&self) {
        let leader = self.0.leader.borrow().node;
        // A node whose copy of the map has failed knows no leader, and sends to all nodes.
        let told = leader.map_or_else(|| self.0.peers.nodes(), |leader| vec![leader]);
        let reports = self.reports();
        let tell = |node| self.tell(node, PushReports(reports.clone()));
        futures::future::join_all(told.into_iter().map(tell)).await;
    }

    async fn tell(&self, node: NodeId, request: impl Request<Protocol = AgentRequest>) -> bool {
        let answer = self.0.peers.ask(node, request, PUSH_DEADLINE).await;
        answer.inspect_err(|error| tracing::debug!(%node, %error, "a report was not delivered")).is_ok()
    }
}

struct ReportPusher {
    agent: Agent,
    leader: watch::Receiver<Leader>,
    /// When all reports are sent again.
    due: Instant,
    /// What the leader has received, if it takes news.
    told: Option<(NodeId, Vec<ReplicaReport>)>,
}

impl ReportPusher {
    /// A leader that cannot be reached is no failure here, and must not delay the next report.
    async fn run(&mut self) -> TaskResult {
        if self.due <= Instant::now() {
            self.due = Instant::now() + push_interval(&self.agent.map());
            self.told = None;
        }
        let leader = {
            let leader = self.leader.borrow_and_update();
            if leader.has_changed() {
                self.told = None;
            }
            leader.node
        };
        match leader {
            Some(leader) => self.push_to(leader).await,
            None => self.agent.push_now().await,
        }
        Ok(NextRun::Within(self.due.saturating_duration_since(Instant::now())))
    }

    async fn push_to(&mut self, to: NodeId) {
        let reports = self.agent.reports();
        let known = self.told.take().filter(|(node, _)| *node == to);
        let delivered = match known.and_then(|(_, known)| news_among(&known, &reports)) {
            Some(news) => news.is_empty() || self.agent.tell(to, PushChangedReports(news)).await,
            None => self.agent.tell(to, PushReports(reports.clone())).await,
        };
        self.told = delivered.then_some((to, reports));
    }
}

/// Stores a running instance's progress for reports.
async fn sample_one(replica: &LocalReplica, deadline: Duration) {
    let process = replica.instance.process().borrow().clone();
    match process {
        PostmasterState::Running { .. } => {}
        PostmasterState::Starting { pid } => return sample_start(replica, pid).await,
        PostmasterState::Hung { .. } => return,
        _ => return replica.state().replay = Default::default(),
    }
    let Ok(Ok(progress)) = tokio::time::timeout(deadline, replica.instance.progress()).await else { return };
    let mut report = self_report(replica);
    report.position =
        Some(Position { epoch: progress.epoch, lsn: progress.flush_lsn, timeline: progress.timeline });
    report.timeline = progress.timeline;
    report.flush_lsn = progress.flush_lsn;
    report.size_bytes = progress.size_bytes;
    let (replayed, tunnel) =
        (progress.replay_lsn.filter(|_| progress.in_recovery), replica.downstream.status());
    let mut state = replica.state();
    match replayed {
        Some(replayed) => {
            let unreceived = tunnel.upstream_end.since(progress.flush_lsn.max(tunnel.acknowledged));
            let is_behind = progress.has_backlog || unreceived > 0 && tunnel.streaming.is_some();
            let end = if is_behind { progress.flush_lsn.max(tunnel.upstream_end) } else { replayed };
            state.replay.observe(quorate_clock::boot_now() / 1_000_000, replayed, end);
        }
        None => state.replay = Default::default(),
    }
    state.report = Some(report);
}

/// A new copy replays the WAL of its base backup before it answers, which can take hours.
async fn sample_start(replica: &LocalReplica, postmaster: u32) {
    let tunnel = replica.downstream.status();
    let Some(instance) = replica.instance.real().filter(|_| tunnel.streaming.is_some()) else { return };
    if let Some(replayed) = instance.replayed_while_starting(postmaster).await {
        replica.state().replay.observe(quorate_clock::boot_now() / 1_000_000, replayed, tunnel.upstream_end);
    }
}

fn replay_details(meter: &ReplayMeter) -> ReplicaDetails {
    let ReplayLag { bytes: replay_lag_bytes, ms: replay_lag_ms, rate: replay_rate } = meter.lag();
    ReplicaDetails {
        replay_lsn: meter.replayed(),
        replay_lag_bytes,
        replay_lag_ms,
        replay_rate,
        ..Default::default()
    }
}

fn self_report(replica: &LocalReplica) -> ReplicaReport {
    let state = replica.state();
    let (pid, run) = match (&*replica.instance.process().borrow(), &state.run) {
        // The reconciler may not have seen the exit yet.
        (PostmasterState::Exited { reason, .. }, RunState::Running) => {
            (None, RunState::Stopped(reason.clone()))
        }
        (PostmasterState::Hung { pid }, RunState::Running) => (Some(*pid), RunState::Hung),
        (
            PostmasterState::Running { pid }
            | PostmasterState::Hung { pid }
            | PostmasterState::Starting { pid },
            run,
        ) => (Some(*pid), run.clone()),
        (_, run) => (None, run.clone()),
    };
    let sampled = state.report.as_ref();
    ReplicaReport {
        replica: replica.id,
        database: replica.database,
        node: sampled.map_or(NodeId(0), |r| r.node),
        run,
        role: state.role,
        promise: state.promise(),
        position: state.position(),
        streaming: None,
        timeline: sampled.map_or(Timeline(0), |r| r.timeline),
        flush_lsn: sampled.map_or(Lsn(0), |r| r.flush_lsn),
        lag_bytes: 0,
        gate: GateReport::Closed,
        pid,
        data_directory: replica.instance.data_directory().display().to_string(),
        socket: replica.instance.sockets().display().to_string(),
        sessions: 0,
        size_bytes: sampled.map_or(0, |r| r.size_bytes),
        details: pid.map(|_| replay_details(&state.replay)).unwrap_or_default(),
    }
}
