//! Measures a replica's processes, limits their memory and temporary files, and interrupts those that must stop.

use super::memory::MemoryWatch;
use super::{PACE, WatchRound, Watched};
use crate::files::trim_log;
use crate::victims::{self, Growth, OpenTransactions};
use quorate_clock::unix_ms;
use quorate_model::{Objective, Term};
use quorate_proxy::{BackendActivity, BackendInterruption, InstanceActivity};
use quorate_reconfig_agent::instance::{DiskUse, PostmasterState};
use quorate_throttle::{Level, Mode, Resource, Verdict, process};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// While statements run that began before the mode: shortly after it began, and later.
const ONSET_PACE: Duration = Duration::from_millis(10);
const STRAGGLER_PACE: Duration = Duration::from_millis(100);
/// Of the backends' memory. Caches, whose exhaustion PostgreSQL does not survive, grow by far less than the reserve in it.
const MEMORY_PACE: Duration = Duration::from_millis(200);
/// A restricted database may grow by this much, as its maps do when rows are deleted.
const HARMLESS_GROWTH: u64 = 1 << 20;

#[derive(Default)]
pub struct BackendWatch {
    /// The last full step, and its objective.
    stepped: Option<(Instant, Objective)>,
    /// Of each process, and of all that the postmaster has had.
    cpu_ms: BTreeMap<u32, u64>,
    total_cpu_ms: Option<(u32, u64)>,
    read_bytes: Option<u64>,
    /// Log, output and logins as of the last full step.
    totals: [u64; 3],
    memory: MemoryWatch,
    transactions: OpenTransactions,
    /// When the mode began, and the database's size when it was last looked at.
    restricted: Option<(Instant, u64)>,
    last_fault: String,
}

/// The postmaster's children.
#[derive(Default)]
struct Processes {
    cpu_ms: BTreeMap<u32, u64>,
    total_cpu_ms: u64,
    memory: BTreeMap<u32, u64>,
}

impl Processes {
    fn of(postmaster: u32, with_memory: bool) -> Processes {
        // Read first: a child that ends in between is then missed once, and never counted twice.
        let own = process::times(postmaster).unwrap_or_default();
        let children = process::children(postmaster);
        let cpu_ms: BTreeMap<u32, u64> =
            process::measure_all(&children, |pid| Some(process::times(pid)?.cpu_ms));
        Processes {
            total_cpu_ms: own.cpu_ms + own.children_cpu_ms + cpu_ms.values().sum::<u64>(),
            cpu_ms,
            memory: process::measure_all(if with_memory { &children } else { &[] }, process::private_bytes),
        }
    }
}

impl BackendWatch {
    /// Returns the pause until the next step.
    pub async fn step(&mut self, watched: &Watched, round: &WatchRound) -> Duration {
        let objective = round.tenant.objective;
        let disk_use = DiskUse {
            temp_file_bytes: objective.get(Term::TempFiles),
            writes_evenly: objective.get(Term::LogRate).is_some(),
        };
        if let Err(error) = watched.instance.limit_disk_use(disk_use).await {
            self.log_fault(round, "the objective is not in PostgreSQL's settings", &error);
        }
        let postmaster = match *watched.instance.process().borrow() {
            PostmasterState::Running { pid } | PostmasterState::Hung { pid } => Some(pid),
            _ => None,
        };
        if watched.usage.lock().postmaster != postmaster {
            watched.report(|usage| (usage.postmaster, usage.backends) = (postmaster, BTreeSet::new()));
        }
        let Some(postmaster) = postmaster.filter(|_| round.tenant.is_primary) else {
            self.stepped = None;
            return PACE;
        };
        let pause = self.enforce_mode(watched, round).await;
        let is_needed = round.attention.has_objectives
            || round.attention.memory
            || !objective.is_empty()
            || self.memory.is_in_use();
        let is_due = self.stepped.is_none_or(|(at, before)| at.elapsed() >= PACE || before != objective);
        if is_needed && is_due {
            self.observe(watched, round, postmaster).await;
        } else if round.gate.sessions() > 0
            && self.memory.is_exceeded(postmaster).await
            && let Some(activity) = self.activity(round, false).await
        {
            self.limit_memory(round, postmaster, &activity.backends).await;
        }
        if self.memory.is_in_use() { pause.min(MEMORY_PACE) } else { pause }
    }

