//! The last hour of each database's activity, in memory. Each node keeps what it has seen itself, so a change of the
//! primary loses nothing. Pure.

use crate::activity::DatabaseActivity;
use crate::inspection::{NodeHistory, PeriodActivity};
use quorate_model::DatabaseId;
use std::collections::{BTreeMap, VecDeque};

pub const PERIOD_MS: u64 = 10_000;
const PERIODS: u64 = 360;

#[derive(Default)]
pub struct ActivityHistory {
    first: Option<u64>,
    databases: BTreeMap<DatabaseId, VecDeque<(u64, PeriodActivity)>>,
}

impl ActivityHistory {
    /// Call it when a period has just ended.
    pub fn record(&mut self, all: BTreeMap<DatabaseId, DatabaseActivity>, now_ms: u64) {
        let period = (now_ms + PERIOD_MS / 2) / PERIOD_MS;
        self.first = Some(self.first.map_or(period, |first| first.min(period)));
        // The clock may have been set back.
        self.databases.retain(|_, periods| {
            periods.retain(|(known, _)| *known < period && known + PERIODS > period);
            !periods.is_empty()
        });
        for (id, of) in all {
            let activity = PeriodActivity {
                transactions_per_s: of.transactions_per_s as f32,
                p99_us: of.traffic.transaction_percentile_us(99).unwrap_or(0) as u32,
                sessions: of.sessions.all() as u32,
                cpu_percent: of.cpu_percent.unwrap_or(0) as u32,
                wal_bytes_per_s: of.wal_bytes_per_s.unwrap_or(0),
                lag_bytes: of.lag_bytes.unwrap_or(0),
            };
            if activity != PeriodActivity::default() {
                self.databases.entry(id).or_default().push_back((period, activity));
            }
        }
    }

    pub fn of(&self, database: DatabaseId) -> NodeHistory {
        let periods = self.databases.get(&database).into_iter().flatten().copied().collect();
        NodeHistory { first: self.first.unwrap_or(u64::MAX), periods }
    }
}

/// Each period that some node has watched, by the time of its end.
pub fn merge(nodes: &[NodeHistory], now_ms: u64) -> Vec<(u64, PeriodActivity)> {
    // The nodes need a moment to record a period.
    let last = now_ms.saturating_sub(PERIOD_MS / 10) / PERIOD_MS;
    let first =
        nodes.iter().map(|node| node.first).min().unwrap_or(u64::MAX).max((last + 1).saturating_sub(PERIODS));
    let mut sums = BTreeMap::from_iter((first..=last).map(|period| (period, PeriodActivity::default())));
    for (period, part) in nodes.iter().flat_map(|node| &node.periods) {
        let Some(sum) = sums.get_mut(period) else { continue };
        *sum = PeriodActivity {
            transactions_per_s: sum.transactions_per_s + part.transactions_per_s,
            p99_us: sum.p99_us.max(part.p99_us),
            sessions: sum.sessions + part.sessions,
            cpu_percent: sum.cpu_percent + part.cpu_percent,
            wal_bytes_per_s: sum.wal_bytes_per_s + part.wal_bytes_per_s,
            lag_bytes: sum.lag_bytes.max(part.lag_bytes),
        };
    }
    sums.into_iter().map(|(period, sum)| (period * PERIOD_MS, sum)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_add_up_and_an_hour_is_kept() {
        let (app, mut nodes) = (DatabaseId(1), [(); 2].map(|()| ActivityHistory::default()));
        let mut record = |node: usize, now_ms, transactions_per_s| {
            nodes[node].record(
                [(app, DatabaseActivity { transactions_per_s, ..Default::default() })].into(),
                now_ms,
            );
            let merged = merge(&nodes.each_ref().map(|node| node.of(app)), now_ms + 2_000);
            (
                Vec::from_iter(merged.iter().map(|(_, sum)| sum.transactions_per_s)),
                nodes[node].databases.len(),
            )
        };
        record(0, 10_002, 5.0);
        record(1, 9_999, 2.0);
        assert_eq!(record(1, 30_000, 1.0), (vec![7.0, 0.0, 1.0], 1));
        assert_eq!(record(1, 3_630_000, 0.0), (vec![0.0; 360], 0));
    }
}
