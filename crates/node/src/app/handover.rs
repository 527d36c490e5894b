//! Switches this node's primaries over before it stops. It is a courtesy to the clients: whatever is not handed over in
//! time fails over as usual.

use super::{AdminService, requests};
use crate::admin::AdminContext;
use quorate_model::{Command, Database, DatabaseId, NodeId, PartitionMap};
use quorate_reconfig_agent::decide::handover::{HandoverStep, ReportsByNode, next_step};
use quorate_reconfig_agent::protocol::ask_reports;
use quorate_transport::Peers;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Also the time in which nodes that are stopped together all get their signal.
const INTERVAL: Duration = Duration::from_millis(50);
const REPORTS_DEADLINE: Duration = Duration::from_millis(500);
/// Longer than the map needs to elect a leader.
const MAP_LIMIT: Duration = Duration::from_secs(2);
/// How long a database may take to become ready for a switchover.
const PATIENCE: Duration = Duration::from_secs(8);
const MAX_ATTEMPTS: u32 = 3;

/// Each keeps a processor busy, and more at once would only lengthen every pause.
fn switchovers_at_once() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from).clamp(2, 16)
}

/// Returns when no database depends on this node, or nothing more can be done. The caller sets the time limit.
pub async fn run(service: &AdminService, now_ms: impl Fn() -> u64) {
    let handle = &service.map;
    let peers = service.peers.as_ref();
    let (me, at_once) = (peers.me(), switchovers_at_once());
    let mut attempts: BTreeMap<DatabaseId, u32> = BTreeMap::new();
    let mut last_progress = Instant::now();
    loop {
        sleep(INTERVAL).await;
        if !handle.last_known().databases.values().any(|d| d.replicas_on(me).next().is_some()) {
            return;
        }
        let mut reports = staying_reports(peers).await;
        let verdicts = service.verdicts();
        reports.retain(|node, _| verdicts.fault(*node).is_none());
        let has_majority = async || matches!(timeout(MAP_LIMIT, handle.read_barrier()).await, Ok(Ok(())));
        let is_possible = !reports.is_empty() && has_majority().await;
        let map = handle.last_known();
        if !is_possible {
            return warn_of_primaries(&map, me, |_| "too few nodes stay");
        }
        let is_switching = |d: &&Database| d.operation.is_some() && attempts.contains_key(&d.id);
        let mut running = map.databases.values().filter(is_switching).count();
        let mut is_waiting = false;
        let mut commands = Vec::new();
        for database in map.databases.values() {
            match next_step(&map, database, me, &reports) {
                HandoverStep::Switchover(to) if running < at_once => {
                    let attempts = attempts.entry(database.id).or_default();
                    if *attempts < MAX_ATTEMPTS {
                        (*attempts, running) = (*attempts + 1, running + 1);
                        tracing::info!(database = map.full_name(database), %to, "handing a primary over");
                        commands.push(Command::BeginSwitchover {
                            database: database.id,
                            to: Some(to),
                            now_ms: now_ms(),
                        });
                    }
                }
                HandoverStep::Switchover(_) | HandoverStep::Wait => is_waiting = true,
                HandoverStep::Done | HandoverStep::Impossible(_) => {}
            }
        }
        if running > 0 {
            last_progress = Instant::now();
        }
        if !commands.is_empty() {
            // The next round sees what has come of it.
            let _ = timeout(MAP_LIMIT, handle.propose(Command::Batch(commands))).await;
        } else if !is_waiting || last_progress.elapsed() > PATIENCE {
            return warn_of_primaries(&map, me, |database| match next_step(&map, database, me, &reports) {
                HandoverStep::Impossible(why) => why,
                _ => "no secondary took over; see SHOW OPERATIONS",
            });
        }
    }
}

fn warn_of_primaries(map: &PartitionMap, me: NodeId, why: impl Fn(&Database) -> &'static str) {
    for database in map.databases.values().filter(|database| database.primary_node() == Some(me)) {
        tracing::warn!(
            database = map.full_name(database),
            reason = why(database),
            "a primary is not handed over"
        );
    }
}

/// The reports of the other nodes that are not stopping.
async fn staying_reports(peers: &Peers) -> ReportsByNode {
    let is_stopping = async |node| requests::is_stopping(peers, node, REPORTS_DEADLINE).await.then_some(node);
    let (mut reports, stopping) = tokio::join!(
        ask_reports(peers, REPORTS_DEADLINE),
        futures::future::join_all(peers.nodes().into_iter().map(is_stopping))
    );
    for node in stopping.into_iter().flatten() {
        reports.remove(&node);
    }
    reports
}
