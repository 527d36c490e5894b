//! What this node knows of all databases of the servers that it hosts, wherever their primaries and clients are. Pure.

use quorate_model::{DatabaseId, NodeId, ServerId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Nodes repeat their reports well within this time.
const LIFETIME_MS: u64 = 12_000;

type ByDatabase<T> = BTreeMap<(ServerId, DatabaseId), T>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PrimaryUse {
    pub server: ServerId,
    pub database: DatabaseId,
    pub size_bytes: u64,
    /// Zero if it is unknown.
    pub wal_position: u64,
    pub wal_rate: u64,
}

/// From one node to another that hosts the same servers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UseReport {
    pub primaries: Vec<PrimaryUse>,
    /// Those that entered at the sender. `None` leaves the last ones standing.
    pub sessions: Option<Vec<(ServerId, DatabaseId, u64)>>,
}

#[derive(Clone, Debug, Default)]
pub struct Siblings {
    /// With the time of the report. A size stays while its database exists, even if its node is lost.
    primaries: ByDatabase<(PrimaryUse, u64)>,
    sessions: BTreeMap<NodeId, (ByDatabase<u64>, u64)>,
}

fn of_server<T>(all: &ByDatabase<T>, server: ServerId) -> impl Iterator<Item = (DatabaseId, &T)> {
    all.range((server, DatabaseId(0))..=(server, DatabaseId(u64::MAX)))
        .map(|((_, database), of)| (*database, of))
}

impl Siblings {
    /// Returns the WAL that each database has written since its last report.
    pub fn record(
        &mut self,
        from: NodeId,
        report: UseReport,
        now_ms: u64,
    ) -> Vec<(ServerId, DatabaseId, u64)> {
        if let Some(sessions) = report.sessions {
            let counts = sessions.into_iter().map(|(server, database, count)| ((server, database), count));
            self.sessions.insert(from, (counts.collect(), now_ms));
        }
        let mut written = Vec::new();
        for mut now in report.primaries {
            let key = (now.server, now.database);
            if let Some((before, at_ms)) = self.primaries.get(&key) {
                // A new primary has not measured its size yet, and reports may overtake each other.
                now.size_bytes = if now.size_bytes == 0 { before.size_bytes } else { now.size_bytes };
                now.wal_position = now.wal_position.max(before.wal_position);
                let bytes = now.wal_position - before.wal_position;
                if before.wal_position > 0 && bytes > 0 && now_ms < at_ms + LIFETIME_MS {
                    written.push((now.server, now.database, bytes));
                }
            }
            self.primaries.insert(key, (now, now_ms));
        }
        written
    }

    pub fn retain(&mut self, exists: impl Fn(DatabaseId) -> bool, now_ms: u64) {
        self.primaries.retain(|(_, database), _| exists(*database));
        self.sessions.retain(|_, (_, at_ms)| now_ms < *at_ms + LIFETIME_MS);
    }

    pub fn primaries(&self, server: ServerId) -> impl Iterator<Item = &PrimaryUse> {
        of_server(&self.primaries, server).map(|(_, (primary, _))| primary)
    }

    /// By node, so a database may come several times.
    pub fn sessions(&self, server: ServerId) -> impl Iterator<Item = (DatabaseId, u64)> {
        let all = self.sessions.values().flat_map(move |(counts, _)| of_server(counts, server));
        all.map(|(database, count)| (database, *count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVER: ServerId = ServerId(1);

    fn report(size_bytes: u64, wal_position: u64) -> UseReport {
        let primary =
            PrimaryUse { server: SERVER, database: DatabaseId(2), size_bytes, wal_position, wal_rate: 0 };
        UseReport { primaries: vec![primary], sessions: Some(vec![(SERVER, DatabaseId(2), 3)]) }
    }

    #[test]
    fn wal_counts_once_whatever_is_lost_or_late() {
        let mut siblings = Siblings::default();
        let steps = [(0, 0), (500, 100), (700, 200), (600, 300), (900, 400), (5_000, 60_000)];
        let written = steps.map(|(position, at_ms)| {
            siblings.record(NodeId(1), report(9, position), at_ms).iter().map(|of| of.2).sum::<u64>()
        });
        assert_eq!(written, [0, 0, 200, 0, 200, 0]);
    }

    #[test]
    fn a_lost_node_takes_its_sessions_along_but_not_its_sizes() {
        let mut siblings = Siblings::default();
        siblings.record(NodeId(1), report(9, 0), 0);
        siblings.record(NodeId(2), report(0, 0), 10_000);
        let mut totals = |exists: bool, at_ms| {
            siblings.retain(|_| exists, at_ms);
            let sizes = siblings.primaries(SERVER).map(|primary| primary.size_bytes);
            (sizes.sum::<u64>(), siblings.sessions(SERVER).map(|(_, count)| count).sum::<u64>())
        };
        assert_eq!(
            [totals(true, 10_000), totals(true, 13_000), totals(false, 30_000)],
            [(9, 6), (9, 3), (0, 0)]
        );
    }
}
