//! Fair queueing of tenants by deficit round robin (Shreedhar and Varghese, SIGCOMM 1995).
//!
//! A tenant pays for the time that it holds the resource, so longer transactions mean fewer turns and asking
//! more often gains nothing. A turn is charged its tenant's recent average when it begins, and the difference
//! when it ends.

use quorate_model::ServerId;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Credit per tenant and round, in microseconds.
const QUANTUM: i64 = 10_000;
/// Maximum charge per turn, in microseconds, so that an hour-long turn does not lock a tenant out for an
/// hour.
const MAX_CHARGE: i64 = 10_000_000;
/// Estimate of a tenant's first turn, in microseconds.
const FIRST_GUESS: i64 = 1_000;

/// The waiting tenants and their balances.
#[derive(Debug, Default)]
pub struct FairQueue {
    /// Waiting tenants; the first is served until its balance is used up.
    ring: VecDeque<ServerId>,
    accounts: BTreeMap<ServerId, Account>,
}

#[derive(Debug)]
struct Account {
    balance: i64,
    /// Moving average of a turn's duration.
    average: i64,
    /// Turns in progress.
    open: u32,
}

impl FairQueue {
    /// Marks the tenant as waiting.
    pub fn wait(&mut self, tenant: ServerId) {
        if !self.ring.contains(&tenant) {
            self.ring.push_back(tenant);
        }
        self.account(tenant);
    }

    /// Marks the tenant as no longer waiting. Its unused credit is forfeited.
    pub fn stop_waiting(&mut self, tenant: ServerId) {
        self.ring.retain(|waiting| *waiting != tenant);
        if let Some(account) = self.accounts.get_mut(&tenant) {
            account.balance = account.balance.min(0);
        }
        if self.ring.is_empty() {
            // Without contention, debts are cleared.
            self.accounts.retain(|_, account| account.open > 0);
            self.accounts.values_mut().for_each(|account| account.balance = 0);
        }
    }

    /// Selects the next waiting tenant that can be served.
    pub fn next(&mut self, can_be_served: impl Fn(ServerId) -> bool) -> Option<ServerId> {
        let able: Vec<ServerId> = self.ring.iter().copied().filter(|tenant| can_be_served(*tenant)).collect();
        if let Some(tenant) = able.iter().find(|tenant| self.balance(**tenant) > 0) {
            return Some(*tenant);
        }
        // Skips as many rounds as one tenant needs to reach a positive balance.
        let rounds = able.iter().map(|tenant| -self.balance(*tenant) / QUANTUM + 1).min()?;
        for tenant in &able {
            self.account(*tenant).balance += rounds * QUANTUM;
        }
        able.into_iter().find(|tenant| self.balance(*tenant) > 0)
    }

    /// Starts a turn and charges its estimate.
    pub fn begin(&mut self, tenant: ServerId) {
        let account = self.account(tenant);
        account.open += 1;
        let usual = account.average;
        self.charge(tenant, usual);
    }

    /// Ends a turn and corrects the charge.
    pub fn end(&mut self, tenant: ServerId, took: Duration) {
        let took = i64::try_from(took.as_micros()).unwrap_or(MAX_CHARGE).clamp(1, MAX_CHARGE);
        let account = self.account(tenant);
        let charged = account.average;
        account.open = account.open.saturating_sub(1);
        account.average += (took - account.average) / 8;
        let is_over = account.open == 0;
        if self.ring.is_empty() {
            if is_over {
                self.accounts.remove(&tenant);
            }
            return;
        }
        self.charge(tenant, took - charged);
    }

    fn charge(&mut self, tenant: ServerId, cost: i64) {
        let account = self.account(tenant);
        account.balance -= cost;
        if account.balance <= 0
            && let Some(at) = self.ring.iter().position(|waiting| *waiting == tenant)
        {
            // Its turn in this round is over.
            self.ring.remove(at);
            self.ring.push_back(tenant);
        }
    }

    fn account(&mut self, tenant: ServerId) -> &mut Account {
        self.accounts.entry(tenant).or_insert(Account { balance: 0, average: FIRST_GUESS, open: 0 })
    }

    fn balance(&self, tenant: ServerId) -> i64 {
        self.accounts.get(&tenant).map_or(0, |account| account.balance)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ServerId = ServerId(1);
    const B: ServerId = ServerId(2);
    const C: ServerId = ServerId(3);

    /// Serves `count` turns of the given milliseconds in sequence. Returns the turns per tenant.
    fn serve(turns: &mut FairQueue, of: &[(ServerId, u64)], count: usize) -> BTreeMap<ServerId, u64> {
        let mut served = BTreeMap::new();
        for _ in 0..count {
            let Some(tenant) = turns.next(|_| true) else { break };
            turns.begin(tenant);
            let ms = of.iter().find(|(who, _)| *who == tenant).map_or(1, |(_, ms)| *ms);
            turns.end(tenant, Duration::from_millis(ms));
            *served.entry(tenant).or_default() += 1;
        }
        served
    }

    #[test]
    fn a_tenant_with_long_turns_gets_fewer_of_them() {
        let mut turns = FairQueue::default();
        for tenant in [A, B, C] {
            turns.wait(tenant);
        }
        let served = serve(&mut turns, &[(A, 1), (B, 10), (C, 100)], 12_000);
        let time = |tenant, ms| (served[&tenant] * ms) as f64;
        let (a, b, c) = (time(A, 1), time(B, 10), time(C, 100));
        for (name, one) in [("b", b), ("c", c)] {
            assert!((0.9..1.1).contains(&(one / a)), "{name}: {served:?}");
        }
    }

    #[test]
    fn a_waiting_tenant_is_served_within_a_round() {
        let mut turns = FairQueue::default();
        turns.wait(A);
        serve(&mut turns, &[(A, 1)], 1_000);
        turns.wait(B);
        let served = serve(&mut turns, &[(A, 1), (B, 1)], 25);
        assert!(served.get(&B).is_some_and(|n| *n >= 5), "{served:?}");
    }

    #[test]
    fn many_turns_at_once_are_charged_before_they_are_over() {
        let mut turns = FairQueue::default();
        turns.wait(A);
        // Its turns take long.
        serve(&mut turns, &[(A, 50)], 50);
        turns.wait(B);
        let mut begun = BTreeMap::<ServerId, u32>::new();
        for _ in 0..20 {
            let tenant = turns.next(|_| true).unwrap_or(C);
            turns.begin(tenant);
            *begun.entry(tenant).or_default() += 1;
        }
        assert!(begun[&B] >= 10, "{begun:?}");
    }

    #[test]
    fn blocked_tenants_are_skipped_and_idle_ones_evicted() {
        let mut turns = FairQueue::default();
        assert_eq!(turns.next(|_| true), None);
        turns.wait(A);
        turns.wait(B);
        assert_eq!(turns.next(|tenant| tenant == B), Some(B));
        assert_eq!(turns.next(|_| false), None);
        turns.begin(B);
        turns.stop_waiting(A);
        turns.stop_waiting(B);
        assert_eq!(turns.next(|_| true), None);
        turns.end(B, Duration::from_secs(5));
        assert!(turns.accounts.is_empty());
    }
}