    async fn enforce_mode(&mut self, watched: &Watched, round: &WatchRound) -> Duration {
        let Some(verdict) = round.gate.allowance.verdict() else {
            self.restricted = None;
            return PACE;
        };
        let files = watched.files.lock().clone();
        let (began, size) = *self.restricted.get_or_insert((Instant::now(), files.database));
        let goes_on = size > 0 && files.database > size + HARMLESS_GROWTH;
        if goes_on || files.database < size || size == 0 {
            self.restricted = Some((began, files.database));
        }
        // Temporary files do not reach a secondary's disk.
        let fills_own_disk = round.verdicts.iter().any(|verdict| verdict.resource == Resource::DataSpace);
        let spilling = (fills_own_disk && files.temp > HARMLESS_GROWTH).then_some(&files.spilling);
        let (busy, stragglers) = round.gate.requests();
        if stragglers > 0 || busy > 0 && (goes_on || spilling.is_some() || verdict.mode == Mode::Nothing) {
            let backends = self.activity(round, false).await.unwrap_or_default().backends;
            let victims = victims::of_mode(
                verdict.mode,
                Growth { goes_on, is_over_quota: verdict.resource == Resource::DatabaseSize, spilling },
                &backends,
            );
            self.interrupt(
                round,
                victims.into_iter().map(|victim| (victim.clone(), verdict.clone())).collect(),
                BackendInterruption::Cancel,
            )
            .await;
        }
        match stragglers {
            0 => round.attention.space_every.unwrap_or(PACE),
            _ if began.elapsed() < PACE => ONSET_PACE,
            _ => STRAGGLER_PACE,
        }
    }

    async fn observe(&mut self, watched: &Watched, round: &WatchRound, postmaster: u32) {
        let (objective, allowance) = (round.tenant.objective, &round.gate.allowance);
        let with_memory = round.attention.memory || objective.get(Term::SessionMemory).is_some();
        let log = watched.instance.paths().log.clone();
        let look = move || {
            trim_log(&log);
            Processes::of(postmaster, with_memory)
        };
        let Ok(now) = tokio::task::spawn_blocking(look).await else {
            return;
        };
        let before = self.stepped.replace((Instant::now(), objective));
        let per_second = |amount: u64| {
            before
                .map_or(0, |(at, _)| amount.saturating_mul(1_000) / (at.elapsed().as_millis() as u64).max(1))
        };
        let known =
            self.total_cpu_ms.filter(|(pid, _)| *pid == postmaster).map_or(now.total_cpu_ms, |(_, ms)| ms);
        let spent_ms = now.total_cpu_ms.saturating_sub(known);
        self.total_cpu_ms = Some((postmaster, known + spent_ms));
        let totals = [allowance.log.total(), allowance.output.total(), allowance.logins()];
        let [log, output, logins] = std::array::from_fn(|at| totals[at].saturating_sub(self.totals[at]));
        self.totals = totals;

        // An idle database is not woken.
        let is_idle = round.gate.sessions() == 0
            && spent_ms == 0
            && before.is_some_and(|(_, before)| before == objective);
        let activity = if is_idle {
            None
        } else {
            self.activity(round, objective.get(Term::TransactionLocks).is_some()).await
        };
        let mut read = 0;
        if let Some(activity) = &activity {
            read = activity
                .read_bytes
                .saturating_sub(self.read_bytes.replace(activity.read_bytes).unwrap_or(u64::MAX));
            self.limit_memory(round, postmaster, &activity.backends).await;
            self.limit_transactions(
                round,
                &activity.backends,
                &now,
                (if before.is_some() { log } else { 0 }, spent_ms),
            )
            .await;
            let verdict = round.verdicts.iter().find(|verdict| verdict.resource == Resource::Memory);
            if let Some(verdict) = verdict.filter(|_| round.attention.is_short_of_memory)
                && let Some(victim) = victims::of_memory(&activity.backends, &now.memory)
            {
                self.interrupt(
                    round,
                    vec![(victim.clone(), verdict.clone())],
                    BackendInterruption::Terminate,
                )
                .await;
            }
        } else if is_idle {
            self.transactions = OpenTransactions::default();
        }
        watched.report(|usage| {
            if let Some(activity) = &activity {
                usage.backends = activity.backends.iter().map(|backend| backend.pid).collect();
                usage.needed_log_bytes = activity.needed_log_bytes;
                usage.log_budget_bytes = watched.instance.wal_budget_bytes();
            }
            let sizes = || usage.backends.iter().filter_map(|pid| now.memory.get(pid)).copied();
            let (memory_bytes, largest) = (sizes().sum(), sizes().max().unwrap_or(0));
            (usage.cpu_ms, usage.read_bytes, usage.memory_bytes) =
                (usage.cpu_ms + spent_ms, usage.read_bytes + read, memory_bytes);
            let rates = [
                (Resource::Cpu, spent_ms),
                (Resource::LogRate, log),
                (Resource::OutputRate, output),
                (Resource::Logins, logins),
            ];
            usage.shown.extend(rates.map(|(resource, amount)| (resource, per_second(amount))));
            usage.shown.insert(Resource::SessionMemory, largest);
            for resource in [Resource::TransactionAge, Resource::TransactionLog, Resource::TransactionLocks] {
                usage.shown.insert(resource, self.transactions.largest.get(&resource).copied().unwrap_or(0));
            }
        });
        self.cpu_ms = now.cpu_ms;
    }

