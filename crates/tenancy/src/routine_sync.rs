//! The task that syncs one primary whenever it differs from the map.

use crate::context::{Signature, Tenancy};
use crate::listing;
use crate::sync::{SyncReason, sync};
use quorate_model::tenants::IS_NEW;
use quorate_model::{Database, DatabaseId, PartitionMap};
use quorate_tasks::{Backoff, NextRun, Task, TaskFuture, TaskResult, waiting};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep, timeout};

pub const PAUSE: Duration = Duration::from_millis(20);
/// The wait for another sync, which holds the database's lock.
const LOCKED_PAUSE: Duration = Duration::from_millis(250);
/// A function may change roles unnoticed, so every database in use is synced this often.
const LOOK_EVERY: Duration = Duration::from_secs(30);
/// Right after a failover, the processors are the sessions'.
const AFTER_ELECTION: Duration = Duration::from_secs(1);
/// The first sync also waits this long at most for the elections of other databases.
const ELECTIONS_WAIT: Duration = Duration::from_secs(3);
const DEADLINE: Duration = Duration::from_secs(30);
/// An open database whose syncs have failed for this long is reported.
const STUCK_AFTER: Duration = Duration::from_secs(10);
/// The pause between the syncs of a database that is reported.
const STUCK_PAUSE: Duration = Duration::from_secs(2);
/// Fewer failures in a row are usual while a primary moves.
const LOGGED_AT: u32 = 8;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(40), LOOK_EVERY);

/// Lets the reconciler wake only the tasks that a change of the map concerns.
#[derive(Clone, Default)]
pub struct SyncSignal {
    woken: Arc<Notify>,
    is_demanded: Arc<AtomicBool>,
}

impl SyncSignal {
    pub fn wake(&self) {
        self.woken.notify_one();
    }

    /// Causes a sync even if the database's signature is current.
    pub fn demand_sync(&self) {
        self.is_demanded.store(true, SeqCst);
        self.wake();
    }
}

pub fn task(tenancy: Arc<Tenancy>, id: DatabaseId, signal: SyncSignal, turns: Arc<Semaphore>) -> TaskFuture {
    let pause = (!tenancy.map().has_flag(id, &IS_NEW)).then_some(AFTER_ELECTION);
    let task =
        Task::new("tenancy.sync_roles").subject(id).on_notify("map", signal.woken.clone()).every(LOOK_EVERY);
    let state = RoutineSync { tenancy, id, signal, turns, pause, failures: 0, failing_since: None };
    task.min_pause(PAUSE)
        .backoff(Backoff::new(PAUSE, STUCK_PAUSE))
        .repeat(state, |state| Box::pin(state.run()))
}

/// The time until the database's next sync, or `None` while another is under way.
pub fn due_in(tenancy: &Tenancy, map: &PartitionMap, database: &Database) -> Option<Duration> {
    if map.has_flag(database.id, &IS_NEW) {
        return Some(Duration::ZERO);
    }
    let is_stuck =
        tenancy.parts.gates.find(database.id).is_some_and(|gate| gate.sync_trouble.lock().is_some());
    let is_behind = is_stuck || map.is_password_due(database.id);
    let state = tenancy.sync_state(database.id);
    let state = state.try_lock().ok()?;
    let current = state.seen.as_ref().filter(|(seen, _)| !is_behind && *seen == Signature::of(map, database));
    Some(current.map_or(Duration::ZERO, |(_, at)| LOOK_EVERY.saturating_sub(at.elapsed())))
}

/// Restarts the period of a database in which a sync would find nothing new.
fn postpone_if_idle(tenancy: &Tenancy, map: &PartitionMap, database: &Database) {
    let state = tenancy.sync_state(database.id);
    let Ok(mut state) = state.try_lock() else { return };
    let gate = tenancy.parts.gates.find(database.id);
    if gate.zip(state.inside_at).is_some_and(|(gate, at)| gate.is_idle_since(at))
        && state.listed == Some(listing::digest(map, database))
        && let Some((_, at)) = &mut state.seen
    {
        *at = Instant::now();
    }
}

struct RoutineSync {
    tenancy: Arc<Tenancy>,
    id: DatabaseId,
    signal: SyncSignal,
    turns: Arc<Semaphore>,
    /// The next run begins with this pause, which no trigger shortens.
    pause: Option<Duration>,
    failures: u32,
    failing_since: Option<Instant>,
}

impl RoutineSync {
    async fn run(&mut self) -> TaskResult {
        if let Some(pause) = self.pause.take() {
            if self.failures == 0 {
                let mut maps = self.tenancy.parts.map.watch();
                let node = self.tenancy.parts.peers.me();
                let _ = timeout(ELECTIONS_WAIT, maps.wait_for(|map| !map.has_election_on(node))).await;
            }
            waiting("a timer", sleep(pause)).await;
        }
        let map = self.tenancy.map();
        let Some(database) = map.databases.get(&self.id) else { return Ok(NextRun::OnTrigger) };
        postpone_if_idle(&self.tenancy, &map, database);
        let wait = due_in(&self.tenancy, &map, database).unwrap_or(LOCKED_PAUSE);
        if !self.signal.is_demanded.swap(false, SeqCst) && !wait.is_zero() {
            return Ok(NextRun::Within(wait));
        }
        // Logins wait for the sync of a new database, so it takes no turn.
        let _turn = match map.has_flag(self.id, &IS_NEW) {
            true => None,
            false => Some(waiting("other syncs", self.turns.clone().acquire_owned()).await?),
        };
        let outcome = match timeout(DEADLINE, sync(&self.tenancy, self.id, SyncReason::Routine)).await {
            Ok(Ok(outcome)) => Ok(outcome.warnings.into_iter().next().map(|warning| warning.message)),
            Ok(Err(error)) => Err(error.message),
            Err(_) => Err("no answer in time".to_owned()),
        };
        self.count(&outcome);
        match self.report(outcome.err()).filter(|_| !database.is_read_only()) {
            Some(failure) => {
                // The driver delays the run after an error.
                self.pause = None;
                Err(failure.into())
            }
            None => Ok(NextRun::Within(Duration::ZERO)),
        }
    }

    /// `outcome` has the sync's first warning, or why it has failed.
    fn count(&mut self, outcome: &Result<Option<String>, String>) {
        let (Ok(Some(why)) | Err(why)) = outcome else { return self.failures = 0 };
        self.failures += 1;
        if self.failures == LOGGED_AT {
            tracing::warn!(database = %self.id, ?why, "the database does not follow its server's roles");
        }
        if outcome.is_err() {
            self.signal.is_demanded.store(true, SeqCst);
            self.pause = Some(BACKOFF.delay_after(self.failures));
        }
    }

    /// Records at the gate that the syncs keep failing. Returns the failure, unless a closed gate explains it.
    fn report(&mut self, failure: Option<String>) -> Option<String> {
        let gate = self.tenancy.parts.gates.find(self.id)?;
        let failure = failure.filter(|_| gate.report().is_open());
        self.failing_since = failure.as_ref().map(|_| self.failing_since.unwrap_or_else(Instant::now));
        let mut trouble = gate.sync_trouble.lock();
        if self.failing_since.is_some_and(|since| since.elapsed() >= STUCK_AFTER) {
            trouble.clone_from(&failure);
        }
        if trouble.is_some() {
            self.pause = Some(STUCK_PAUSE);
        }
        failure
    }
}
