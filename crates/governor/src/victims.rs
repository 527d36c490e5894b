//! Chooses the backends to interrupt. Pure.

use quorate_model::{Objective, Term};
use quorate_proxy::{BackendActivity, BackendInterruption};
use quorate_throttle::{Mode, Resource};
use std::collections::{BTreeMap, BTreeSet};

/// A younger transaction is left to end by itself, because a cancel may meet its commit. A quota cannot wait as long.
const GRACE_MS: u64 = 250;
const QUOTA_GRACE_MS: u64 = 10;
/// A statement that outlives this many cancels catches them. One that only waits for a slow disk is given time.
const MAX_CANCELS: u32 = 3;
/// Ending a smaller session would not help the machine.
const LEAST_MEMORY: u64 = 64 << 20;

/// What the backends' files have done since the mode began.
#[derive(Clone, Copy, Debug)]
pub struct Growth<'a> {
    /// The database grows although its new statements are restricted, as by a trigger on DELETE.
    pub goes_on: bool,
    pub is_over_quota: bool,
    /// Backends with temporary files, if those matter.
    pub spilling: Option<&'a BTreeSet<u32>>,
}

/// The statements in flight that the mode would have refused.
pub fn of_mode<'a>(
    mode: Mode,
    growth: Growth<'_>,
    backends: &'a [BackendActivity],
) -> Vec<&'a BackendActivity> {
    // VACUUM FULL needs room before it makes some.
    let goes_on = growth.goes_on && !backends.iter().any(|backend| backend.is_active && backend.is_vacuum);
    let is_victim = |backend: &&BackendActivity| {
        let is_allowed = backend.is_restricted || mode == Mode::NoInsertUpdate && backend.frees_space;
        let writes = backend.has_written && (goes_on || !is_allowed);
        let spills = growth.spilling.is_some_and(|pids| pids.contains(&backend.pid)) && !backend.is_vacuum;
        let runs = backend.is_active
            && backend
                .transaction
                .is_some_and(|(_, age)| age >= if growth.is_over_quota { QUOTA_GRACE_MS } else { GRACE_MS });
        mode != Mode::None && runs && (writes || spills || mode == Mode::Nothing)
    };
    backends.iter().filter(is_victim).collect()
}

pub fn of_memory<'a>(
    backends: &'a [BackendActivity],
    memory: &BTreeMap<u32, u64>,
) -> Option<&'a BackendActivity> {
    let sized = backends.iter().filter_map(|backend| Some((*memory.get(&backend.pid)?, backend)));
    sized
        .filter(|(bytes, _)| *bytes >= LEAST_MEMORY)
        .max_by_key(|(bytes, _)| *bytes)
        .map(|(_, backend)| backend)
}

#[derive(Debug, Default)]
struct Transaction {
    log_bytes: u64,
    /// Cancels that reached it.
    cancels: u32,
}

#[derive(Clone, Copy, Debug)]
pub struct Excess<'a> {
    pub backend: &'a BackendActivity,
    pub resource: Resource,
    pub used: u64,
    pub limit: u64,
    pub how: BackendInterruption,
}

/// The open transactions of one instance, by backend and start.
#[derive(Debug, Default)]
pub struct OpenTransactions {
    open: BTreeMap<(u32, i64), Transaction>,
    /// The greatest age, log and number of locks at the last step.
    pub largest: BTreeMap<Resource, u64>,
}

