//! Limits cancel requests with wrong keys. A key of protocol 3.0 has only 22 random bits.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// Of one address in a period. Requests that are still under way count too.
const MAX_GUESSES: u32 = 1_000;
const PERIOD: Duration = Duration::from_secs(100);
/// Further addresses share one count.
const MAX_ADDRESSES: usize = 16_384;

#[derive(Debug, Default)]
pub struct CancelGuesses {
    began: Duration,
    counts: BTreeMap<Option<IpAddr>, u32>,
}

impl CancelGuesses {
    /// Counts a request as a guess, and returns whether it may be tried.
    pub fn admit(&mut self, address: Option<IpAddr>, now: Duration) -> bool {
        if now >= self.began + PERIOD {
            *self = CancelGuesses { began: now, counts: BTreeMap::new() };
        }
        let count = self.count(address);
        let is_admitted = *count < MAX_GUESSES;
        *count += u32::from(is_admitted);
        is_admitted
    }

    /// Its key was right.
    pub fn acquit(&mut self, address: Option<IpAddr>) {
        let count = self.count(address);
        *count = count.saturating_sub(1);
    }

    fn count(&mut self, address: Option<IpAddr>) -> &mut u32 {
        let has_room = self.counts.len() < MAX_ADDRESSES || self.counts.contains_key(&address);
        self.counts.entry(address.filter(|_| has_room)).or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_wrong_keys_count_and_only_for_a_period() {
        let (mut guesses, address) = (CancelGuesses::default(), Some(IpAddr::from([192, 0, 2, 1])));
        for _ in 0..2 * MAX_GUESSES {
            assert!(guesses.admit(address, PERIOD));
            guesses.acquit(address);
        }
        let tried = (0..2 * MAX_GUESSES).filter(|_| guesses.admit(address, PERIOD)).count();
        assert_eq!(tried, MAX_GUESSES as usize);
        assert!(guesses.admit(None, PERIOD) && guesses.admit(address, 2 * PERIOD));
    }
}
