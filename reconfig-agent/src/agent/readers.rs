//! Reads from secondaries: the primary's read index, and the life of a secondary's gate.
//!
//! That gate is open for one stream of WAL. Every fence, promotion and loss of the vote ends the stream, and so the gate.

use super::Agent;
use super::host::HostError;
use super::replica::LocalReplica;
use crate::decide::readers::{ReplayBlockage, may_serve_reads};
use crate::instance::{Instance, StopMode};
use crate::tunnel::Route;
use quorate_model::{Database, DatabaseId, Epoch, Lsn, PartitionMap, ReplicaId};
use quorate_tasks::spawn_once;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// How often replay is looked at while the secondary has readers, and while it has none.
const WATCH_INTERVAL: Duration = Duration::from_millis(50);
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// After its gate has closed, a reader that still blocks replay gets this long to exit.
const EXIT_LIMIT: Duration = Duration::from_millis(200);
/// One that blocks nothing is given up after this time.
const SURVIVOR_LIMIT: Duration = Duration::from_secs(60);

pub(super) fn serves_reads(map: &PartitionMap, database: &Database, secondary: ReplicaId) -> bool {
    may_serve_reads(database, secondary)
        && map.has_secondary_reads(database)
        && !map.is_damaged(database, secondary)
}

impl Agent {
    /// A position at or after every commit that this primary has acknowledged or inherited. `None` unless it leads that
    /// term, and `secondary` may serve reads. The caller checks the lease (safety:fresh-secondary-reads).
    pub fn read_index(&self, database: DatabaseId, term: Epoch, secondary: ReplicaId) -> Option<Lsn> {
        let map = self.map();
        let record = map.databases.get(&database).filter(|record| may_serve_reads(record, secondary))?;
        let replica = self.replica_of(database)?;
        {
            let state = replica.state();
            state.check_leading(replica.id, term).ok().filter(|()| state.is_current_record(record))?;
        }
        if crate::controls::is_off("read-index") {
            return Some(Lsn::default());
        }
        self.0.upstreams.read_index(database, term)
    }

    /// How many backends a primary may have before it refuses reading sessions. The rest is kept for writers.
    pub fn room_for_readers(&self, database: DatabaseId) -> usize {
        let replica = self.replica_of(database);
        let Some(instance) = replica.as_ref().and_then(|replica| replica.instance.real()) else {
            return usize::MAX;
        };
        let all = instance.capacity()[quorate_model::ClusterSetting::Connections];
        all.saturating_sub(quorate_model::capacity::RESERVED_CONNECTIONS) as usize * 3 / 4
    }

    /// Opens or closes the gate of a standby that follows `route`.
    pub(super) fn follow_secondary_reads(
        &self,
        replica: &Arc<LocalReplica>,
        database: &Database,
        route: &Route,
    ) {
        if !serves_reads(&self.map(), database, replica.id) {
            return replica.downstream.unwatch_replay();
        }
        let Some(replayed) = replica.downstream.watch_replay(route.epoch) else { return };
        let sockets = replica.instance.sockets();
        if self.gates().open_for_reading(database.id, replica.id, route, sockets, replayed.clone()) {
            spawn_once("agent.watch_readers", self.clone().watch_readers(replica.clone(), replayed));
        }
    }

    async fn watch_readers(self, replica: Arc<LocalReplica>, replayed: watch::Receiver<Lsn>) {
        self.keep_replay_going(&replica, &replayed).await;
        let pids = self.gates().close_for_reading(replica.database);
        let Some(instance) = replica.instance.real().filter(|_| !pids.is_empty()) else { return };
        // The instance may have stopped, which is a common reason for the end of its stream.
        if let Ok(Err(error)) = timeout(SURVIVOR_LIMIT, self.end_readers(&replica, instance, &pids)).await {
            tracing::debug!(replica = %replica.id, %error, "its readers were not terminated");
        }
    }

    /// Returns when the stream has ended.
    async fn keep_replay_going(&self, replica: &LocalReplica, replayed: &watch::Receiver<Lsn>) {
        let mut tunnel = replica.downstream.watch();
        let began = Instant::now();
        let mut blockage = ReplayBlockage::default();
        let mut before = None;
        while replayed.has_changed().is_ok() {
            let instance = replica.instance.real().filter(|_| self.gates().report(replica.database).1 > 0);
            let now = *replayed.borrow();
            let stands = before.replace(now) == Some(now) && now < replica.downstream.status().acknowledged;
            let looking = async {
                if let Some(instance) = instance.filter(|_| stands)
                    && let Ok(Some((at, wait))) = instance.replay_wait().await
                    && blockage.is_blocked(at, wait, began.elapsed())
                    && let Ok(readers @ 1..) = instance.terminate_stuck_readers().await
                {
                    tracing::info!(database = %replica.database, replica = %replica.id, readers, "terminated readers that blocked replay");
                }
                sleep(if instance.is_some() { WATCH_INTERVAL } else { IDLE_INTERVAL }).await;
            };
            tokio::select! {
                biased;
                Ok(()) = tunnel.changed() => {}
                () = looking => {}
            }
        }
    }

    /// A statement goes on after its socket has closed, and an election may be waiting for replay.
    async fn end_readers(
        &self,
        replica: &LocalReplica,
        instance: &Instance,
        pids: &[i32],
    ) -> Result<(), HostError> {
        let mut blockage = ReplayBlockage::default();
        let closed_at = Instant::now();
        while instance.terminate_readers(pids).await? > 0 {
            sleep(WATCH_INTERVAL).await;
            let Some((at, wait)) = instance.replay_wait().await? else { break };
            if blockage.is_blocked(at, wait, closed_at.elapsed())
                && closed_at.elapsed() >= EXIT_LIMIT
                && replica.downstream.status().streaming.is_none()
            {
                let why = "a reader blocked its replay, and could not be terminated";
                let promise = replica.state().promise();
                drop(self.stop_standby(replica, promise, StopMode::Immediate, why).await?);
                break;
            }
        }
        Ok(())
    }
}
