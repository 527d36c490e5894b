//! How often a node tells the coordinator about its replicas: of news at once, and of everything at an interval.

use quorate_model::{PartitionMap, ReplicaReport};
use std::time::Duration;

/// The interval of complete reports. It grows from 25,000 databases on, so that the leader reads no more than it does
/// there. At its longest, one push may still be lost before [`crate::decide::Timers::report_stale`].
pub fn push_interval(map: &PartitionMap) -> Duration {
    Duration::from_millis((map.databases.len() as u64 / 125).clamp(200, 800))
}

/// Whether more has changed than the positions and counts, which move all the time in a healthy replica.
pub fn is_news(before: &ReplicaReport, now: &ReplicaReport) -> bool {
    let state = |r: &ReplicaReport| {
        (r.role, r.promise, r.streaming, r.gate, r.pid, r.position.map(|p| p.epoch), r.details.sleep_offer)
    };
    before.run != now.run
        || before.details.is_stalled != now.details.is_stalled
        || state(before) != state(now)
        || !now.is_healthy() && before.position != now.position
}

/// The reports that are news after those `told`. `None` if a replica came or went, which only all reports can tell.
pub fn news_among(told: &[ReplicaReport], now: &[ReplicaReport]) -> Option<Vec<ReplicaReport>> {
    told.iter().map(|r| r.replica).eq(now.iter().map(|r| r.replica)).then(|| {
        told.iter().zip(now).filter(|(told, now)| is_news(told, now)).map(|(_, now)| now.clone()).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_model::{DatabaseId, GateReport, Lsn, NodeId, ReplicaId, RunState};

    #[test]
    fn only_a_change_of_state_is_news() {
        let told = [1, 2, 3].map(|id| ReplicaReport {
            run: RunState::Running,
            ..ReplicaReport::absent(DatabaseId(id), ReplicaId(id), NodeId(1))
        });
        let mut now = told.clone();
        (now[0].flush_lsn, now[0].sessions) = (Lsn(7), 3);
        now[0].details.quorum_wait_ms = 900;
        now[1].gate = GateReport::Held;
        now[2].run = RunState::Hung;
        assert_eq!(news_among(&told, &now), Some(now[1..].to_vec()));
        assert_eq!(news_among(&told, &now[1..]), None);
        now[0].details.is_stalled = true;
        assert!(is_news(&told[0], &now[0]));
    }
}
