//! One task for each local replica of an archived database. Whatever its role, it keeps the log that the archive lacks.

use crate::context::{BackupNode, KeptReplica};
use crate::shipper::Shipper;
use crate::{metrics, primary};
use quorate_clock::unix_ms;
use quorate_model::disk::replica_disk;
use quorate_model::{Database, Lsn, PartitionMap};
use quorate_reconfig_agent::instance::{Instance, PROOF_DIRECTORY, PostmasterState};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const TICK: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(50);
/// A slot that does not move may have been invalidated.
const SLOT_CHECK_EVERY: Duration = Duration::from_secs(10);
/// With less free disk than both, the log of a failing archive is given up. Throttling begins at three quarters of them.
const RESERVE_PERCENT: u64 = 20;
const RESERVE_BYTES: u64 = 20 << 30;

/// The record, while this replica is a part of a database that is in service.
fn served<'m>(map: &'m PartitionMap, instance: &Instance) -> Option<&'m Database> {
    let database = map.databases.get(&instance.database())?;
    (database.may_archive() && database.copies().any(|replica| replica == instance.replica()))
        .then_some(database)
}

/// Runs until it is dropped.
pub async fn supervise(node: Arc<BackupNode>) {
    // A daemon that was killed has left its proof.
    if let Ok(_turn) = node.proof_turn.acquire().await {
        let _ = tokio::fs::remove_dir_all(node.parts.replicas_dir.join(PROOF_DIRECTORY)).await;
    }
    let mut watch = node.parts.map.watch();
    loop {
        let map = watch.borrow_and_update().clone();
        let is_archived = |database: &Database| {
            map.archive_policy(database).address.is_some() || map.backups.of(database.id).next().is_some()
        };
        for instance in node.parts.agent.instances() {
            let (id, mut replicas) = (instance.replica(), node.replicas.lock());
            if !replicas.contains_key(&id) && served(&map, &instance).is_some_and(is_archived) {
                let kept = Arc::new(KeptReplica {
                    instance,
                    roster: Default::default(),
                    wake: Default::default(),
                    packs: Default::default(),
                    leftovers: Default::default(),
                });
                replicas.insert(id, kept.clone());
                tokio::spawn(node.stop.clone().run_until_cancelled_owned(keep(node.clone(), kept)));
            }
        }
        metrics::set_lag(primary::statuses(&node).iter().map(|(_, status)| status.lag_ms).max().unwrap_or(0));
        sleep(PAUSE).await;
        if matches!(tokio::time::timeout(TICK, watch.changed()).await, Ok(Err(_))) {
            return;
        }
    }
}

async fn keep(node: Arc<BackupNode>, kept: Arc<KeptReplica>) {
    let held = kept.instance.hold_data().await;
    let (mut shipper, mut watch) = (Shipper::new(node.clone(), kept.clone()), node.parts.map.watch());
    tokio::select! {
        () = upkeep(&node, &kept) => {}
        () = shipper.run() => {}
        _ = async { watch.wait_for(|map| served(map, &kept.instance).is_none()).await.is_ok() } => {}
    }
    shipper.finish().await;
    drop(held);
    node.replicas.lock().remove(&kept.instance.replica());
}

/// Apart from the shipper, which may wait for a store. Returns when the agent has another instance for the replica.
async fn upkeep(node: &Arc<BackupNode>, kept: &KeptReplica) {
    let (instance, mut slot) = (&kept.instance, None::<(SlotState, Instant)>);
    while node.parts.agent.instance(instance.replica()).is_some_and(|now| now.is_same(instance)) {
        let map = node.map();
        if let Some(database) = served(&map, instance) {
            if database.primary() == Some(instance.replica()) {
                primary::look(node, kept, &map, database).await;
            } else {
                kept.roster.lock().resign();
            }
            let process = instance.process().borrow().clone();
            if let PostmasterState::Running { pid } = process {
                let wanted = SlotState { pid, from: keep_from(node, kept, &map, database) };
                let is_held = map.backups.written(database.id).is_some_and(|record| record.is_failing);
                let is_right = |(state, at): &(SlotState, Instant)| {
                    *state == wanted && !(is_held && at.elapsed() > SLOT_CHECK_EVERY)
                };
                if !slot.as_ref().is_some_and(is_right) {
                    let arranged = match wanted.from {
                        Some(from) => instance.keep_log(from).await,
                        None => instance.release_log().await,
                    };
                    let arranged =
                        arranged.inspect_err(|error| tracing::debug!(%error, "the archive's slot stays"));
                    slot = arranged.ok().map(|()| (wanted, Instant::now()));
                }
            }
        }
        sleep(TICK).await;
    }
}

#[derive(PartialEq, Eq)]
struct SlotState {
    pid: u32,
    from: Option<Lsn>,
}

/// `None` if no log is to be kept. The database never stops for its archive, so neither does a disk fill up for it.
fn keep_from(node: &BackupNode, kept: &KeptReplica, map: &PartitionMap, database: &Database) -> Option<Lsn> {
    let disks = node.parts.disks.reports();
    let is_short = replica_disk(&disks)
        .is_some_and(|disk| disk.free_bytes < RESERVE_BYTES.min(disk.total_bytes / 100 * RESERVE_PERCENT));
    let Some(record) = map.backups.written(database.id) else {
        // After an undrop, the archive goes on where it had come to.
        return map.archive_policy(database).address.filter(|_| !is_short).map(|_| Lsn(0));
    };
    let mut roster = kept.roster.lock();
    let roster = roster.follow((record.id, database.epoch.data_loss));
    // The archive does not count as failing while only the filling of a gap is stuck.
    roster.filling_from.take_if(|_| is_short);
    (!(is_short && record.is_failing)).then_some(roster.keep_from(unix_ms()))
}