    async fn limit_memory(&mut self, round: &WatchRound, postmaster: u32, backends: &[BackendActivity]) {
        let limit = round.tenant.objective.get(Term::SessionMemory);
        // A process that has only just started may be a backend that the observation has missed.
        let is_other =
            |pid: &u32| self.cpu_ms.contains_key(pid) && backends.iter().all(|backend| backend.pid != *pid);
        self.memory.spared = process::children(postmaster).into_iter().filter(is_other).collect();
        let (victims, outcome) = self.memory.step(limit, backends).await;
        if let Err(error) = outcome {
            self.log_fault(round, "session_memory is not applied", &error);
        }
        for how in [BackendInterruption::Cancel, BackendInterruption::Terminate] {
            let reached = |size| {
                round.gate.allowance.reached(
                    Resource::SessionMemory,
                    Level::Hard,
                    (size, limit.unwrap_or(0)),
                    unix_ms(),
                )
            };
            let chosen = victims
                .iter()
                .filter(|victim| victim.2 == how)
                .map(|(backend, size, _)| ((*backend).clone(), reached(*size)));
            self.interrupt(round, chosen.collect(), how).await;
        }
    }

    async fn limit_transactions(
        &mut self,
        round: &WatchRound,
        backends: &[BackendActivity],
        now: &Processes,
        (log_bytes, spent_ms): (u64, u64),
    ) {
        let allowance = &round.gate.allowance;
        if allowance.log.rate().is_some() {
            backends.iter().for_each(|backend| backend.note_whether_it_writes());
        }
        let spent = |pid: u32| {
            Some((pid, now.cpu_ms.get(&pid)?.saturating_sub(self.cpu_ms.get(&pid).copied().unwrap_or(0))))
        };
        let mut cpu_ms: BTreeMap<u32, u64> =
            backends.iter().filter_map(|backend| spent(backend.pid)).collect();
        // Vacuums and backends that have ended wrote some of the log.
        cpu_ms.insert(0, spent_ms.saturating_sub(cpu_ms.values().sum()));
        let excesses = self.transactions.step(&round.tenant.objective, backends, log_bytes, &cpu_ms);
        for how in [BackendInterruption::Cancel, BackendInterruption::Terminate] {
            let victims = excesses.iter().filter(|excess| excess.how == how).map(|excess| {
                (
                    excess.backend.clone(),
                    allowance.reached(excess.resource, Level::Hard, (excess.used, excess.limit), unix_ms()),
                )
            });
            let signalled = self.interrupt(round, victims.collect(), how).await;
            self.transactions.note_cancelled(&signalled);
        }
    }

    async fn activity(&mut self, round: &WatchRound, counts_locks: bool) -> Option<InstanceActivity> {
        round
            .gate
            .activity(counts_locks)
            .await?
            .inspect_err(|error| self.log_fault(round, "backends cannot be observed", error))
            .ok()
    }

    async fn interrupt(
        &mut self,
        round: &WatchRound,
        victims: Vec<(BackendActivity, Verdict)>,
        how: BackendInterruption,
    ) -> Vec<u32> {
        let signalled = round.gate.interrupt(&victims, how).await;
        signalled
            .inspect_err(|error| self.log_fault(round, "backends cannot be interrupted", error))
            .unwrap_or_default()
    }

    /// Once, while it stays the same.
    fn log_fault(&mut self, round: &WatchRound, what: &str, error: &dyn std::fmt::Display) {
        let fault = format!("{what}: {error}");
        if fault != self.last_fault {
            tracing::warn!(database = round.tenant.name, "{fault}");
            self.last_fault = fault;
        }
    }
}
