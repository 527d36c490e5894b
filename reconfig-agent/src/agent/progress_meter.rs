//! Judges a primary by how long its commits and logins wait. Pure.
//!
//! A standby that acknowledges too little is checked: its node reconnects a silent tunnel, and says whether the
//! standby is ready for more WAL. The primary is to blame if ready standbys still get none, or if it cannot reach
//! them. If they are stopped or slow, a move would not help.

use quorate_model::{Configuration, Lsn, ReplicaId};
use quorate_tasks::Backoff;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use tokio::time::Instant;

const CHECK_AFTER: Duration = Duration::from_secs(1);
const STALLED_AFTER: Duration = Duration::from_millis(2_500);
/// A new tunnel gets this long to work before the next check replaces it.
const RECONNECT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(1_250), Duration::from_secs(8));
/// This paces the checks of a standby that is not ready or does not answer.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(4));
/// A standby that takes so many bytes a second makes progress, however far a bulk load is ahead.
const HEALTHY_RATE: u128 = 256 << 10;
/// After a long outage, a standby need not make up for more than this.
const RATE_WINDOW: Duration = Duration::from_secs(8);
const MAX_MARKS: usize = 256;
/// Commits are slow once so many of the last eight samples have found them paused.
const SLOW_SAMPLES: u32 = 4;

pub struct ProgressSample<'a> {
    pub configuration: &'a Configuration,
    /// The end of the WAL on the primary's disk.
    pub flushed: Lsn,
    pub acknowledged: BTreeMap<ReplicaId, Lsn>,
    pub disconnected: BTreeSet<ReplicaId>,
    pub flush_wait: Duration,
    pub backend_wait: Duration,
    /// Refused logins count as a wait. They make the primary impaired and not stalled, because it can stop in order.
    pub refused_for: Duration,
}

/// See the fields of [`quorate_model::ReplicaDetails`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProgressReading {
    pub quorum_wait_ms: u64,
    pub commit_pause_ms: u64,
    pub backend_wait_ms: u64,
    pub is_stalled: bool,
    /// Commits keep pausing, and load does not explain it. This is only reported, and moves nothing.
    pub is_slow: bool,
}

/// A check that is due. Its outcome goes to [`ProgressMeter::checked`].
#[derive(Clone, Copy, Debug)]
pub struct DueCheck {
    pub standby: ReplicaId,
    /// Commits have paused for longer than a reconnect takes.
    pub is_urgent: bool,
    since: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TunnelCheckOutcome {
    /// The standby waits for WAL, and has received so many bytes.
    Ready(u64),
    /// The standby's node has missed an urgent check, although a majority works. The coordinator knows if it is down.
    Unreachable,
    Inconclusive,
}

/// What is known of a standby since it last made progress.
struct StandbyWindow {
    since: Instant,
    acknowledged: Lsn,
    /// The standby could have had this much at that time.
    goal: Lsn,
    /// The time of the next check, or `None` while one is under way.
    check_at: Option<Instant>,
    /// The time of the last check and the bytes received until then, if the standby was ready.
    received: Option<(Instant, u64)>,
    /// The number of consecutive checks that found the standby ready, with too little WAL between them.
    ready_checks: u32,
    /// The number of consecutive checks that found the standby unreachable.
    failed_checks: u32,
}

impl StandbyWindow {
    fn is_unfed(&self) -> bool {
        self.ready_checks >= 2 || self.failed_checks >= 2
    }
}

/// The meter of one primary in one term.
#[derive(Default)]
pub struct ProgressMeter {
    patience: Duration,
    /// The ends of WAL that no quorum has, each with the time since which it has waited.
    marks: VecDeque<(Lsn, Instant)>,
    /// When the quorum last passed one of them.
    passed_at: Option<Instant>,
    standbys: BTreeMap<ReplicaId, StandbyWindow>,
    was_overdue: bool,
    /// The mask has one bit for each of the last eight samples.
    paused_samples: u8,
    reading: ProgressReading,
}

impl ProgressMeter {
    pub fn new(patience: Duration) -> ProgressMeter {
        ProgressMeter { patience, ..ProgressMeter::default() }
    }

