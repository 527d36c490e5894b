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
use size::SizeWatch;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// When nothing is urgent.
const PACE: Duration = Duration::from_secs(1);
/// The log's budget is charged this often while it grows, and otherwise looked at more slowly.
const LOG_PACE: Duration = Duration::from_millis(20);
const QUIET_LOG_PACE: Duration = Duration::from_millis(200);

/// What the watches of a replica have in common.
struct Watched {
    board: Arc<Board>,
    agent: Agent,
    instance: Instance,
    usage: Mutex<Usage>,
    files: Mutex<super::files::FileSizes>,
    /// Wakes the watch of the size.
    resized: Notify,
    /// Wakes the watch of the backends, for their shared memory.
    has_grown: Notify,
}

impl Watched {
    fn round(&self) -> Option<WatchRound> {
        self.board.round(self.instance.database())
    }

    /// How far the log has got: a primary's to any standby, or a standby's to this node.
    fn log_position(&self, tenant: &Tenant) -> Option<Lsn> {
        let position = if tenant.is_primary {
            self.agent.acknowledged(tenant.database)
        } else {
            self.agent.received(tenant.replica)
        };
        position.filter(|position| position.0 > 0)
    }

    fn report(&self, change: impl FnOnce(&mut Usage)) {
        let mut usage = self.usage.lock();
        change(&mut usage);
        self.board.post_usage(self.instance.database(), &usage);
    }
}

pub async fn run(board: Arc<Board>, agent: Agent, instance: Instance) {
    let (usage, files, resized, has_grown) = Default::default();
    let watched = Watched { board, agent, instance, usage, files, resized, has_grown };
    let size = async {
        let mut watch = SizeWatch::default();
        while let Some(round) = watched.round() {
            let pause = watch.step(&watched, &round).await;
            let _ = timeout(pause, watched.resized.notified()).await;
        }
    };
    let backends = async {
        let mut watch = BackendWatch::default();
        while let Some(round) = watched.round() {
            let pause = watch.step(&watched, &round).await;
            tokio::select! {
                () = round.changed.backends.notified() => watched.resized.notify_one(),
                () = watched.has_grown.notified() => {}
                () = sleep(pause) => {}
            }
        }
    };
    tokio::join!(size, backends, children::run(&watched), charge_log(&watched));
}

/// For WAL that no acknowledgement has charged yet, such as that of a `COPY`.
async fn charge_log(watched: &Watched) {
    let mut moved = Instant::now();
    while let Some(WatchRound { tenant, gate, changed, .. }) = watched.round() {
        let (allowance, agent, database) = (&gate.allowance, watched.agent.clone(), tenant.database);
        if !tenant.is_primary || !tenant.has_limits() && !allowance.log.is_limited() {
            allowance.stop_metering_log();
            let _ = timeout(PACE, changed.log.notified()).await;
            continue;
        }
        allowance.meter_log(move || Some(agent.acknowledged(database)?.0).filter(|position| *position > 0));
        if allowance.charge_log(boot_now()) || allowance.log.is_strained(boot_now()) {
            moved = Instant::now();
        }
        let is_pressing = allowance.log.is_limited() && moved.elapsed() < PACE;
        sleep(if is_pressing { LOG_PACE } else { QUIET_LOG_PACE }).await;
    }
}
