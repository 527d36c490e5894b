//! A rate that is paid for afterwards, without a lock: the generic cell rate algorithm with debt.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

const SECOND: u64 = 1_000_000_000;
/// Debt beyond this is forgiven, so that one huge statement does not stop a database for hours.
const MAX_DEBT: u64 = 30 * SECOND;
const STRAIN: u64 = SECOND / 2;

/// Times are nanoseconds from any fixed instant.
#[derive(Debug)]
pub struct RateBudget {
    /// Zero: unlimited.
    per_second: AtomicU64,
    /// How much time's allowance an idle user may spend at once.
    burst: u64,
    paid_until: AtomicU64,
    /// The end of the latest debt.
    owed_until: AtomicU64,
    total: AtomicU64,
}

impl RateBudget {
    pub fn new(burst_ms: u64) -> RateBudget {
        let (per_second, paid_until, owed_until, total) = Default::default();
        RateBudget { per_second, burst: burst_ms * 1_000_000, paid_until, owed_until, total }
    }

    /// A rate that is at least doubled forgives the debt. Smaller changes come every second while a replica lags.
    pub fn set_rate(&self, per_second: Option<u64>) {
        let per_second = per_second.unwrap_or(0);
        let before = self.per_second.swap(per_second, Relaxed);
        if before != per_second && (per_second == 0 || per_second / 2 >= before) {
            self.paid_until.store(0, Relaxed);
            self.owed_until.store(0, Relaxed);
        }
    }

    #[inline]
    pub fn rate(&self) -> Option<u64> {
        Some(self.per_second.load(Relaxed)).filter(|rate| *rate > 0)
    }

    /// All that was ever charged.
    pub fn total(&self) -> u64 {
        self.total.load(Relaxed)
    }

    fn cost(&self, amount: u64) -> Option<u64> {
        self.rate().map(|rate| {
            (u128::from(amount) * u128::from(SECOND) / u128::from(rate)).min(MAX_DEBT.into()) as u64
        })
    }

    pub fn charge(&self, amount: u64, now: u64) {
        self.total.fetch_add(amount, Relaxed);
        let Some(cost) = self.cost(amount) else { return };
        // The closure never declines.
        let _ = self
            .paid_until
            .try_update(Relaxed, Relaxed, |until| Some((until.max(now) + cost).min(now + MAX_DEBT)));
        if let Some(debt) = self.debt(now) {
            self.owed_until.store(now + debt, Relaxed);
        }
    }

    /// Whether there is a debt, or was one a moment ago.
    #[inline]
    pub fn is_strained(&self, now: u64) -> bool {
        now < self.owed_until.load(Relaxed) + STRAIN
    }

    /// Charges one unit if that leaves no debt.
    pub fn try_charge(&self, now: u64) -> bool {
        self.total.fetch_add(1, Relaxed);
        let Some(cost) = self.cost(1) else { return true };
        let pay = |until: u64| Some(until.max(now) + cost).filter(|until| *until <= now + self.burst);
        self.paid_until.try_update(Relaxed, Relaxed, pay).is_ok()
    }

    /// How long until the debt is paid, if there is any.
    #[inline]
    pub fn debt(&self, now: u64) -> Option<u64> {
        self.rate()?;
        Some(self.paid_until.load(Relaxed).saturating_sub(now + self.burst)).filter(|debt| *debt > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_waits_out_his_debt_gets_the_rate() {
        let budget = RateBudget::new(100);
        budget.set_rate(Some(1_000_000));
        let mut now = SECOND;
        while now < 61 * SECOND {
            budget.charge(70_000, now);
            now += budget.debt(now).unwrap_or(0);
        }
        assert!((60_000_000..60_200_000).contains(&budget.total()), "{}", budget.total());
        budget.charge(u64::MAX / 2, now);
        assert!(budget.debt(now) < Some(MAX_DEBT));
        budget.set_rate(Some(2_000_000));
        assert_eq!(budget.debt(now), None);
    }

    #[test]
    fn what_is_refused_costs_nothing() {
        let budget = RateBudget::new(1_000);
        budget.set_rate(Some(20));
        let admitted = (0..10_000).filter(|ms| budget.try_charge(SECOND + ms * 1_000_000)).count();
        assert_eq!(admitted, 20 + 199, "a burst, then the rate");
    }
}