    pub fn reading(&self) -> ProgressReading {
        self.reading
    }

    /// Takes a sample. `is_excused` tells whether load explains a wait that is past its limit by so much.
    pub fn observe(
        &mut self,
        sample: &ProgressSample<'_>,
        now: Instant,
        is_excused: impl Fn(Duration) -> bool,
    ) {
        let configuration = sample.configuration;
        let reached = configuration.reached_by_quorum(|voter| Some(sample.acknowledged.get(&voter)?.0));
        let on_quorum = if configuration.is_lone() { sample.flushed } else { Lsn(reached.unwrap_or(0)) };
        let replication_wait = self.oldest_wait(sample.flushed, on_quorum, now);
        let pause = self.passed_at.map_or(replication_wait, |at| replication_wait.min(now - at));
        self.follow_standbys(sample, on_quorum, now);

        let mut own_wait = sample.flush_wait.max(sample.backend_wait);
        if self.withholds_wal(configuration, now) {
            own_wait = own_wait.max(replication_wait);
        }
        let excess = own_wait.checked_sub(STALLED_AFTER + self.patience);
        let is_overdue = excess.is_some_and(|excess| self.reading.is_stalled || !is_excused(excess));
        let commit_pause = pause.max(sample.flush_wait);
        self.paused_samples = (self.paused_samples << 1) | u8::from(commit_pause > self.patience);
        let keeps_pausing = self.paused_samples.count_ones() >= SLOW_SAMPLES;
        let is_slow = keeps_pausing && (self.reading.is_slow || !is_excused(Duration::ZERO));
        if keeps_pausing && !is_slow {
            // Excused pauses must not count once the excuse has ended.
            self.paused_samples = 0;
        }
        self.reading = ProgressReading {
            quorum_wait_ms: replication_wait.max(sample.flush_wait).as_millis() as u64,
            commit_pause_ms: commit_pause.as_millis() as u64,
            backend_wait_ms: sample.backend_wait.max(sample.refused_for).as_millis() as u64,
            // One sample proves nothing, because the daemon may just have been suspended.
            is_stalled: is_overdue && self.was_overdue,
            is_slow,
        };
        self.was_overdue = is_overdue;
    }

    fn oldest_wait(&mut self, flushed: Lsn, on_quorum: Lsn, now: Instant) -> Duration {
        if self.marks.front().is_some_and(|(end, _)| *end <= on_quorum) {
            self.passed_at = Some(now);
        }
        self.marks.retain(|(end, _)| *end > on_quorum);
        let marked = self.marks.back().map_or(on_quorum, |(end, _)| *end);
        if flushed > marked && self.marks.len() < MAX_MARKS {
            self.marks.push_back((flushed, now));
        }
        self.marks.front().map_or(Duration::ZERO, |(_, since)| now - *since)
    }

    fn follow_standbys(&mut self, sample: &ProgressSample<'_>, on_quorum: Lsn, now: Instant) {
        let voters = &sample.configuration.voters;
        let learners = sample.acknowledged.keys().filter(|standby| !voters.contains(standby));
        self.standbys
            .retain(|standby, _| voters.contains(standby) || sample.acknowledged.contains_key(standby));
        for standby in voters.iter().chain(learners) {
            let acknowledged = sample.acknowledged.get(standby).copied().unwrap_or_default();
            let has_advanced = |window: &StandbyWindow| {
                let keeps_up = acknowledged >= window.goal && !sample.disconnected.contains(standby);
                keeps_up || is_healthy_rate(acknowledged.since(window.acknowledged), now - window.since)
            };
            if self.standbys.get(standby).is_none_or(has_advanced) {
                // The tunnel holds a learner back to the quorum's position.
                let goal = if voters.contains(standby) { sample.flushed } else { on_quorum };
                let check_at = Some(now + CHECK_AFTER + self.patience);
                let window = StandbyWindow {
                    since: now,
                    acknowledged,
                    goal,
                    check_at,
                    received: None,
                    ready_checks: 0,
                    failed_checks: 0,
                };
                self.standbys.insert(*standby, window);
            }
        }
    }

