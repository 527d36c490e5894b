//! Keeps the tasks of this node's primaries running: the syncs of their roles, and the relays of their imports.

use crate::context::Tenancy;
use crate::import_relay::ImportRelay;
use crate::routine_sync::{self, PAUSE, SyncSignal};
use quorate_model::{DatabaseId, DatabaseTable, PartitionMap, ServerId};
use quorate_tasks::{KeyedTasks, NextRun, Task, TaskFuture};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

const SYNCS_AT_ONCE: usize = 4;
/// With this many creations under way, a server's other databases list new ones at their periodic sync, not one by one.
const BURST: usize = 3;

pub fn task(tenancy: Arc<Tenancy>, stop: &CancellationToken) -> TaskFuture {
    let turns = Arc::new(Semaphore::new(SYNCS_AT_ONCE));
    Task::new("tenancy.follow_primaries")
        .on_change("map", tenancy.parts.map.watch())
        .on_notify("locked role", tenancy.found_locked_role.clone())
        .min_pause(PAUSE)
        .until(stop)
        .repeat((PrimaryTasks::default(), tenancy, turns), |(tasks, tenancy, turns)| {
            Box::pin(async move {
                tasks.follow(tenancy, turns);
                Ok(NextRun::OnTrigger)
            })
        })
}

#[derive(Default)]
struct PrimaryTasks {
    seen: DatabaseTable,
    signals: BTreeMap<DatabaseId, SyncSignal>,
    syncs: KeyedTasks<DatabaseId>,
    relays: KeyedTasks<DatabaseId>,
}

impl PrimaryTasks {
    fn follow(&mut self, tenancy: &Arc<Tenancy>, turns: &Arc<Semaphore>) {
        let node = tenancy.parts.peers.me();
        let map = tenancy.parts.map.watch().borrow().clone();
        let relisted = servers_with_other_names(&map, &self.seen);
        self.seen = map.databases.clone();
        let here = BTreeMap::from_iter(
            map.databases.on_node(node).filter(|d| d.primary_node() == Some(node)).map(|d| (d.id, d)),
        );
        tenancy.syncs.lock().retain(|id, state| here.contains_key(id) || Arc::strong_count(state) > 1);
        self.signals.retain(|id, _| here.get(id).is_some_and(|database| !database.is_asleep()));
        self.syncs.retain(|id| self.signals.contains_key(id));
        self.relays.retain(|id| here.contains_key(id) && map.is_importing(*id));
        for (&id, database) in here.iter().filter(|(_, database)| !database.is_asleep()) {
            if map.is_importing(id) && !database.is_following() {
                self.relays.ensure(id, |_| ImportRelay::task(tenancy.clone(), id));
            }
            let signal = self.signals.entry(id).or_default();
            self.syncs.ensure(id, |_| routine_sync::task(tenancy.clone(), id, signal.clone(), turns.clone()));
            if relisted.contains(&database.server) {
                signal.demand_sync();
            } else if routine_sync::due_in(tenancy, &map, database).is_none_or(|wait| wait.is_zero()) {
                signal.wake();
            }
        }
    }
}

fn servers_with_other_names(map: &PartitionMap, earlier: &DatabaseTable) -> BTreeSet<ServerId> {
    let listed = |table: &DatabaseTable, id| {
        table.get(&id).filter(|d| d.is_in_service()).map(|d| (d.server, d.name.clone()))
    };
    let pairs = map
        .databases
        .changed_since(earlier)
        .into_iter()
        .map(|id| [listed(earlier, id), listed(&map.databases, id)]);
    let is_in_burst = |server| map.databases_of(server).filter(|d| d.is_creating()).count() >= BURST;
    let changed = pairs.filter(|pair| match pair {
        [None, Some((server, _))] => !is_in_burst(*server),
        [before, now] => before != now,
    });
    changed.flatten().flatten().map(|(server, _)| server).collect()
}
