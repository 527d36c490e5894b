//! One task for each local replica of an archived database. Whatever its role, it keeps the log that the archive lacks.

use crate::context::{BackupNode, KeptReplica};
use crate::primary;
use crate::shipper::Shipper;
use quorate_clock::unix_ms;
use quorate_model::backups::ArchiveId;
use quorate_model::disk::replica_disk;
use quorate_model::{Database, Feature, Lsn, PartitionMap, ReplicaId};
use quorate_reconfig_agent::instance::{Instance, PROOF_DIRECTORY, PostmasterState};
use quorate_tasks::{Backoff, KeyedTasks, NextRun, Task, TaskFuture, TaskResult, waiting};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Notify};
use tokio::time::Instant;

/// A primary's WAL and a disk's free space announce no changes, and are sampled this often while they matter.
const TICK: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(50);
/// A slot that does not move may have been invalidated.
const SLOT_CHECK_EVERY: Duration = Duration::from_secs(10);
/// With less free disk than both, the log of a failing archive is given up. Throttling begins at three quarters of them.
const RESERVE_PERCENT: u64 = 20;
const RESERVE_BYTES: u64 = 20 << 30;

/// The record, while this replica is a part of a database that is in service or follows another region.
fn served<'m>(map: &'m PartitionMap, instance: &Instance) -> Option<&'m Database> {
    let database = map.databases.get(&instance.database())?;
    let is_copy = database.is_following() && map.supports(Feature::FollowerUpkeep);
    ((database.may_archive() || is_copy) && database.copies().any(|replica| replica == instance.replica()))
        .then_some(database)
}

/// What a replica's tasks depend on in the map.
#[derive(PartialEq, Eq)]
struct Inputs {
    version: u64,
    has_address: bool,
    /// The archive that is written, and whether it is failing.
    archive: Option<(ArchiveId, bool)>,
}

struct Supervisor {
    node: Arc<BackupNode>,
    keepers: KeyedTasks<ReplicaId>,
    inputs: BTreeMap<ReplicaId, Inputs>,
    keeper_ended: Arc<Notify>,
    is_first_run: bool,
}

pub fn supervisor(node: &Arc<BackupNode>) -> TaskFuture {
    let supervisor = Supervisor {
        node: node.clone(),
        keepers: KeyedTasks::default(),
        inputs: BTreeMap::new(),
        keeper_ended: Arc::default(),
        is_first_run: true,
    };
    Task::new("backup.replicas")
        .on_change("map", node.parts.map.watch())
        .on_change("replicas", node.parts.agent.replica_changes())
        .on_notify("replica released", supervisor.keeper_ended.clone())
        .min_pause(PAUSE)
        .until(&node.stop)
        .repeat(supervisor, |supervisor| Box::pin(supervisor.run()))
}

impl Supervisor {
    async fn run(&mut self) -> TaskResult {
        if std::mem::take(&mut self.is_first_run) {
            // A daemon that was killed has left its proof.
            let _ = tokio::fs::remove_dir_all(self.node.parts.replicas_dir.join(PROOF_DIRECTORY)).await;
        }
        self.follow(&self.node.map());
        Ok(NextRun::OnTrigger)
    }

    /// A keeper is never cancelled, because its last step stores the end of the log.
    fn follow(&mut self, map: &PartitionMap) {
        let mut replicas = self.node.replicas.lock();
        self.keepers.retain(|id| replicas.contains_key(id));
        self.inputs.retain(|id, _| replicas.contains_key(id));
        for instance in self.node.parts.agent.instances() {
            let Some(database) = served(map, &instance) else { continue };
            let id = instance.replica();
            let inputs = Inputs {
                version: database.version,
                has_address: map.archive_policy(database).address.is_some(),
                archive: map.backups.written(database.id).map(|record| (record.id, record.is_failing)),
            };
            if !replicas.contains_key(&id)
                && !inputs.has_address
                && map.backups.of(database.id).next().is_none()
            {
                continue;
            }
            let kept = replicas.entry(id).or_insert_with(|| {
                Arc::new(KeptReplica {
                    instance,
                    roster: Default::default(),
                    wake: Default::default(),
                    must_ask: Default::default(),
                    upkeep: Default::default(),
                    packs: Default::default(),
                    leftovers: Default::default(),
                })
            });
            self.keepers.ensure(id, |id| {
                let keeper =
                    Keeper { node: self.node.clone(), kept: kept.clone(), ended: self.keeper_ended.clone() };
                Task::new("backup.keep_replica")
                    .subject(id)
                    .woken_by("map")
                    .woken_by("replicas")
                    .repeat(keeper, |keeper| Box::pin(keeper.run()))
            });
            if self.inputs.get(&id) != Some(&inputs) {
                self.inputs.insert(id, inputs);
                kept.wake.notify_one();
                kept.upkeep.notify_one();
            }
        }
    }
}

