//! Chooses the sessions to stop for their memory or their temporary files, and how. Pure.

use super::victims::Excess;
use quorate_proxy::{BackendActivity, BackendInterruption};
use quorate_throttle::Resource;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A backend that stays beyond a limit while idle holds caches or cursors, and is replaced. Its session's state is known
/// by then.
const IDLE_PATIENCE_MS: u64 = 500;
/// One that goes on growing catches its cancels.
const ACTIVE_PATIENCE_MS: u64 = 10_000;

/// Why a session is too large.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overuse {
    pub resource: Resource,
    /// Its own, and that of all who share the limit.
    pub size: u64,
    pub used: u64,
    pub limit: u64,
}

/// The sessions that are each beyond `limit`.
pub fn each_beyond(sizes: &BTreeMap<u32, u64>, resource: Resource, limit: u64) -> Vec<(u32, Overuse)> {
    let beyond = sizes.iter().filter(|(_, size)| **size > limit);
    beyond.map(|(pid, size)| (*pid, Overuse { resource, size: *size, used: *size, limit })).collect()
}

/// The largest sessions, without which the others are within `limit`. Stopping one of `least` bytes would not help.
pub fn largest_beyond(
    mut sizes: Vec<(u32, u64)>,
    resource: Resource,
    limit: u64,
    least: u64,
) -> Vec<(u32, Overuse)> {
    sizes.sort_by_key(|(_, size)| Reverse(*size));
    let used: u64 = sizes.iter().map(|(_, size)| size).sum();
    let mut rest = used;
    let needed = sizes.into_iter().take_while(|(_, size)| {
        let is_needed = rest > limit && *size > least;
        rest -= size;
        is_needed
    });
    needed.map(|(pid, size)| (pid, Overuse { resource, size, used, limit })).collect()
}

#[derive(Clone, Copy, Debug)]
struct Beyond {
    since_ms: u64,
    active_ms: u64,
    size: u64,
}

#[derive(Debug, Default)]
pub struct OversizedSessions(BTreeMap<u32, Beyond>);

impl OversizedSessions {
    pub fn contains(&self, pid: u32) -> bool {
        self.0.contains_key(&pid)
    }

    pub fn step<'a>(
        &mut self,
        now_ms: u64,
        over: &BTreeMap<u32, Overuse>,
        backends: &'a [BackendActivity],
    ) -> Vec<Excess<'a>> {
        let known = std::mem::take(&mut self.0);
        let judge = |backend: &'a BackendActivity| {
            let Overuse { resource, size, used, limit } = *over.get(&backend.pid)?;
            let before = known.get(&backend.pid).copied().unwrap_or(Beyond {
                since_ms: now_ms,
                active_ms: now_ms,
                size: 0,
            });
            let active_ms = if backend.is_active { now_ms } else { before.active_ms };
            self.0.insert(backend.pid, Beyond { active_ms, size, ..before });
            let grows = backend.is_active && size > before.size;
            // What it holds of a shared limit is missing for the others, whether it grows or not.
            let is_stubborn = (grows || used > size) && now_ms - before.since_ms >= ACTIVE_PATIENCE_MS;
            let how = if is_stubborn || now_ms - active_ms >= IDLE_PATIENCE_MS {
                BackendInterruption::Terminate
            } else {
                grows.then_some(BackendInterruption::Cancel)?
            };
            Some(Excess { backend, resource, used, limit, how })
        };
        backends.iter().filter_map(judge).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use BackendInterruption::{Cancel, Terminate};

    #[test]
    fn only_as_many_are_stopped_as_the_limit_needs() {
        let stopped = |limit| {
            let sizes = vec![(1, 30), (2, 50), (3, 40), (4, 2)];
            Vec::from_iter(
                largest_beyond(sizes, Resource::BudgetMemory, limit, 4).iter().map(|(pid, _)| *pid),
            )
        };
        assert_eq!([122, 100, 60, 1].map(stopped), [vec![], vec![2], vec![2, 3], vec![2, 3, 1]]);
    }

    #[test]
    fn a_statement_is_cancelled_first_and_a_backend_that_stays_large_is_ended() {
        let (mut sessions, mut backends) = (OversizedSessions::default(), [BackendActivity::default()]);
        let steps = [(0, true, 9), (200, true, 9), (400, true, 10), (600, false, 10), (900, false, 10)];
        let hows = steps.map(|(now_ms, is_active, size)| {
            backends[0].is_active = is_active;
            let over = each_beyond(&[(0, size)].into(), Resource::SessionMemory, 8).into_iter().collect();
            sessions.step(now_ms, &over, &backends).first().map(|excess| excess.how)
        });
        assert_eq!(hows, [Some(Cancel), None, Some(Cancel), None, Some(Terminate)]);
    }
}
