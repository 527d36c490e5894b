//! Carries out [`crate::decide::removal`] on the map's leader. Each step is an ordinary operation and follows from the
//! map, so another leader continues where this one stopped.

use crate::decide::removal::{RemovalStep, next_step};
use crate::map::{Leader, MapAccess};
use crate::protocol::{ask_disks, ask_reports};
use quorate_clock::unix_ms;
use quorate_model::disk::replica_disk;
use quorate_model::{Command, Database, DatabaseId, NodeId, PartitionMap};
use quorate_transport::PeerNetwork;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

const INTERVAL: Duration = Duration::from_millis(250);
const REPORTS_DEADLINE: Duration = Duration::from_secs(1);
/// Each is a base backup, which competes with the tenants for disk and network.
const OPERATIONS_AT_ONCE: usize = 2;
/// A switchover, a move, and one repetition of each run without a pause.
const FREE_STEPS: u32 = 4;
const LONGEST_PAUSE_S: u64 = 300;

/// Runs until it is dropped.
pub async fn run(map: Arc<dyn MapAccess>, leader: watch::Receiver<Leader>, peers: Arc<dyn PeerNetwork>) {
    // For each database, the steps taken and when the next one is due.
    let mut taken: BTreeMap<DatabaseId, (u32, Instant)> = BTreeMap::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let now = map.watch().borrow().clone();
        if !leader.borrow().is_me || held(&now).next().is_none() {
            taken.clear();
            continue;
        }
        let (reports, disks) = tokio::join!(
            ask_reports(peers.as_ref(), REPORTS_DEADLINE),
            ask_disks(peers.as_ref(), &now, REPORTS_DEADLINE)
        );
        let has_room = |node: &NodeId| {
            disks.get(node).and_then(|disks| replica_disk(disks)).is_none_or(|d| !d.state.is_unwritable())
        };
        let usable: BTreeSet<NodeId> = reports.keys().copied().filter(has_room).collect();
        let mut running = held(&now).filter(|(database, _)| database.operation.is_some()).count();
        for (database, from) in held(&now) {
            let (count, due) = taken.entry(database.id).or_insert((0, Instant::now()));
            if running >= OPERATIONS_AT_ONCE || *due > Instant::now() {
                continue;
            }
            let (id, now_ms) = (database.id, unix_ms());
            let command = match next_step(&now, database, from, &reports, &usable) {
                RemovalStep::Switchover(to) => {
                    Command::BeginSwitchover { database: id, to: Some(to), now_ms }
                }
                RemovalStep::Move(to) => Command::BeginMove { database: id, from, to, now_ms },
                RemovalStep::Wait(_) => continue,
            };
            *count += 1;
            let pause = count.checked_sub(FREE_STEPS).map_or(0, |extra| 2u64.saturating_pow(extra));
            *due = Instant::now() + Duration::from_secs(pause.min(LONGEST_PAUSE_S));
            running += 1;
            if let Err(error) = map.propose(command).await {
                tracing::info!(database = %id, node = %from, %error, "a step of a removal was not taken");
            }
        }
    }
}

/// Each database with a replica on a leaving node, and that node.
fn held(map: &PartitionMap) -> impl Iterator<Item = (&Database, NodeId)> {
    map.roster.leaving.iter().flat_map(|&node| {
        map.databases.values().filter(move |d| d.replicas_on(node).next().is_some()).map(move |d| (d, node))
    })
}