/// Holds a replica's data, and runs its two other tasks, until the end of its log is stored.
struct Keeper {
    node: Arc<BackupNode>,
    kept: Arc<KeptReplica>,
    ended: Arc<Notify>,
}

impl Keeper {
    async fn run(&self) -> TaskResult {
        let Keeper { node, kept, ended } = self;
        let instance = &kept.instance;
        let held = instance.hold_data().await;
        quorate_tasks::report_success();
        let shipper = Arc::new(Mutex::new(Shipper::new(node.clone(), kept.clone())));
        let mut maps = node.parts.map.watch();
        let mut replicas = node.parts.agent.replica_changes();
        let replaced = async {
            while node.parts.agent.instance(instance.replica()).is_some_and(|now| now.is_same(instance))
                && replicas.changed().await.is_ok()
            {}
        };
        let serving = async {
            tokio::select! {
                () = self.upkeep_task().into_future() => {}
                () = Shipper::task(shipper.clone(), kept).into_future() => {}
                () = replaced => {}
                _ = async { maps.wait_for(|map| served(map, instance).is_none()).await.is_ok() } => {}
            }
        };
        waiting("the end of the replica's service", serving).await;
        shipper.lock().await.finish().await;
        drop(held);
        node.replicas.lock().remove(&instance.replica());
        ended.notify_one();
        Ok(NextRun::Never)
    }

    /// Apart from the shipper, which may wait for a store.
    fn upkeep_task(&self) -> TaskFuture {
        let upkeep = Upkeep { node: self.node.clone(), kept: self.kept.clone(), slot: None };
        Task::new("backup.keep_wal")
            .subject(self.kept.instance.replica())
            .on_notify("archive", self.kept.upkeep.clone())
            .on_change("postmaster", self.kept.instance.process())
            .woken_by("timer")
            .min_pause(TICK)
            .backoff(Backoff::new(TICK, TICK))
            .repeat(upkeep, |upkeep| Box::pin(upkeep.run()))
    }
}

struct Upkeep {
    node: Arc<BackupNode>,
    kept: Arc<KeptReplica>,
    /// How the slot was last arranged, and when.
    slot: Option<(SlotState, Instant)>,
}

impl Upkeep {
    async fn run(&mut self) -> TaskResult {
        let Upkeep { node, kept, slot } = self;
        let instance = &kept.instance;
        let map = node.map();
        let Some(database) = served(&map, instance) else { return Ok(NextRun::OnTrigger) };
        let leads = database.lead_replica() == Some(instance.replica());
        if leads {
            primary::look(node, kept, &map, database).await;
        } else {
            kept.roster.lock().resign();
        }
        let written = map.backups.written(database.id);
        let is_held = written.is_some_and(|record| record.is_failing);
        let next = match written {
            None if map.archive_policy(database).address.is_none() => NextRun::OnTrigger,
            Some(_) if !leads && !is_held => NextRun::Within(SLOT_CHECK_EVERY),
            _ => NextRun::Within(TICK),
        };
        let process = instance.process().borrow().clone();
        let PostmasterState::Running { pid } = process else { return Ok(next) };
        let wanted = SlotState { pid, from: keep_from(node, kept, &map, database) };
        slot.take_if(|(state, at)| *state != wanted || is_held && at.elapsed() > SLOT_CHECK_EVERY);
        if slot.is_none() {
            let arranged = match wanted.from {
                Some(from) => instance.keep_log(from).await,
                None => instance.release_log().await,
            };
            match arranged {
                Ok(()) => *slot = Some((wanted, Instant::now())),
                Err(error) if instance.accepts_sql() => return Err(error.into()),
                Err(_) => return Ok(NextRun::Within(TICK)),
            }
        }
        Ok(next)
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
