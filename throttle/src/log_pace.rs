//! The two rates that a database's WAL is charged to: its own, and its server's budget.
//!
//! Each database has its own copy of the budget, and charges it with the WAL of all the server's databases. So all of
//! them wait for the same debt, wherever their primaries are.

use crate::{RateBudget, Resource};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

const BURST_MS: u64 = 100;
/// On a slow disk a write is charged late, because its flush takes long. Writers keep taking turns for this much longer,
/// or all that wait would begin at once.
const SLOW_DISK_STRAIN_NANOS: u64 = 3_000_000_000;

#[derive(Debug)]
pub struct LogPace {
    own: RateBudget,
    of_server: RateBudget,
    is_disk_slow: AtomicBool,
}

/// A rate that has been exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RateDebt {
    pub resource: Resource,
    pub rate: u64,
    /// Until it is paid.
    pub nanos: u64,
}

impl RateDebt {
    #[inline]
    pub fn of(budget: &RateBudget, resource: Resource, now: u64) -> Option<RateDebt> {
        Some(RateDebt { resource, rate: budget.rate()?, nanos: budget.debt(now)? })
    }
}

impl Default for LogPace {
    fn default() -> LogPace {
        LogPace {
            own: RateBudget::new(BURST_MS),
            of_server: RateBudget::new(BURST_MS),
            is_disk_slow: AtomicBool::new(false),
        }
    }
}

impl LogPace {
    pub(crate) fn set_rates(&self, own: Option<u64>, of_server: Option<u64>) {
        self.own.set_rate(own);
        self.of_server.set_rate(of_server);
    }

    pub(crate) fn set_slow_disk(&self, is_slow: bool) {
        self.is_disk_slow.store(is_slow, Relaxed);
    }

    #[inline]
    pub fn is_limited(&self) -> bool {
        self.own.rate().or(self.of_server.rate()).is_some()
    }

    pub(crate) fn charge(&self, bytes: u64, now: u64) {
        self.own.charge(bytes, now);
        self.of_server.charge(bytes, now);
    }

    /// For WAL of another database of the server.
    pub fn charge_sibling(&self, bytes: u64, now: u64) {
        self.of_server.charge(bytes, now);
    }

    #[inline]
    pub fn is_strained(&self, now: u64) -> bool {
        let at = now.saturating_sub(if self.is_disk_slow.load(Relaxed) { SLOW_DISK_STRAIN_NANOS } else { 0 });
        self.own.is_strained(at) || self.of_server.is_strained(at)
    }

    /// The longer one.
    #[inline]
    pub fn debt(&self, now: u64) -> Option<RateDebt> {
        let own = RateDebt::of(&self.own, Resource::LogRate, now);
        let of_server = RateDebt::of(&self.of_server, Resource::BudgetLogRate, now);
        own.into_iter().chain(of_server).max_by_key(|debt| debt.nanos)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn databases_that_hear_of_each_other_late_still_share_one_rate() {
        let paces: [LogPace; 10] = Default::default();
        paces.iter().for_each(|pace| pace.set_rates(None, Some(1_000_000)));
        let (mut untold, mut written) = ([0; 10], 0);
        for ms in 1_000..61_000 {
            let now = ms * 1_000_000;
            for (pace, untold) in paces.iter().zip(&mut untold).filter(|(pace, _)| pace.debt(now).is_none()) {
                pace.charge(20_000, now);
                (*untold, written) = (*untold + 20_000, written + 20_000);
            }
            if ms % 100 == 0 {
                let (all, each) = (untold.iter().sum::<u64>(), std::mem::take(&mut untold));
                paces.iter().zip(each).for_each(|(pace, own)| pace.charge_sibling(all - own, now));
            }
        }
        assert!((57_000_000..63_000_000).contains(&written), "{written}");
    }
}
