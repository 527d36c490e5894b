//! Tells each instance when it is in use, and decides which replicas need no samples.

use super::Agent;
use super::replica::LocalReplica;
use crate::instance::Instance;
use quorate_model::{InstanceRole, Lsn, ReplicaId, RunState};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A standby that has owed a flush for this long may be hung.
const SLOW_FLUSH: Duration = Duration::from_secs(1);

impl Agent {
    pub(super) fn note_uses(&self, replicas: &[Arc<LocalReplica>]) {
        let map = self.map();
        for replica in replicas {
            let Some(instance) = replica.instance.real() else { continue };
            let has_client = self.gates().take_client_use(replica.database);
            let version = map.databases.get(&replica.database).map(|record| record.version);
            let has_changed = {
                let mut state = replica.state();
                if has_client {
                    state.client_seen_at = Some(Instant::now());
                }
                std::mem::replace(&mut state.sampled_version, version) != version
                    || state.run != RunState::Running
            };
            if has_client
                || has_changed
                || !instance.accepts_sql()
                || replica.downstream.flush_wait() >= SLOW_FLUSH
            {
                instance.note_use();
            }
            self.gates().set_last_use(replica.database, instance.last_use());
        }
    }

    /// The end of an idle replica's WAL, without a query. It has every acknowledged commit of a primary, because the
    /// tunnels show new WAL at once. A primary without standbys has no tunnel, and gives `None`.
    pub fn idle_wal_end(&self, replica: ReplicaId) -> Option<Lsn> {
        let replica = self.replica(replica)?;
        let (role, position) = {
            let state = replica.state();
            (state.role, state.position()?)
        };
        let is_known =
            role != InstanceRole::Primary || self.acknowledged(replica.database) == Some(position.lsn);
        (is_known && self.is_idle(&replica)).then_some(position.lsn)
    }

    /// Whether the instance is idle, and its last sample has all its WAL. PostgreSQL writes some without being used.
    pub(super) fn is_idle(&self, replica: &LocalReplica) -> bool {
        if !replica.instance.real().is_some_and(Instance::is_idle) {
            return false;
        }
        let (role, position) = {
            let state = replica.state();
            (state.role, state.position())
        };
        match role {
            InstanceRole::Primary => {
                let flushed = self.acknowledged(replica.database).max(Some(replica.instance.waits().flushed));
                position.map(|position| position.lsn) >= flushed
            }
            _ => self.is_wal_still(replica),
        }
    }
}
