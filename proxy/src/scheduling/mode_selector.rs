//! Measures two modes alternately and keeps the faster one for a while.
//!
//! The cost of wake-ups and the length of time slices vary too much between machines, and over time, for a
//! fixed choice.

use std::time::Duration;

/// Length of one measurement.
const WINDOW: Duration = Duration::from_millis(20);
/// Measurements per mode.
const TRIES: u32 = 8;
/// How long a choice is kept.
const SETTLED: Duration = Duration::from_secs(5);

/// Per thread. Times count from a fixed origin.
#[derive(Clone, Copy, Debug)]
pub struct ModeSelector {
    /// Below this many messages per second, the default mode is used.
    many: u64,
    is_usual: bool,
    served: u32,
    since: Duration,
    phase: Phase,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// Summed message rates per mode, and the number of windows.
    Trying {
        usual: u64,
        other: u64,
        counted: u32,
    },
    Settled {
        until: Duration,
    },
}

const BEGIN: Phase = Phase::Trying { usual: 0, other: 0, counted: 0 };

impl ModeSelector {
    pub const fn new(many: u64) -> ModeSelector {
        ModeSelector { many, is_usual: true, served: 0, since: Duration::ZERO, phase: BEGIN }
    }

    /// Counts messages and returns whether to use the default mode next.
    #[inline]
    pub fn served(&mut self, messages: u32, now: Duration) -> bool {
        self.served += messages;
        let time = now.saturating_sub(self.since);
        if time >= WINDOW {
            let a_second = u64::from(self.served) * 1_000_000 / time.as_micros() as u64;
            (self.served, self.since) = (0, now);
            self.is_usual = self.choose(a_second, now);
        }
        self.is_usual
    }

    fn choose(&mut self, a_second: u64, now: Duration) -> bool {
        let are_many = a_second >= self.many;
        match &mut self.phase {
            Phase::Settled { until } if are_many && now < *until => return self.is_usual,
            // Only the default mode shows the load; the other may simply be slow.
            Phase::Trying { usual, other, counted } if are_many || !self.is_usual => {
                *(if self.is_usual { &mut *usual } else { &mut *other }) += a_second;
                *counted += 1;
                if *counted < 2 * TRIES {
                    return !self.is_usual;
                }
                let is_usual = *other <= *usual;
                self.phase = Phase::Settled { until: now + SETTLED };
                return is_usual;
            }
            _ => {}
        }
        self.phase = BEGIN;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Time spent in the other mode during twenty seconds, if it serves `better` times the default's rate
    /// `a_second`.
    fn other(trial: &mut ModeSelector, a_second: f64, better: f64) -> f64 {
        let (mut time, mut other, mut is_usual) = (0.0, 0.0, true);
        while time < 20.0 {
            let step = 1.0 / if is_usual { a_second } else { a_second * better };
            time += step;
            other += if is_usual { 0.0 } else { step };
            is_usual = trial.served(1, Duration::from_secs_f64(time));
        }
        other / 20.0
    }

    #[test]
    fn the_faster_mode_is_kept() {
        let new = || ModeSelector::new(5_000);
        assert!(other(&mut new(), 20_000.0, 1.2) > 0.95);
        assert!(other(&mut new(), 5_100.0, 1.2) > 0.95);
        assert_eq!(other(&mut new(), 4_900.0, 1.2), 0.0, "there are few");
        for worse in [0.9, 0.1] {
            let tries = other(&mut new(), 20_000.0, worse);
            assert!(0.0 < tries && tries < 0.05, "{worse}: {tries}");
        }
    }

    #[test]
    fn low_load_restores_the_default_mode() {
        let mut trial = ModeSelector::new(5_000);
        assert!(other(&mut trial, 20_000.0, 1.2) > 0.95);
        assert!(!trial.is_usual);
        assert!(trial.served(10, Duration::from_secs(21)));
    }
}
