//! The coordinator's delays. The ring and the replica agents have their own timers for failure detection.

/// All in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timers {
    /// A node that is silent for this long is down, as for the ring.
    pub suspect_after: u64,
    /// A voter that is unhealthy for this long is removed, so that the remaining voter can take over alone.
    /// Short, because a removal costs only one barrier.
    pub shrink_after: u64,
    /// A replica that is unhealthy for this long is rebuilt elsewhere. Long, because a reboot is cheaper than
    /// a base backup.
    pub replace_after: u64,
    /// How long an election that already covers waits for other reachable replicas.
    pub grace: u64,
    /// The same for an incumbent that may be healthy: its re-election costs no promotion and no session.
    pub incumbent_grace: u64,
    /// The same for an incumbent that is restarting.
    pub restart_patience: u64,
    /// An election that cannot cover for this long is recorded as QuorumLost.
    pub quorum_lost_after: u64,
    /// Older reports are ignored.
    pub report_stale: u64,
    /// A report that contradicts the record counts only this long after a change, because older reports may
    /// be in flight.
    pub settle: u64,
    /// The delay before a failed order is repeated.
    pub retry: u64,
    /// How long a switchover waits for open transactions.
    pub drain: u64,
    /// A switchover waits while its target needs longer to replay its WAL.
    pub replay_lag: u64,
    /// The largest lag, in bytes, with which a learner may become a voter.
    pub learner_lag_bytes: u64,
}

impl Default for Timers {
    fn default() -> Self {
        Timers {
            suspect_after: 300,
            shrink_after: 2_000,
            replace_after: 300_000,
            grace: 40,
            incumbent_grace: 250,
            restart_patience: 5_000,
            quorum_lost_after: 10_000,
            report_stale: 2_000,
            settle: 700,
            retry: 150,
            drain: 1_000,
            replay_lag: 300,
            learner_lag_bytes: 16 << 20,
        }
    }
}

impl Timers {
    /// The defaults for a cluster whose nodes may be silent for this long.
    pub fn following(suspect_after: u64) -> Timers {
        let mut timers = Timers { suspect_after, ..Timers::default() };
        let more = timers.patience();
        let Timers { incumbent_grace, restart_patience, quorum_lost_after, report_stale, settle, .. } =
            &mut timers;
        for timer in [incumbent_grace, restart_patience, quorum_lost_after, report_stale, settle] {
            *timer += more;
        }
        timers
    }

    /// A lack of reports is a fault after this long.
    pub fn report_overdue(&self) -> u64 {
        2 * self.report_stale
    }

    /// By how much `suspect_after` exceeds its default. Every timer that takes silence for a failure grows by as much.
    pub fn patience(&self) -> u64 {
        self.suspect_after.saturating_sub(Timers::default().suspect_after)
    }
}