impl OpenTransactions {
    /// `log_bytes` were written and `cpu_ms` spent since the last step. PostgreSQL does not tell who wrote them, so they
    /// are divided among the backends by their processor time. One that is seen not to write gets none.
    pub fn step<'a>(
        &mut self,
        objective: &Objective,
        backends: &'a [BackendActivity],
        log_bytes: u64,
        cpu_ms: &BTreeMap<u32, u64>,
    ) -> Vec<Excess<'a>> {
        let mut known = std::mem::take(&mut self.open);
        let only_reads = |backend: &&BackendActivity| {
            !backend.has_written
                && backend.transaction.is_some_and(|(began, _)| known.contains_key(&(backend.pid, began)))
        };
        let readers: BTreeSet<u32> = backends.iter().filter(only_reads).map(|backend| backend.pid).collect();
        let all_ms: u64 = cpu_ms.iter().filter(|(pid, _)| !readers.contains(pid)).map(|(_, ms)| ms).sum();
        self.largest.values_mut().for_each(|largest| *largest = 0);
        let mut excesses = Vec::new();
        for backend in backends {
            let Some((began, age_ms)) = backend.transaction else { continue };
            let mut transaction = known.remove(&(backend.pid, began)).unwrap_or_default();
            if backend.has_written {
                // What the backend did before this transaction is not its doing.
                let own_ms = cpu_ms.get(&backend.pid).copied().unwrap_or(0).min(age_ms);
                transaction.log_bytes += log_bytes.saturating_mul(own_ms) / all_ms.max(1);
            }
            let uses = [
                (Resource::TransactionAge, Term::TransactionAge, age_ms),
                (Resource::TransactionLog, Term::TransactionLog, transaction.log_bytes),
                (Resource::TransactionLocks, Term::TransactionLocks, backend.locks),
            ];
            for (resource, _, used) in uses {
                let largest = self.largest.entry(resource).or_default();
                *largest = used.max(*largest);
            }
            let over = uses.into_iter().find_map(|(resource, term, used)| {
                Some((resource, used, objective.get(term).filter(|limit| used > *limit)?))
            });
            if let Some((resource, used, limit)) = over {
                // A cancel does not reach an idle transaction, and a savepoint or a handler survives it.
                let cancels = backend.is_active && transaction.cancels < MAX_CANCELS;
                // A parallel worker ends with its leader meanwhile.
                transaction.cancels += u32::from(backend.lacks_session);
                let how = if cancels { BackendInterruption::Cancel } else { BackendInterruption::Terminate };
                excesses.push(Excess { backend, resource, used, limit, how });
            }
            self.open.insert((backend.pid, began), transaction);
        }
        excesses
    }

    /// A backend that was flushing the log got no cancel, and must not be ended for surviving it.
    pub fn note_cancelled(&mut self, pids: &[u32]) {
        for (_, transaction) in self.open.iter_mut().filter(|((pid, _), _)| pids.contains(pid)) {
            transaction.cancels += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backend(pid: u32, age_ms: u64, is_active: bool, has_written: bool) -> BackendActivity {
        let mut backend = BackendActivity::default();
        (backend.pid, backend.transaction) = (pid, Some((7, age_ms)));
        (backend.is_active, backend.has_written) = (is_active, has_written);
        backend
    }

    #[test]
    fn log_is_charged_to_who_works_and_writes() {
        let objective = Objective::default().with(Term::TransactionLog, 1_500);
        let backends =
            [backend(1, 5_000, true, true), backend(2, 5_000, false, true), backend(3, 5_000, true, false)];
        let mut transactions = OpenTransactions::default();
        let mut step = || {
            let excesses = transactions.step(&objective, &backends, 1_000, &[(1, 500), (3, 500)].into());
            excesses.iter().map(|excess| (excess.backend.pid, excess.used, excess.how)).collect::<Vec<_>>()
        };
        assert_eq!([step(), step()], [vec![], vec![]]);
        assert_eq!(step(), [(1, 2_500, BackendInterruption::Cancel)]);
    }

    #[test]
    fn a_backend_is_ended_only_after_cancels_have_reached_it() {
        let objective = Objective::default().with(Term::TransactionAge, 1_000);
        let mut backends = [1, 2, 3].map(|pid| backend(pid, 5_000, true, true));
        backends[2].lacks_session = true;
        let mut transactions = OpenTransactions::default();
        for reached in 0..=MAX_CANCELS {
            let excesses = transactions.step(&objective, &backends, 0, &BTreeMap::new());
            let first = if reached < MAX_CANCELS {
                BackendInterruption::Cancel
            } else {
                BackendInterruption::Terminate
            };
            assert_eq!([0, 1, 2].map(|at| excesses[at].how), [first, BackendInterruption::Cancel, first]);
            transactions.note_cancelled(&[1]);
        }
    }

    #[test]
    fn a_mode_stops_only_what_it_would_refuse() {
        let mut backends = [1, 2, 3, 4].map(|pid| backend(pid, 100, pid != 4, pid != 2));
        backends[2].frees_space = true;
        let victims = |mode, goes_on| {
            Vec::from_iter(
                of_mode(mode, Growth { goes_on, is_over_quota: true, spilling: None }, &backends)
                    .iter()
                    .map(|b| b.pid),
            )
        };
        assert_eq!(victims(Mode::NoInsertUpdate, false), [1]);
        assert_eq!(victims(Mode::NoInsertUpdate, true), [1, 3]);
        assert_eq!(victims(Mode::NoWrites, false), [1, 3]);
        assert_eq!(victims(Mode::Nothing, false), [1, 2, 3]);
    }
}
