//! Turns the probes of one peer into the state of the link.

use super::observation::LinkState;
use quorate_model::LinkFault;

/// A shorter wait is not reported.
const FAILING_AFTER_MS: u64 = 500;
/// A node's links recover one by one, and the last must not look like a cut between two sound nodes.
const UNSTEADY_MS: u64 = 4_000;
const STAYS_SLOW_AFTER_MS: u64 = 5_000;
/// A call on a new connection takes this many round trips.
const ROUND_TRIPS: u64 = 4;
/// The limits already allow for a round trip of this length.
const NEAR_MS: u64 = 5;
/// A probe's padding takes this long at about 2.5 Mbit/s. A retransmission takes longer.
const SLOW_PADDING_MS: u64 = 60;
/// A probe's padding takes this long at about 2.5 Mbit/s in one direction. A busy node also causes such delays, but
/// it delays small calls as often, and answers some probes at once.
pub(super) const COSTLY_PADDING_MS: u64 = 30;
/// A link is slow once this many of its last eight padded probes were late. It stays slow while half as many are.
const COSTLY_PROBES: u32 = 6;
/// A link that has stalled for this long is slow if it goes on answering late.
const LONG_STALL_MS: u64 = 1_250;
/// A round trip that has grown by this much is spent in a queue.
const SLOW_QUEUE_MS: u64 = 400;
/// A link is unsteady, or slow, once so many of its last eight probes were slow.
const UNSTEADY_PROBES: u32 = 2;
const SLOW_PROBES: u32 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProbeOutcome {
    /// `small_ms` is the time of a call without padding.
    Answered {
        took_ms: u64,
        small_ms: u64,
    },
    /// Only a new connection has answered.
    AnsweredAnew,
    /// The peer has only just started, or is stopping.
    Refused,
    Failed(LinkFault),
}

#[derive(Default)]
pub(super) struct LinkHistory {
    has_answered: bool,
    /// The time since the first probe that has not succeeded.
    waited_ms: Option<u64>,
    fault: Option<LinkFault>,
    unsteady_ms: u64,
    /// The mask has one bit for each of the last eight probes.
    slow_probes: u8,
    /// This mask marks the probes with costly padding. One fast probe clears it.
    costly_probes: u8,
    /// The sum of the long waits since the last two prompt answers in a row. A lossy link answers now and then.
    stalled_ms: u64,
    is_slow: bool,
    slow_ms: u64,
    fastest_ms: Option<u64>,
    /// This much of a wait is explained by the peer's distance.
    pub allowance_ms: u64,
}

impl LinkHistory {
    pub fn begin_probe(&mut self) {
        self.waited_ms.get_or_insert(0);
    }

    pub fn advance(&mut self, step_ms: u64) {
        self.waited_ms = self.waited_ms.map(|waited| waited + step_ms);
        self.slow_ms = if self.is_slow { self.slow_ms + step_ms } else { 0 };
        self.unsteady_ms =
            if self.stays_slow() { UNSTEADY_MS } else { self.unsteady_ms.saturating_sub(step_ms) };
    }

    fn stays_slow(&self) -> bool {
        self.slow_ms >= STAYS_SLOW_AFTER_MS
    }

    /// A probe may take `slack_ms` longer before it counts as slow.
    pub fn record(&mut self, outcome: ProbeOutcome, slack_ms: u64) {
        match outcome {
            ProbeOutcome::Answered { took_ms, small_ms } => {
                let fastest_ms = self.fastest_ms.unwrap_or(small_ms).min(small_ms);
                self.fastest_ms = Some(fastest_ms);
                self.allowance_ms = ROUND_TRIPS * small_ms.saturating_sub(NEAR_MS);
                // Neither test holds for a distant node, whose round trips are all alike.
                let is_narrow = took_ms > 3 * small_ms + SLOW_PADDING_MS + slack_ms;
                let is_queued = took_ms > 3 * fastest_ms + SLOW_QUEUE_MS + slack_ms;
                let is_costly = took_ms > small_ms + 2 * fastest_ms + COSTLY_PADDING_MS + slack_ms / 4;
                let earlier = if took_ms > COSTLY_PADDING_MS { self.costly_probes << 1 } else { 0 };
                self.costly_probes = earlier | u8::from(is_costly);
                self.record_answer(is_narrow || is_queued, slack_ms);
            }
            ProbeOutcome::AnsweredAnew => self.record_answer(true, slack_ms),
            ProbeOutcome::Refused => *self = LinkHistory::default(),
            // A slow link also lets only the smallest packets through in time.
            ProbeOutcome::Failed(LinkFault::LargePackets) if self.is_slow => {
                self.fault = Some(LinkFault::Slow)
            }
            ProbeOutcome::Failed(fault) => self.fault = Some(fault),
        }
    }

    fn record_answer(&mut self, was_slow: bool, slack_ms: u64) {
        let has_failed = self.fault.take().is_some();
        if has_failed {
            self.unsteady_ms = UNSTEADY_MS;
        }
        self.has_answered = true;
        let waited_ms = self.waited_ms.take().unwrap_or(0).saturating_sub(self.allowance_ms + slack_ms);
        self.slow_probes = (self.slow_probes << 1) | u8::from(was_slow || has_failed);
        let costly_limit = if self.is_slow { COSTLY_PROBES / 2 } else { COSTLY_PROBES };
        if self.costly_probes.count_ones() >= costly_limit {
            self.slow_probes |= self.costly_probes;
        }
        let has_relapsed = was_slow && self.stalled_ms >= LONG_STALL_MS;
        if self.slow_probes.trailing_zeros() >= 2 {
            self.stalled_ms = 0;
        } else if waited_ms >= FAILING_AFTER_MS {
            self.stalled_ms = LONG_STALL_MS.min(self.stalled_ms + waited_ms);
        }
        let limit = if self.is_slow || has_relapsed { UNSTEADY_PROBES } else { SLOW_PROBES };
        self.is_slow = self.slow_probes.count_ones() >= limit;
    }

    pub fn has_failed(&self) -> bool {
        self.fault.is_some()
    }

    pub fn has_slow_probes(&self) -> bool {
        self.slow_probes != 0 || self.costly_probes != 0
    }

    pub fn state(&self) -> Option<LinkState> {
        let for_ms = self.waited_ms.unwrap_or(0).saturating_sub(self.allowance_ms);
        // A slow link stays slow while it drops a few probes, so that its node's verdict does not come and go.
        if self.is_slow && for_ms < UNSTEADY_MS {
            return Some(if self.stays_slow() { LinkState::StaysSlow } else { LinkState::Slow });
        }
        if for_ms >= FAILING_AFTER_MS {
            let for_ms = for_ms + self.stalled_ms;
            return Some(LinkState::Failing { fault: self.fault.unwrap_or(LinkFault::NoAnswer), for_ms });
        }
        if self.unsteady_ms > 0 || self.slow_probes.count_ones() >= UNSTEADY_PROBES {
            return Some(LinkState::Unsteady);
        }
        self.has_answered.then_some(LinkState::Works)
    }
}
