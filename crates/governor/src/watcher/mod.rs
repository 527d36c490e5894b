//! Watches one replica: its log, its files and its backends, each as often as its nearest limit needs.

mod backends;
mod children;
mod cpu;
mod memory;
mod sessions;
mod size;

use super::board::{Board, WatchRound};
use super::records::{Tenant, Usage};
use backends::BackendWatch;
use parking_lot::Mutex;
use quorate_clock::boot_now;
use quorate_model::Lsn;
use quorate_reconfig_agent::agent::Agent;
use quorate_reconfig_agent::instance::Instance;
use quorate_tasks::{Backoff, NextRun, Task, TaskFuture};
use size::SizeWatch;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// When nothing is urgent.
const PACE: Duration = Duration::from_secs(1);
/// The log's budget is charged this often while it grows, and otherwise looked at more slowly.
const LOG_PACE: Duration = Duration::from_millis(20);
const QUIET_LOG_PACE: Duration = Duration::from_millis(200);
/// Limits must be enforced after a failure too, so the delays are short.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(200));

/// What the watches of a replica have in common.
pub struct Watched {
    board: Arc<Board>,
    agent: Agent,
    pub instance: Instance,
    usage: Mutex<Usage>,
    files: Mutex<super::files::FileSizes>,
    /// Wakes the watch of the backends, for their shared memory.
    has_grown: Arc<Notify>,
}

impl Watched {
    pub fn new(board: Arc<Board>, agent: Agent, instance: Instance) -> Arc<Watched> {
        Arc::new(Watched {
            board,
            agent,
            instance,
            usage: Mutex::default(),
            files: Mutex::default(),
            has_grown: Arc::default(),
        })
    }

    fn round(&self) -> Option<WatchRound> {
        self.board.round(self.instance.database())
    }

    fn report(&self, change: impl FnOnce(&mut Usage)) {
        let mut usage = self.usage.lock();
        change(&mut usage);
        self.board.post_usage(self.instance.database(), &usage);
    }
}

/// How far the WAL has got: a primary's to any standby, or a standby's to this node.
pub fn wal_end(agent: &Agent, tenant: &Tenant) -> Option<Lsn> {
    let position =
        if tenant.is_primary { agent.acknowledged(tenant.database) } else { agent.received(tenant.replica) };
    position.filter(|position| position.0 > 0)
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WatchKind {
    Size,
    Backends,
    Children,
    Wal,
}

impl WatchKind {
    pub const ALL: [WatchKind; 4] =
        [WatchKind::Size, WatchKind::Backends, WatchKind::Children, WatchKind::Wal];

    /// The task ends when its replica leaves the board.
    pub fn task(self, watched: Arc<Watched>) -> TaskFuture {
        let signals = watched.round().map(|round| round.changed).unwrap_or_default();
        let replica = watched.instance.replica();
        let task = |name| Task::new(name).subject(replica).woken_by("timer").backoff(BACKOFF);
        match self {
            WatchKind::Size => task("governor.measure_size")
                .on_notify("limits", signals.size.clone())
                .repeat((watched, SizeWatch::default()), |(watched, watch)| {
                    Box::pin(async move {
                        let Some(round) = watched.round() else { return Ok(NextRun::Never) };
                        Ok(NextRun::Within(watch.step(watched, &round).await))
                    })
                }),
            WatchKind::Backends => task("governor.limit_backends")
                .on_notify("limits", signals.backends.clone())
                .on_notify("shared memory", watched.has_grown.clone())
                .repeat((watched, BackendWatch::default()), |(watched, watch)| Box::pin(watch.run(watched))),
            WatchKind::Children => task("governor.find_backends")
                .woken_by("new backend")
                .woken_by("postmaster")
                .repeat((children::ChildWatch::new(&watched), watched), |(watch, watched)| {
                    Box::pin(watch.run(watched))
                }),
            WatchKind::Wal => task("governor.charge_wal")
                .on_notify("limits", signals.log.clone())
                .repeat((watched, Instant::now()), |(watched, moved)| {
                    Box::pin(async move { Ok(charge_log(watched, moved)) })
                }),
        }
    }
}

/// Charges WAL that no acknowledgement has charged yet, such as that of a `COPY`.
fn charge_log(watched: &Watched, moved: &mut Instant) -> NextRun {
    let Some(WatchRound { tenant, gate, .. }) = watched.round() else { return NextRun::Never };
    let allowance = &gate.allowance;
    if !tenant.is_primary || !tenant.has_limits() && !allowance.log.is_limited() {
        allowance.stop_metering_log();
        return NextRun::Within(PACE);
    }
    let agent = watched.agent.clone();
    let database = tenant.database;
    allowance.meter_log(move || Some(agent.acknowledged(database)?.0).filter(|position| *position > 0));
    if allowance.charge_log(boot_now()) || allowance.log.is_strained(boot_now()) {
        *moved = Instant::now();
    }
    let is_pressing = allowance.log.is_limited() && moved.elapsed() < PACE;
    NextRun::Within(if is_pressing { LOG_PACE } else { QUIET_LOG_PACE })
}
