//! Detects from samples that a standby has stopped receiving or replaying WAL.

use quorate_model::Lsn;
use quorate_tasks::Backoff;
use std::time::Duration;

const RESUME_BACKOFF: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(320));

/// One sample of a running standby.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReplaySample {
    pub paused: bool,
    /// The walreceiver flushes nothing of what it is sent, or has not noticed that its stream ended.
    pub receiver_hangs: bool,
    pub streaming: bool,
    pub received: Option<Lsn>,
    pub replayed: Option<Lsn>,
}

impl ReplaySample {
    /// A walreceiver that waits for the rest of a message looks hung, but it only lacks its stream.
    pub fn over_broken_path(self) -> ReplaySample {
        ReplaySample { receiver_hangs: false, streaming: self.streaming && !self.receiver_hangs, ..self }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayFault {
    Paused,
    ReceiverHangs,
    NoStream,
    Stalled,
}

impl ReplayFault {
    pub fn describe(self) -> &'static str {
        match self {
            Self::Paused => "its replay is paused",
            Self::ReceiverHangs => "its walreceiver hangs",
            Self::NoStream => "no log arrives from the primary",
            Self::Stalled => "its replay does not advance",
        }
    }

    fn reported_after(self) -> Duration {
        Duration::from_secs(match self {
            Self::Paused => 0,
            Self::ReceiverHangs => 2,
            Self::NoStream => 10,
            // One record may take long to arrive or to replay.
            Self::Stalled => 60,
        })
    }
}

#[derive(Debug, Default)]
pub struct ReplayWatch {
    /// The fault of the latest samples, and for how long they have shown it.
    fault: Option<(ReplayFault, Duration)>,
    replayed: Option<Lsn>,
    /// The pauses that were ended since replay last reached a new position. Each doubles the wait for the next.
    repairs: u32,
    farthest: Option<Lsn>,
}

impl ReplayWatch {
    /// Takes a sample, `interval` after the last, and returns the fault to report. `follows`: it has a primary to follow.
    pub fn observe(
        &mut self,
        sample: ReplaySample,
        follows: bool,
        interval: Duration,
    ) -> Option<ReplayFault> {
        let stands = std::mem::replace(&mut self.replayed, sample.replayed) == sample.replayed && follows;
        if sample.replayed > self.farthest {
            (self.farthest, self.repairs) = (sample.replayed, 0);
        }
        let found = [
            (sample.paused, ReplayFault::Paused),
            (sample.receiver_hangs, ReplayFault::ReceiverHangs),
            (stands && !sample.streaming, ReplayFault::NoStream),
            (stands && sample.received > sample.replayed, ReplayFault::Stalled),
        ];
        let before = self.fault.take();
        let (_, fault) = found.into_iter().find(|(holds, _)| *holds)?;
        let lasted = before
            .filter(|(known, _)| *known == fault)
            .map_or(Duration::ZERO, |(_, lasted)| lasted + interval);
        self.fault = Some((fault, lasted));
        (lasted >= fault.reported_after()).then_some(fault)
    }

    /// Whether to end a pause now. A standby without a primary may be needed for an election, which
    /// cannot get its position while replay is paused. All other faults follow the order of repairs.
    pub fn take_repair(&mut self, follows: bool) -> bool {
        let Some((ReplayFault::Paused, lasted)) = self.fault else { return false };
        let due = !follows || lasted >= RESUME_BACKOFF.delay_after(self.repairs + 1);
        if due {
            (self.fault, self.repairs) = (None, self.repairs + 1);
        }
        due
    }

    pub fn has_fault(&self) -> bool {
        self.fault.is_some()
    }

    /// The standby could not be sampled.
    pub fn interrupt(&mut self) {
        self.fault = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const IDLE: ReplaySample = ReplaySample {
        paused: false,
        receiver_hangs: false,
        streaming: true,
        received: Some(Lsn(9)),
        replayed: Some(Lsn(9)),
    };

    /// When the fault is first reported, and when a pause is ended, over 150 s of equal samples.
    fn course(sample: ReplaySample, follows: bool) -> (Option<(u32, ReplayFault)>, Vec<u32>) {
        let (mut watch, mut first, mut repairs) = (ReplayWatch::default(), None, Vec::new());
        watch.observe(IDLE, true, SECOND);
        for second in 0..150 {
            first = first.or(watch.observe(sample, follows, SECOND).map(|fault| (second, fault)));
            repairs.extend(watch.take_repair(follows).then_some(second));
        }
        (first, repairs)
    }

    #[test]
    fn faults_are_reported_once_they_last() {
        use ReplayFault::*;
        assert_eq!(course(IDLE, true), (None, vec![]));
        assert_eq!(
            course(ReplaySample { receiver_hangs: true, ..IDLE }, true),
            (Some((2, ReceiverHangs)), vec![])
        );
        assert_eq!(course(ReplaySample { streaming: false, ..IDLE }, true), (Some((10, NoStream)), vec![]));
        assert_eq!(
            course(ReplaySample { received: Some(Lsn(99)), ..IDLE }, true),
            (Some((60, Stalled)), vec![])
        );
    }

    #[test]
    fn a_broken_link_is_not_blamed_on_the_walreceiver() {
        let waiting = ReplaySample { receiver_hangs: true, ..IDLE };
        assert_eq!(course(waiting.over_broken_path(), true).0, Some((10, ReplayFault::NoStream)));
        assert_eq!(course(IDLE.over_broken_path(), true).0, None);
    }

    #[test]
    fn an_election_ends_a_pause_at_once_and_expects_no_stream() {
        let paused = ReplaySample { paused: true, ..IDLE };
        assert_eq!([true, false].map(|follows| course(paused, follows).1[0]), [10, 0]);
        assert_eq!(course(ReplaySample { streaming: false, ..IDLE }, false), (None, vec![]));
    }

    #[test]
    fn a_standby_that_replays_its_own_log_needs_no_stream() {
        let mut watch = ReplayWatch::default();
        for lsn in 0..100 {
            let sample = ReplaySample { replayed: Some(Lsn(lsn)), ..ReplaySample::default() };
            assert_eq!(watch.observe(sample, true, SECOND), None);
        }
    }
}
