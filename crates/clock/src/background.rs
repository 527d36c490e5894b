//! Keeps the daemon's own backups, restore tests and scrubs within their share of the CPUs.
//!
//! The daemon's cgroup outranks every tenant, and a nice value counts only within a cgroup. Version 2 cannot move single
//! threads elsewhere, so these threads sleep instead, in proportion to the CPU time that they have used.

use rustix::time::{ClockId, clock_gettime};
use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// Shorter debts are left for later, and longer ones are paid in parts, because callers have deadlines.
const SLEEPS: std::ops::Range<Duration> = Duration::from_millis(10)..Duration::from_secs(1);
const MAX_DEBT_NS: u64 = 10_000_000_000;

static SHARE: CpuShare = CpuShare::unlimited();

thread_local! {
    /// On a background thread, its CPU time as of its last charge.
    static CHARGED: Cell<Option<u64>> = const { Cell::new(None) };
}

struct CpuShare {
    /// Zero: unlimited.
    millicores: AtomicU64,
    paid_until: AtomicU64,
}

impl CpuShare {
    const fn unlimited() -> CpuShare {
        CpuShare { millicores: AtomicU64::new(0), paid_until: AtomicU64::new(0) }
    }

    /// For CPU time that was used until `now`. Returns the debt.
    fn charge(&self, used_ns: u64, now: u64) -> Duration {
        let Some(cost) = used_ns.saturating_mul(1_000).checked_div(self.millicores.load(Relaxed)) else {
            return Duration::ZERO;
        };
        let after = |until: u64| (until.max(now.saturating_sub(used_ns)) + cost).min(now + MAX_DEBT_NS);
        let before = self.paid_until.try_update(Relaxed, Relaxed, |until| Some(after(until)));
        Duration::from_nanos(after(before.unwrap_or(0)).saturating_sub(now))
    }
}

/// Thousandths of a CPU for all background threads together. `None` while no tenant waits for a CPU.
pub fn set_share(millicores: Option<u64>) {
    SHARE.millicores.store(millicores.unwrap_or(0), Relaxed);
}

/// Makes the calling thread a background thread.
pub fn begin_thread() {
    CHARGED.set(Some(thread_cpu_ns()));
}

/// Blocking on a background thread that is beyond the share. It does nothing on others.
pub fn pace() {
    let Some(before) = CHARGED.get() else { return };
    let now = thread_cpu_ns();
    CHARGED.set(Some(now));
    let debt = SHARE.charge(now.saturating_sub(before), crate::boot_now());
    if debt >= SLEEPS.start {
        std::thread::sleep(debt.min(SLEEPS.end));
    }
}

/// Blocking. Runs background work on any thread.
pub fn paced<T>(work: impl FnOnce() -> T) -> T {
    let before = CHARGED.replace(Some(thread_cpu_ns()));
    let result = work();
    pace();
    CHARGED.set(before.and(CHARGED.get()));
    result
}

fn thread_cpu_ns() -> u64 {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).map_or(0, crate::nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_that_sleeps_its_debts_gets_the_share() {
        let (share, mut now) = (CpuShare::unlimited(), 1_000_000_000);
        assert_eq!(share.charge(5_000_000, now), Duration::ZERO);
        share.millicores.store(250, Relaxed);
        for _ in 0..100 {
            now += 5_000_000;
            now += crate::nanos(share.charge(5_000_000, now));
        }
        assert_eq!(now, 3_000_000_000, "half a second of CPU time took two seconds");
    }
}
