//! Spreads reports through a large ring: each node passes what is new to it on to the nodes that it watches.
//!
//! Reports travel in batches, so a node's datagrams depend neither on the size of the ring nor, until
//! batches are full, on the number of reports.

use crate::packet::{Body, MAX_BODY};
use crate::suspicion::SuspicionReport;
use quorate_clock::{BootTime, nanos};
use quorate_model::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;

/// The least time between two batches.
const CHANGES_EVERY: Duration = Duration::from_millis(10);
/// The same for batches that only repeat.
const REPETITIONS_EVERY: Duration = Duration::from_millis(100);
/// Datagrams of one batch, which must not fill the receiver's socket.
const MAX_BATCH: usize = 8;
/// Bytes for reports in a datagram, after the kind and the count.
const ROOM: usize = MAX_BODY - 3;
/// Five integers and a status.
const MAX_REPORT: usize = 5 * 10 + 1;

#[derive(Debug, Default)]
pub struct ReportRelay {
    /// By subject and reporter, so no larger than the suspicion table.
    waiting: BTreeMap<(NodeId, NodeId), SuspicionReport>,
    is_urgent: bool,
    sent: BootTime,
}

impl ReportRelay {
    pub fn push(&mut self, report: SuspicionReport, is_change: bool) {
        self.waiting.insert((report.subject, report.reporter), report);
        self.is_urgent |= is_change;
    }

    pub fn next_deadline(&self) -> BootTime {
        if self.waiting.is_empty() {
            return BootTime::MAX;
        }
        self.sent.saturating_add(nanos(if self.is_urgent { CHANGES_EVERY } else { REPETITIONS_EVERY }))
    }

    /// The batch that is due, if any.
    pub fn take(&mut self, now: BootTime) -> Vec<Body> {
        let mut batch = Vec::new();
        if now < self.next_deadline() {
            return batch;
        }
        while batch.len() < MAX_BATCH && !self.waiting.is_empty() {
            let (mut reports, mut size) = (Vec::new(), 0);
            while size + MAX_REPORT <= ROOM
                && let Some((_, report)) = self.waiting.pop_first()
            {
                size += postcard::to_slice(&report, &mut [0; MAX_REPORT]).map_or(MAX_REPORT, |b| b.len());
                reports.push(report);
            }
            batch.push(Body::Reports(reports));
        }
        (self.sent, self.is_urgent) = (now, !self.waiting.is_empty());
        batch
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suspicion::NodeStatus;

    #[test]
    fn many_reports_leave_in_bounded_batches_of_datagrams_that_fit() {
        for large in [1_000, u64::MAX] {
            let mut relay = ReportRelay::default();
            for n in 0..1_000 {
                let (subject, reporter) = (NodeId(large - n), NodeId(large));
                let status = NodeStatus::Suspect { silent_ms: large };
                relay.push(
                    SuspicionReport { subject, reporter, incarnation: large, number: large, status },
                    true,
                );
            }
            let mut left = 0;
            while relay.next_deadline() != BootTime::MAX {
                assert_eq!(relay.take(relay.next_deadline() - 1), []);
                let batch = relay.take(relay.next_deadline());
                assert!(batch.len() <= MAX_BATCH);
                for body in batch {
                    assert!(postcard::to_vec(&body).unwrap().len() <= MAX_BODY);
                    let Body::Reports(reports) = body else { panic!("{body:?}") };
                    left += reports.len();
                }
            }
            assert_eq!(left, 1_000);
        }
    }
}
