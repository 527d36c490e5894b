//! The delay between attempts that keep failing.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

static PROCESS_SEED: AtomicU64 = AtomicU64::new(0);

/// Makes this process's delays differ from those of other nodes. Simulations leave the seed at zero.
pub fn seed_jitter(seed: u64) {
    PROCESS_SEED.store(seed, Relaxed);
}

/// A delay that doubles with each failure, up to a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    first: Duration,
    limit: Duration,
    failures: u32,
    seed: u64,
}

impl Backoff {
    pub const fn new(first: Duration, limit: Duration) -> Backoff {
        Backoff { first, limit, failures: 0, seed: 0 }
    }

    /// Backoffs with different seeds have different jitter.
    pub fn seeded(self, seed: impl Hash) -> Backoff {
        Backoff { seed: hash(seed), ..self }
    }

    /// The delay after so many failures in a row, without jitter, for pure decisions. Zero failures count as one.
    pub fn delay_after(&self, failures: u32) -> Duration {
        self.first.saturating_mul(2u32.saturating_pow(failures.saturating_sub(1))).min(self.limit)
    }

    /// Counts a failure and returns the delay, which jitter shortens by up to a quarter.
    pub fn next_delay(&mut self) -> Duration {
        self.failures = self.failures.saturating_add(1);
        let delay = self.delay_after(self.failures);
        let thousandths = hash((PROCESS_SEED.load(Relaxed), self.seed, self.failures)) % 250;
        delay - delay / 1_000 * thousandths as u32
    }

    /// Counts a failure and sleeps for the delay.
    pub async fn wait(&mut self) {
        tokio::time::sleep(self.next_delay()).await;
    }

    /// The delay between checks of something that is about to finish: an eighth of the wait so far, within the bounds.
    /// Doubling could make the whole wait twice as long.
    pub fn poll_delay(&self, waited: Duration) -> Duration {
        (waited / 8).min(self.limit).max(self.first)
    }

    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
