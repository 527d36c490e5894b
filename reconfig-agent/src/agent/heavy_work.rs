//! Runs the node's [`WorkQueue`], gets replicas their places in it, and records the progress of their work.

use super::Agent;
use super::replica::LocalReplica;
use super::work_needs::{NeedOf, WorkNeed};
use futures::future::BoxFuture;
use metrics::gauge;
use quorate_model::settings::{MOVES_AT_ONCE, REBUILDS_PER_NODE};
use quorate_model::{Database, PartitionMap, Phase, ReplicaId, ReplicaReport, RunState, SettingOwner};
use quorate_tasks::{NextRun, Task, TaskFuture, WorkKind, WorkLimits, WorkQueue, WorkTicket, waiting};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Heavy work that waits in this node's queue, by `kind`.
const WORK_WAITING: &str = "quorate_work_waiting";
/// Heavy work that runs on this node, by `kind`.
const WORK_RUNNING: &str = "quorate_work_running";
/// How long the first in this node's queue has waited, by `kind`.
const WORK_WAIT: &str = "quorate_work_wait_seconds";

/// While work waits or runs, its wait or its progress is sampled this often.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The position of a start or a rewind is sampled at least this often.
const STEP_SAMPLE_INTERVAL: Duration = Duration::from_secs(30);
/// Work that still advances after this long is a success, whatever became of earlier attempts.
const ESTABLISHED_AFTER: Duration = Duration::from_secs(60);
/// Work that has not advanced for this long is reported, although it goes on.
const STALLED_AFTER: Duration = Duration::from_secs(600);
/// An election that takes longer waits for something other than a processor.
const LONGEST_ELECTION: Duration = Duration::from_secs(20);
const LONGEST_OVERLOADED_ELECTION: Duration = Duration::from_secs(60);

/// Gives up the place of a replica's first start, unless the replica still waits for an election.
///
/// If starts gave up their places at once, they would outrun the elections after a power cut, and the waiting instances
/// would overload the machine.
pub(super) fn release_start_place(
    replica: &LocalReplica,
    record: Option<&Database>,
    is_streaming: bool,
    is_overloaded: bool,
) {
    let can_elect = record
        .is_some_and(|record| !record.is_following() && !matches!(record.phase, Phase::QuorumLost { .. }));
    let mut state = replica.state();
    let awaits_election =
        can_elect && state.run == RunState::Running && state.leading.is_none() && !is_streaming;
    let limit = if is_overloaded { LONGEST_OVERLOADED_ELECTION } else { LONGEST_ELECTION };
    state.start_place.take_if(|(_, started_at)| !awaits_election || started_at.elapsed() >= limit);
}

pub(super) fn work_limits(map: &PartitionMap, processors: usize, is_overloaded: bool) -> WorkLimits {
    let rebuilds = map.integer_setting(SettingOwner::Cluster, &REBUILDS_PER_NODE) as usize;
    let moves = map.integer_setting(SettingOwner::Cluster, &MOVES_AT_ONCE) as usize;
    WorkLimits { processors, copies: rebuilds + moves, is_overloaded }
}

/// Marks a replica as queued. The end of the wait counts as progress.
struct QueuedMark<'a>(&'a LocalReplica);

impl Drop for QueuedMark<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.is_queued = false;
        state.progress_at = Some(Instant::now());
    }
}

/// A place that is free at once is no progress, or attempts that keep failing would never reach a time limit.
async fn shown_as_queued<T>(replica: &LocalReplica, entry: impl Future<Output = T>) -> T {
    let mut entry = pin!(entry);
    if let std::task::Poll::Ready(entered) = futures::poll!(&mut entry) {
        return entered;
    }
    replica.state().is_queued = true;
    let _mark = QueuedMark(replica);
    entry.await
}

/// Lists a start or a rewind as a task of its own, which is stuck while it does not advance. The reconciler must wait
/// meanwhile, because a stuck one would turn all clients away from this node.
pub(super) async fn listed_step<T: Send>(
    name: &'static str,
    replica: &LocalReplica,
    work: BoxFuture<'_, T>,
) -> T {
    let watched = async {
        tokio::select! {
            biased;
            output = work => output,
            never = report_progress(replica) => never,
        }
    };
    let task = Task::new(name).subject(replica.id).woken_by("reconciler").stuck_after(STALLED_AFTER);
    task.step(Box::pin(watched)).await
}

async fn report_progress(replica: &LocalReplica) -> ! {
    let Some(instance) = replica.instance.real() else { std::future::pending().await };
    let copied = instance.seed_progress();
    let sample = || {
        let done_bytes = copied.borrow().done_bytes;
        (done_bytes, replica.state().replay.replayed())
    };
    loop {
        let before = sample();
        let has_worked = timeout(STEP_SAMPLE_INTERVAL, instance.until_working()).await.is_ok();
        if has_worked || sample() != before {
            quorate_tasks::progress();
            // Starts that keep failing must still reach their time limits.
            if replica.failed_starts.load(Ordering::Relaxed) == 0 {
                replica.state().progress_at = Some(Instant::now());
            }
        }
    }
}

impl Agent {
    /// The node's one queue for heavy work.
    pub fn work_queue(&self) -> &WorkQueue {
        &self.0.work_queue
    }

    pub(super) fn queue_task(&self) -> TaskFuture {
        Task::new("agent.work_queue")
            .on_change("work queue", self.work_queue().changes())
            .until(&self.0.stop)
            .repeat(self.clone(), |agent| Box::pin(async move { Ok(agent.advance_queue()) }))
    }