    /// Whether too few voters make progress, and enough would if WAL reached them.
    fn withholds_wal(&self, configuration: &Configuration, now: Instant) -> bool {
        let voters = || configuration.voters.iter().filter_map(|voter| self.standbys.get(voter));
        let working = voters().filter(|voter| now - voter.since < CHECK_AFTER + self.patience).count();
        let unfed = voters().filter(|voter| voter.is_unfed()).count();
        let needed = configuration.k as usize;
        working < needed && working + unfed >= needed
    }

    /// Each check is put off by `delay`.
    pub fn take_due_checks(&mut self, now: Instant, delay: Duration) -> Vec<DueCheck> {
        let is_urgent =
            Duration::from_millis(self.reading.commit_pause_ms) >= 2 * CHECK_AFTER + self.patience;
        let mut due = Vec::new();
        for (standby, window) in &mut self.standbys {
            if window.check_at.take_if(|at| *at + delay <= now).is_some() {
                due.push(DueCheck { standby: *standby, is_urgent, since: window.since });
            }
        }
        due
    }

    /// Returns whether reconnecting has failed to help the standby.
    pub fn checked(&mut self, check: DueCheck, outcome: TunnelCheckOutcome, now: Instant) -> bool {
        let window = self.standbys.get_mut(&check.standby).filter(|window| window.since == check.since);
        let Some(window) = window else { return false };
        let received = if let TunnelCheckOutcome::Ready(bytes) = outcome { Some(bytes) } else { None };
        let has_failed = outcome == TunnelCheckOutcome::Unreachable;
        window.failed_checks = if has_failed { window.failed_checks.saturating_add(1) } else { 0 };
        window.ready_checks = match (window.received, received) {
            (_, None) => 0,
            // A new stream repeats its first segment, for which no acknowledgement advances.
            (Some((at, before)), Some(bytes)) if is_healthy_rate(bytes.saturating_sub(before), now - at) => 1,
            _ => window.ready_checks.saturating_add(1),
        };
        window.received = received.map(|bytes| (now, bytes));
        let pause = match window.ready_checks {
            0 => RETRY_BACKOFF.poll_delay(now - window.since),
            checks => RECONNECT_BACKOFF.delay_after(checks),
        };
        window.check_at = Some(now + pause);
        window.is_unfed()
    }
}

/// A standby's flush has the same limit as a primary's. `is_excused` tells whether load explains a longer wait.
pub fn is_standby_stuck(flush_wait: Duration, patience: Duration, is_excused: impl FnOnce() -> bool) -> bool {
    flush_wait >= STALLED_AFTER + patience && !is_excused()
}

fn is_healthy_rate(bytes: u64, within: Duration) -> bool {
    u128::from(bytes) * 1_000 >= HEALTHY_RATE * within.clamp(CHECK_AFTER, RATE_WINDOW).as_millis()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A primary with two voters. The functions take milliseconds.
    struct Trial {
        flushed: fn(u64) -> u64,
        acknowledged: fn(u64) -> [u64; 2],
        received: fn(u64) -> Option<u64>,
        flush_wait: fn(u64) -> u64,
        backend_wait: fn(u64) -> u64,
        refused_for: fn(u64) -> u64,
        is_connected: bool,
        is_reachable: bool,
        is_excused: bool,
        patience: Duration,
        check_delay: Duration,
    }

    #[derive(Default)]
    struct Outcome {
        /// The times at which the second voter was checked.
        checks: Vec<u64>,
        stalled_at: Option<u64>,
        last: ProgressReading,
    }

    const END: u64 = 1 << 30;
    const BLACK_HOLE: Trial = Trial {
        flushed: |_| END,
        acknowledged: |_| [0; 2],
        received: |_| Some(0),
        flush_wait: |_| 0,
        backend_wait: |_| 0,
        refused_for: |_| 0,
        is_connected: true,
        is_reachable: true,
        is_excused: false,
        patience: Duration::ZERO,
        check_delay: Duration::ZERO,
    };
    const IDLE: Trial = Trial { acknowledged: |_| [END; 2], ..BLACK_HOLE };

    fn run(trial: Trial) -> Outcome {
        let voters = [ReplicaId(2), ReplicaId(3)];
        let configuration = Configuration { primary: ReplicaId(1), voters: voters.into(), k: 1 };
        let began = Instant::now();
        let mut meter = ProgressMeter::new(trial.patience);
        let mut outcome = Outcome::default();
        for ms in (0..=10_000).step_by(250) {
            let now = began + Duration::from_millis(ms);
            let sample = ProgressSample {
                configuration: &configuration,
                flushed: Lsn((trial.flushed)(ms)),
                acknowledged: voters.into_iter().zip((trial.acknowledged)(ms).map(Lsn)).collect(),
                disconnected: voters.into_iter().filter(|_| !trial.is_connected).collect(),
                flush_wait: Duration::from_millis((trial.flush_wait)(ms)),
                backend_wait: Duration::from_millis((trial.backend_wait)(ms)),
                refused_for: Duration::from_millis((trial.refused_for)(ms)),
            };
            meter.observe(&sample, now, |_| trial.is_excused);
            for check in meter.take_due_checks(now, trial.check_delay) {
                let found = match (trial.received)(ms) {
                    Some(bytes) => TunnelCheckOutcome::Ready(bytes),
                    None if check.is_urgent && !trial.is_reachable => TunnelCheckOutcome::Unreachable,
                    None => TunnelCheckOutcome::Inconclusive,
                };
                meter.checked(check, found, now);
                outcome.checks.extend((check.standby == voters[1]).then_some(ms));
            }
            outcome.last = meter.reading();
            outcome.stalled_at = outcome.stalled_at.or(outcome.last.is_stalled.then_some(ms));
        }
        outcome
    }

    #[test]
    fn tunnels_reconnect_with_a_backoff_and_then_the_primary_is_stalled() {
        let outcome = run(BLACK_HOLE);
        assert_eq!(outcome.checks, [1_000, 2_250, 4_750, 9_750]);
        assert_eq!(outcome.stalled_at, Some(2_750));
        assert_eq!(outcome.last.quorum_wait_ms, 10_000);
        assert_eq!(run(Trial { patience: Duration::from_secs(2), ..BLACK_HOLE }).stalled_at, Some(4_750));
        assert_eq!(run(Trial { is_excused: true, ..BLACK_HOLE }).stalled_at, None);
    }

    #[test]
    fn a_delay_puts_off_every_check() {
        let outcome = run(Trial { check_delay: Duration::from_secs(3), ..BLACK_HOLE });
        assert_eq!(outcome.checks, [4_000, 8_250]);
    }

    #[test]
    fn a_late_reconnect_gets_its_time_too() {
        let outcome = run(Trial {
            received: |ms| (ms >= 3_000).then_some(0),
            acknowledged: |ms| [if ms < 4_000 { 0 } else { END }; 2],
            ..BLACK_HOLE
        });
        assert_eq!(outcome.stalled_at, None);
        assert_eq!(outcome.last, ProgressReading::default());
    }

    #[test]
    fn stopped_standbys_are_a_wait_but_not_the_primarys_fault() {
        let outcome = run(Trial { received: |_| None, ..BLACK_HOLE });
        assert_eq!(outcome.stalled_at, None);
        assert_eq!(outcome.last.quorum_wait_ms, 10_000);
    }

    #[test]
    fn a_primary_that_reaches_no_voter_is_stalled() {
        let cut_off = || Trial { received: |_| None, is_reachable: false, ..BLACK_HOLE };
        assert_eq!(run(cut_off()).stalled_at, Some(2_750));
        assert_eq!(run(Trial { acknowledged: |_| [END, 0], ..cut_off() }).stalled_at, None);
    }

    #[test]
    fn repeated_pauses_are_slow_even_just_after_a_commit() {
        let slow_disk = || Trial { flush_wait: |ms| ms % 2_000, ..IDLE };
        let lossy = Trial { flushed: |ms| ms + 1, acknowledged: |ms| [ms - ms % 1_000; 2], ..IDLE };
        for trial in [slow_disk(), lossy] {
            let last = run(trial).last;
            assert_eq!((last.commit_pause_ms, last.is_slow), (0, true));
        }
        assert!(!run(Trial { is_excused: true, ..slow_disk() }).last.is_slow);
        assert!(!run(Trial { patience: Duration::from_secs(2), ..slow_disk() }).last.is_slow);
        assert!(!run(Trial { flush_wait: |ms| ms.saturating_sub(9_250), ..IDLE }).last.is_slow);
    }

    #[test]
    fn a_standby_is_stuck_unless_patience_or_load_covers_its_wait() {
        let seconds = Duration::from_secs;
        assert!(is_standby_stuck(seconds(3), seconds(0), || false));
        assert!(!is_standby_stuck(seconds(2), seconds(0), || false));
        assert!(!is_standby_stuck(seconds(3), seconds(1), || false));
        assert!(!is_standby_stuck(seconds(3), seconds(0), || true));
    }

    #[test]
    fn a_steady_lag_is_no_pause() {
        let lagging = run(Trial {
            flushed: |ms| (ms + 3_000) * 2_000,
            acknowledged: |ms| [ms * 2_000; 2],
            ..BLACK_HOLE
        });
        assert_eq!((lagging.last.quorum_wait_ms, lagging.last.commit_pause_ms), (2_750, 0));
        assert_eq!(run(BLACK_HOLE).last.commit_pause_ms, 10_000);
    }

    #[test]
    fn a_bulk_load_stalls_only_on_a_slow_link() {
        let fast = run(Trial { acknowledged: |ms| [ms * 2_000; 2], ..BLACK_HOLE });
        assert!(fast.checks.is_empty() && fast.stalled_at.is_none());
        let repeated_segment = run(Trial { received: |ms| Some(ms * 2_000), ..BLACK_HOLE });
        assert_eq!(repeated_segment.stalled_at, None);
        let slow =
            run(Trial { acknowledged: |ms| [ms * 125; 2], received: |ms| Some(ms * 125), ..BLACK_HOLE });
        assert_eq!(slow.stalled_at, Some(2_750));
    }

    #[test]
    fn a_dead_tunnel_that_no_commit_waits_for_only_reconnects() {
        assert!(run(IDLE).checks.is_empty());
        for trial in [Trial { acknowledged: |_| [END, 0], ..IDLE }, Trial { is_connected: false, ..IDLE }] {
            let outcome = run(trial);
            assert_eq!(outcome.checks.first(), Some(&1_000));
            assert_eq!(outcome.last, ProgressReading::default());
        }
    }

    #[test]
    fn local_waits_stall_unless_a_single_sample_shows_them() {
        assert_eq!(run(Trial { flush_wait: |ms| ms, ..IDLE }).stalled_at, Some(2_750));
        assert_eq!(run(Trial { backend_wait: |ms| ms, ..IDLE }).stalled_at, Some(2_750));
        let refusing = run(Trial { refused_for: |_| 9_000, ..IDLE });
        assert_eq!((refusing.last.backend_wait_ms, refusing.stalled_at), (9_000, None));
        let suspended = Trial { backend_wait: |ms| if ms == 5_000 { ms } else { 0 }, ..IDLE };
        assert_eq!(run(suspended).stalled_at, None);
    }
}
