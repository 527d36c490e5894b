//! Tells the nodes that host a server what its databases use here, for its budget and for its tenant to see.

use super::board::Board;
use super::exchange;
use super::siblings::{PrimaryUse, UseReport};
use quorate_clock::boot_now;
use quorate_model::{NodeId, PartitionMap, ServerId, Term};
use quorate_partition_map::MapHandle;
use quorate_reconfig_agent::agent::Agent;
use quorate_tasks::{NextRun, Task, TaskFuture};
use quorate_throttle::Resource;
use quorate_transport::Peers;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

const PACE: Duration = Duration::from_secs(1);
/// For a budget of storage or of WAL, which is exceeded by what is written in this time.
const BUDGET_PACE: Duration = Duration::from_millis(50);
const REPEAT_AFTER: Duration = Duration::from_secs(4);

type Hosts = BTreeMap<ServerId, BTreeSet<NodeId>>;

/// The last report of one kind to each node.
#[derive(Default)]
struct SentReports(BTreeMap<NodeId, (UseReport, Instant)>);

pub fn task(
    board: Arc<Board>,
    map: MapHandle,
    peers: Arc<Peers>,
    agent: Agent,
    stop: &CancellationToken,
) -> TaskFuture {
    Task::new("governor.report_use").every(PACE).until(stop).repeat(
        (UseReporter::default(), board, map, peers, agent),
        |(reporter, board, map, peers, agent)| {
            Box::pin(async move { Ok(reporter.send(board, map, peers, agent)) })
        },
    )
}

#[derive(Default)]
struct UseReporter {
    known: Arc<PartitionMap>,
    hosts: Hosts,
    whole: SentReports,
    of_budgets: SentReports,
    next_whole: Option<Instant>,
}

impl UseReporter {
    fn send(&mut self, board: &Board, map: &MapHandle, peers: &Arc<Peers>, agent: &Agent) -> NextRun {
        let UseReporter { known, hosts, whole, of_budgets, next_whole } = self;
        let is_whole = next_whole.is_none_or(|at| Instant::now() >= at);
        if is_whole {
            *next_whole = Some(Instant::now() + PACE);
            let now = map.last_known();
            if !Arc::ptr_eq(&now, known) {
                *hosts = hosts_of(&now);
                *known = now;
                // No primary reports the size of a database that sleeps.
                let asleep = known.databases.values().filter_map(|of| {
                    Some(PrimaryUse {
                        server: of.server,
                        database: of.id,
                        size_bytes: known.slept_bytes(of)?,
                        ..PrimaryUse::default()
                    })
                });
                let report = UseReport { primaries: asleep.collect(), sessions: None };
                board.with_siblings(|siblings| siblings.record(board.node, report, boot_now() / 1_000_000));
            }
            let exists = |id| known.database_exists(id);
            board.with_siblings(|siblings| siblings.retain(exists, boot_now() / 1_000_000));
        }
        let mut has_budgets = false;
        let mut primaries = board.of_primaries(|tenant, usage| {
            let is_urgent = tenant.budget.get(Term::Storage).or(tenant.budget.get(Term::LogRate)).is_some();
            has_budgets |= is_urgent;
            let (size_bytes, wal_rate) =
                (usage.shown(Resource::DatabaseSize), usage.shown(Resource::LogRate));
            let (server, database) = (tenant.server, tenant.database);
            (is_whole || is_urgent).then_some(PrimaryUse {
                server,
                database,
                size_bytes,
                wal_position: 0,
                wal_rate,
            })
        });
        primaries.retain(|primary| known.database_exists(primary.database));
        let empty = || UseReport { primaries: Vec::new(), sessions: is_whole.then(Vec::new) };
        let mut reports: BTreeMap<NodeId, UseReport> = BTreeMap::new();
        for mut primary in primaries {
            primary.wal_position = agent.acknowledged(primary.database).map_or(0, |position| position.0);
            for node in hosts.get(&primary.server).into_iter().flatten() {
                reports.entry(*node).or_insert_with(empty).primaries.push(primary);
            }
        }
        for (database, count) in if is_whole { board.gates.sessions.counts() } else { Vec::new() } {
            let Some(server) = known.databases.get(&database).map(|database| database.server) else {
                continue;
            };
            for node in hosts.get(&server).into_iter().flatten() {
                reports
                    .entry(*node)
                    .or_insert_with(empty)
                    .sessions
                    .get_or_insert_default()
                    .push((server, database, count));
            }
        }
        for (node, report) in if is_whole { whole } else { of_budgets }.news(reports, empty()) {
            if node == board.node {
                board.post_siblings(node, report);
            } else {
                exchange::send_use(peers, node, report);
            }
        }
        NextRun::Within(if has_budgets { BUDGET_PACE } else { PACE })
    }
}

fn hosts_of(map: &PartitionMap) -> Hosts {
    let mut hosts = Hosts::new();
    for database in map.databases.values() {
        let nodes = database.replicas.values().map(|replica| replica.node);
        hosts.entry(database.server).or_default().extend(nodes);
    }
    hosts
}

impl SentReports {
    /// Those that have changed or must be repeated. A node that no longer gets any is told so once.
    fn news(&mut self, reports: BTreeMap<NodeId, UseReport>, empty: UseReport) -> Vec<(NodeId, UseReport)> {
        let (mut before, mut news) = (std::mem::take(&mut self.0), Vec::new());
        for (node, report) in reports {
            let same =
                before.remove(&node).filter(|(sent, at)| *sent == report && at.elapsed() < REPEAT_AFTER);
            news.extend(same.is_none().then(|| (node, report.clone())));
            self.0.insert(node, same.unwrap_or((report, Instant::now())));
        }
        news.extend(before.into_keys().map(|node| (node, empty.clone())));
        news
    }
}
