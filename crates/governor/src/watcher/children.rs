//! Finds the tenant's backends and parallel workers among a postmaster's children. It asks only the kernel.

use super::{PACE, WatchRound, Watched};
use crate::machine;
use quorate_reconfig_agent::instance::PostmasterState;
use quorate_tasks::{NextRun, TaskResult, waiting};
use quorate_throttle::process::{self, ProcessRole};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// A worker runs outside its tenant's limits until it is found: soon if there have just been others.
const WORKER_PACE: Duration = Duration::from_millis(10);
const WORKERS_EXPECTED_FOR: Duration = Duration::from_secs(5);
const MEMORY_PACE: Duration = Duration::from_millis(50);
const BUSY_PACE: Duration = Duration::from_millis(100);
/// Looking takes no more than this part of a CPU.
const COST_DIVISOR: u32 = 50;
/// A parallel hash table doubles within milliseconds. When the machine's shared memory grows by this, sessions are measured.
const NOTABLE_GROWTH: u64 = 4 << 20;

pub struct ChildWatch {
    process: watch::Receiver<PostmasterState>,
    /// How long the next run waits at most.
    pause: Duration,
    roles: BTreeMap<u32, ProcessRole>,
    saw_worker: Option<Instant>,
    /// The most since sessions were last measured.
    free_shared_memory: u64,
    took: Duration,
}

impl ChildWatch {
    pub fn new(watched: &Watched) -> ChildWatch {
        ChildWatch {
            process: watched.instance.process(),
            pause: Duration::ZERO,
            roles: BTreeMap::new(),
            saw_worker: None,
            free_shared_memory: 0,
            took: Duration::ZERO,
        }
    }

    /// The gate may be replaced, so each run waits for the current one's signal itself.
    pub async fn run(&mut self, watched: &Watched) -> TaskResult {
        let Some(WatchRound { gate, .. }) = watched.round() else { return Ok(NextRun::Never) };
        if !self.pause.is_zero() {
            tokio::select! {
                () = waiting("a new backend", sleep(self.pause)) => {}
                () = gate.backend_added.notified() => {}
                Ok(()) = self.process.changed() => {}
            }
        }
        let Some(round) = watched.round() else { return Ok(NextRun::Never) };
        let postmaster = match *self.process.borrow_and_update() {
            PostmasterState::Starting { pid }
            | PostmasterState::Running { pid }
            | PostmasterState::Hung { pid } => Some(pid),
            _ => None,
        };
        let pause = self.step(watched, &round, postmaster);
        let least = WORKER_PACE.max(COST_DIVISOR * self.took).min(PACE);
        self.pause = pause.saturating_sub(least);
        Ok(NextRun::Within(least))
    }

    /// Returns the pause until the next step.
    fn step(&mut self, watched: &Watched, round: &WatchRound, postmaster: Option<u32>) -> Duration {
        let (began, gate) = (std::time::Instant::now(), &round.gate);
        let sessions = gate.backends();
        let children = postmaster.filter(|_| !sessions.is_empty()).map(process::children).unwrap_or_default();
        // The kernel's list may skip a child while another one ends.
        let has_ended = |pid: u32| {
            !children.contains(&pid)
                && process::times(pid).is_none_or(|times| Some(times.parent) != postmaster)
        };
        let (ended, sessions): (BTreeSet<u32>, BTreeSet<u32>) =
            sessions.into_iter().partition(|pid| has_ended(*pid));
        ended.into_iter().for_each(|pid| gate.forget_backend(pid));
        let mut backends = BTreeMap::from_iter(sessions.iter().map(|pid| (*pid, *pid)));
        let known = std::mem::take(&mut self.roles);
        for pid in children.into_iter().filter(|pid| !sessions.contains(pid)) {
            let Some(role) = known.get(&pid).copied().or_else(|| process::role(pid)) else { continue };
            self.roles.insert(pid, role);
            if let ProcessRole::ParallelWorker(leader) = role
                && sessions.contains(&leader)
            {
                if !known.contains_key(&pid) {
                    gate.limit_process(pid, true);
                }
                backends.insert(pid, leader);
                self.saw_worker = Some(Instant::now());
            }
        }
        // The least of recent times, because one that was preempted says nothing.
        self.took = began.elapsed().min(self.took + self.took / 8 + Duration::from_micros(10));
        let has_had_workers = self.saw_worker.is_some_and(|at| at.elapsed() < WORKERS_EXPECTED_FOR);
        let (has_changed, is_busy) = {
            let usage = watched.usage.lock();
            (
                (usage.postmaster, &usage.backends, usage.has_had_workers)
                    != (postmaster, &backends, has_had_workers),
                !usage.busy.is_empty(),
            )
        };
        if has_changed {
            watched.report(|usage| {
                (usage.postmaster, usage.backends, usage.has_had_workers) =
                    (postmaster, backends, has_had_workers)
            });
        }
        let limits_memory = !sessions.is_empty() && gate.allowance.memory_limit().is_some();
        if limits_memory && let Some((free, _)) = machine::shared_memory() {
            self.free_shared_memory = self.free_shared_memory.max(free);
            if self.free_shared_memory - free >= NOTABLE_GROWTH && gate.requests().0 > 0 {
                self.free_shared_memory = free;
                watched.has_grown.notify_one();
            }
        }
        match () {
            () if !round.attention.is_shared && !limits_memory => PACE,
            () if has_had_workers => WORKER_PACE,
            () if limits_memory => MEMORY_PACE,
            () if is_busy => BUSY_PACE,
            () => PACE,
        }
    }
}
