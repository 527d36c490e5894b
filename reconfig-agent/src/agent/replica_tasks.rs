//! Gives every replica its own tasks beside its reconciler, so that a slow one delays no other.

use super::Agent;
use super::replica::LocalReplica;
use crate::instance::Instance;
use quorate_tasks::{KeyedTasks, NextRun, Task, TaskFuture};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::watch;

type StartTask = fn(&Agent, &Arc<LocalReplica>, &Instance) -> TaskFuture;

const REPLICA_TASKS: &[StartTask] = &[Agent::upkeep_task, Agent::slots_task];

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ReplicaTaskKey {
    /// A replica keeps its id when it sleeps and wakes, but gets a new `LocalReplica`. A running task holds the old
    /// one, so the addresses differ.
    address: usize,
    /// The index in [`REPLICA_TASKS`].
    kind: usize,
}

impl Agent {
    /// Looks after the replay, settings and logical slots of every replica. Runs until it is dropped.
    pub async fn watch_replay(self) {
        Task::new("agent.supervise_upkeep")
            .on_change("replicas", self.replica_changes())
            .repeat(KeyedTasks::default(), move |tasks| {
                self.sync_replica_tasks(tasks);
                Box::pin(async { Ok(NextRun::OnTrigger) })
            })
            .await;
    }

    /// Changes whenever this node gains or loses a replica that is awake.
    pub fn replica_changes(&self) -> watch::Receiver<()> {
        self.0.replicas_changed.subscribe()
    }

    fn sync_replica_tasks(&self, tasks: &mut KeyedTasks<ReplicaTaskKey>) {
        let replicas = self.replicas();
        let address_of = |replica: &Arc<LocalReplica>| Arc::as_ptr(replica).addr();
        let present: BTreeSet<usize> = replicas.iter().map(address_of).collect();
        tasks.retain(|key| present.contains(&key.address));
        for replica in &replicas {
            let Some(instance) = replica.instance.real() else { continue };
            for (kind, start) in REPLICA_TASKS.iter().enumerate() {
                tasks.ensure(ReplicaTaskKey { address: address_of(replica), kind }, |_| {
                    start(self, replica, instance)
                });
            }
        }
    }
}