    fn advance_queue(&self) -> NextRun {
        let limits = work_limits(&self.map(), self.0.host.processors(), self.verdicts().is_overloaded);
        let due = self.work_queue().advance(limits);
        let loads = WorkKind::ALL.map(|kind| self.work_queue().load(kind));
        for load in loads {
            gauge!(WORK_WAITING, "kind" => load.kind.name()).set(load.waiting as f64);
            gauge!(WORK_RUNNING, "kind" => load.kind.name()).set(load.running as f64);
            gauge!(WORK_WAIT, "kind" => load.kind.name()).set(load.longest_wait.as_secs_f64());
        }
        if loads.iter().all(|load| load.waiting == 0) {
            return NextRun::OnTrigger;
        }
        NextRun::Within(due.map_or(SAMPLE_INTERVAL, |due| due.min(SAMPLE_INTERVAL)))
    }

    /// For a [seeder](crate::instance::RegionSeeder), once the other region has an archive to copy.
    pub async fn place_for_seed(&self, replica: ReplicaId) -> WorkTicket {
        let entry = self.work_queue().enter(WorkKind::Seed);
        match self.replica(replica) {
            Some(replica) => shown_as_queued(&replica, entry).await,
            None => entry.await,
        }
    }

    /// Waits for a place, and returns it with the database's record of that moment. The kind follows the map, so a
    /// rebuild stops waiting when commits come to depend on it. `None` if the work is no longer wanted, or refused.
    pub(super) async fn wait_for_place(
        &self,
        replica: &LocalReplica,
        need_of: NeedOf,
    ) -> Option<(WorkTicket, Database)> {
        let need_in = |map: &PartitionMap| match map.databases.get(&replica.database) {
            Some(database) if database.is_dropping() || database.is_asleep() => WorkNeed::Nothing,
            Some(database) if database.copies().any(|id| id == replica.id) => {
                need_of(map, database, replica.id)
            }
            _ => WorkNeed::Nothing,
        };
        let mut maps = self.0.watch.clone();
        loop {
            let need = need_in(&self.map());
            let has_changed =
                async { maps.wait_for(|map: &Arc<PartitionMap>| need_in(map) != need).await.is_ok() };
            let ticket = tokio::select! {
                biased;
                () = self.0.stop.cancelled() => return None,
                ticket = self.enter_queue(replica, need) => ticket?,
                true = has_changed => continue,
            };
            let map = self.map();
            if need_in(&map) == need {
                return Some((ticket, map.databases.get(&replica.database)?.clone()));
            }
        }
    }

    async fn enter_queue(&self, replica: &LocalReplica, need: WorkNeed) -> Option<WorkTicket> {
        match need {
            WorkNeed::Nothing => None,
            WorkNeed::Primary => waiting("the creation of the primary", std::future::pending()).await,
            // A creation that has not begun is the only work that can be refused without harm.
            WorkNeed::Place(kind @ WorkKind::Creation) => {
                let entered = shown_as_queued(replica, self.work_queue().try_enter(kind)).await;
                entered.inspect_err(|full| replica.set_run(RunState::Failed(full.to_string()))).ok()
            }
            // After a power cut, a database opens only when several nodes have started it.
            WorkNeed::Place(kind @ (WorkKind::QuorumStart | WorkKind::Start)) => {
                Some(shown_as_queued(replica, self.work_queue().enter_ranked(kind, replica.database.0)).await)
            }
            WorkNeed::Place(kind) => Some(shown_as_queued(replica, self.work_queue().enter(kind)).await),
        }
    }

    /// Runs the work that gives a replica its data, and records whenever that advances.
    ///
    /// A stall is reported as a failure. Its cause is often another node or a store, and a reconciler that counted as
    /// stuck would turn all clients away from this node.
    pub(super) async fn recording_progress<T>(
        &self,
        replica: &LocalReplica,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = pin!(work);
        let mut copied = replica.instance.real().map(|instance| instance.seed_progress());
        // A restore publishes its progress as the step of its operation.
        let sample = || {
            let map = self.map();
            let operation = map.databases.get(&replica.database).and_then(|database| database.operation);
            let step =
                operation.and_then(|id| map.operations.get(&id)).map(|operation| operation.step.clone());
            (step, replica.state().replay.replayed())
        };
        // A seed may wait for the other region for any time, which the region's status reports.
        let is_seed = self.map().databases.get(&replica.database).is_some_and(|record| record.is_following());
        let began = Instant::now();
        let mut advanced_at = began;
        let mut last = sample();
        loop {
            if let Ok(done) = timeout(SAMPLE_INTERVAL, &mut work).await {
                return done;
            }
            let now = sample();
            let has_copied = copied.as_mut().is_some_and(|copied| copied.borrow_and_update().has_changed());
            if has_copied || now != last {
                advanced_at = Instant::now();
                replica.state().progress_at = Some(advanced_at);
                if began.elapsed() >= ESTABLISHED_AFTER {
                    quorate_tasks::report_success();
                }
            } else if !is_seed && advanced_at.elapsed() >= STALLED_AFTER {
                let minutes = advanced_at.elapsed().as_secs() / 60;
                quorate_tasks::report_failure(format!("the copy has not advanced for {minutes} minutes"));
            }
            quorate_tasks::progress();
            last = now;
        }
    }

    pub(super) fn report_work(&self, replica: &LocalReplica, report: &mut ReplicaReport) {
        let map = self.map();
        let mut state = replica.state();
        let is_settled = |database: &Database| database.is_at_rest() && database.operation.is_none();
        // No time limit runs any more, so the reports of healthy replicas stay small.
        state.progress_at.take_if(|_| {
            report.run == RunState::Running && map.databases.get(&replica.database).is_none_or(is_settled)
        });
        let since_progress_ms = state.progress_at.map(|at| at.elapsed().as_millis() as u64);
        report.details.is_queued |= state.is_queued;
        report.details.since_progress_ms = if state.is_queued { Some(0) } else { since_progress_ms };
    }
}
