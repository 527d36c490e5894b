//! What each logical server has used on each day, for billing. Nodes add what they have measured.

use crate::shared::{ChunkedMap, CopyOnWrite};
use crate::{NodeId, ServerId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Beside a primary's socket: its present use and its limits, for `quorate_usage()`.
pub const USAGE_FILE: &str = "usage.json";
pub const DAYS_KEPT: usize = 100;
const DAY_MS: u64 = 86_400_000;

/// A day in UTC, counted from 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Day(u32);

/// Their positions are stored, so a new one goes last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UsageCounter {
    CpuMs,
    SessionMs,
    StorageKbSeconds,
    WalBytes,
    Transactions,
    BytesReceived,
    BytesSent,
    GeoSeedBytes,
    GeoWalBytes,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerUsage {
    /// The record outlives its server.
    pub name: String,
    counters: Vec<u64>,
}

/// What one node has measured since its last batch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageBatch {
    pub node: NodeId,
    /// Grows with each batch of a node, so that one which is sent again counts once.
    pub sequence: u64,
    pub usage: BTreeMap<(Day, ServerId), ServerUsage>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageHistory {
    days: CopyOnWrite<BTreeMap<Day, ChunkedMap<ServerId, ServerUsage>>>,
    sequences: CopyOnWrite<BTreeMap<NodeId, u64>>,
}

impl Day {
    pub fn of(unix_ms: u64) -> Day {
        Day((unix_ms / DAY_MS).try_into().unwrap_or(u32::MAX))
    }

    pub fn start_ms(self) -> u64 {
        u64::from(self.0) * DAY_MS
    }
}

impl ServerUsage {
    pub fn new(name: &str) -> ServerUsage {
        ServerUsage { name: name.to_owned(), counters: Vec::new() }
    }

    pub fn get(&self, counter: UsageCounter) -> u64 {
        self.counters.get(counter as usize).copied().unwrap_or(0)
    }

    pub fn add(&mut self, counter: UsageCounter, amount: u64) {
        self.add_at(counter as usize, amount);
    }

    fn add_at(&mut self, at: usize, amount: u64) {
        self.counters.resize(self.counters.len().max(at + 1), 0);
        self.counters[at] = self.counters[at].saturating_add(amount);
    }
}

impl UsageHistory {
    /// The oldest day first.
    pub fn days(&self) -> impl Iterator<Item = (Day, &ChunkedMap<ServerId, ServerUsage>)> {
        self.days.iter().map(|(day, servers)| (*day, servers))
    }

    /// That of the node's last batch.
    pub fn sequence(&self, node: NodeId) -> u64 {
        self.sequences.get(&node).copied().unwrap_or(0)
    }

    pub(crate) fn record(&mut self, batch: UsageBatch) {
        if batch.sequence <= self.sequence(batch.node) {
            return;
        }
        self.sequences.insert(batch.node, batch.sequence);
        for ((day, server), added) in batch.usage {
            let servers = self.days.entry(day).or_default();
            let mut sum = servers.get(&server).cloned().unwrap_or_else(|| ServerUsage::new(&added.name));
            added.counters.into_iter().enumerate().for_each(|(at, amount)| sum.add_at(at, amount));
            servers.insert(server, sum);
        }
        // By count and not by age, so that a node whose clock is years ahead deletes one day at most.
        while self.days.len() > DAYS_KEPT {
            self.days.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(node: u64, sequence: u64, day: u32) -> UsageBatch {
        let mut usage = ServerUsage::new("s");
        usage.add(UsageCounter::WalBytes, 5);
        UsageBatch { node: NodeId(node), sequence, usage: [((Day(day), ServerId(1)), usage)].into() }
    }

    fn totals(history: &UsageHistory) -> Vec<(u32, u64)> {
        let all = history.days().flat_map(|(day, servers)| servers.iter().map(move |(_, of)| (day, of)));
        all.map(|(day, usage)| (day.0, usage.get(UsageCounter::WalBytes))).collect()
    }

    #[test]
    fn nodes_add_up_and_a_repeated_batch_counts_once() {
        let mut history = UsageHistory::default();
        for (node, sequence, day) in [(1, 7, 3), (1, 7, 3), (2, 7, 3), (1, 8, 4), (1, 7, 3)] {
            history.record(batch(node, sequence, day));
        }
        assert_eq!(totals(&history), [(3, 10), (4, 5)]);
    }

    #[test]
    fn the_oldest_days_go_but_a_wrong_clock_takes_only_one() {
        let mut history = UsageHistory::default();
        (1..=120).for_each(|day| history.record(batch(1, day.into(), day)));
        history.record(batch(2, 1, 90_000));
        assert_eq!((totals(&history).len(), totals(&history)[0]), (DAYS_KEPT, (22, 5)));
    }
}
