//! The read leases that this node grants and holds (docs/internals/safety.md). The ring carries the
//! datagrams.

use super::Agent;
use super::replica::{LeaseFallback, LocalReplica};
use crate::controls;
use quorate_clock::{BootTime, boot_now, nanos};
use quorate_model::{Database, DatabaseId, Epoch, LeaseTargets, NodeId, PartitionMap, Reads, ReplicaId};
use quorate_tasks::{Task, begin_run};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The longest lease that a node may grant; a daemon that starts assumes that it granted one just before.
pub const MAX_LEASE: Duration = Duration::from_millis(400);

/// The lease that a lone primary grants itself in each reconciler pass; longer than the interval between
/// passes.
const LONE_LEASE: Duration = Duration::from_secs(1);

/// The voters of all configurations in force, with their nodes.
pub(super) fn voters(map: &PartitionMap, database: DatabaseId) -> BTreeMap<ReplicaId, NodeId> {
    let Some(record) = map.databases.get(&database) else { return BTreeMap::new() };
    let voters = record.configurations().flat_map(|c| c.voters.iter());
    voters.filter_map(|voter| Some((*voter, record.node_of(*voter)?))).collect()
}

impl Agent {
    /// The voters of every primary on this node.
    pub fn lease_targets(&self) -> Vec<LeaseTargets> {
        let map = self.map();
        self.replicas()
            .iter()
            .filter_map(|replica| {
                let epoch = replica.state().leading?;
                let voters = voters(&map, replica.database);
                Some(LeaseTargets { database: replica.database, epoch, voters })
            })
            .collect()
    }

    /// A voter granted a lease that runs until `until` by this node's clock.
    pub fn lease_granted(&self, database: DatabaseId, epoch: Epoch, by: ReplicaId, until: BootTime) {
        let map = self.map();
        let Some(record) = map.databases.get(&database) else { return };
        let Some(replica) = self.replica_of(database) else { return };
        let holds = {
            let mut state = replica.state();
            if state.check_leading(replica.id, epoch).is_err() {
                return;
            }
            let until = state.record_grant(replica.id, record, epoch, by, until);
            // Set under the lock: a fence drops the lease under the same lock after its promise.
            if let Some(until) = until {
                self.gates().set_lease(database, until.min(self.may_serve_until(&map, record)));
            }
            until
        };
        if holds.is_none() {
            tracing::trace!(database = %database, "a lease was granted, but not by enough voters");
        }
    }

    /// Recomputes a primary's lease from the current voters, so that a removed voter's grant stops counting.
    ///
    /// A lone primary needs no grants: no successor can be elected until it answers a fence, which drops its
    /// lease.
    pub(super) fn recompute_lease(&self, replica: &LocalReplica) {
        let map = self.map();
        let Some(record) = map.databases.get(&replica.database) else { return };
        let state = replica.state();
        if state.leading.is_none() {
            return;
        }
        let until = if record.is_read_only() || record.current.is_single() || controls::is_off("lease") {
            let is_alone = record.current.primary == replica.id
                && state.is_current_record(record)
                && state.check_leading(replica.id, record.epoch).is_ok();
            is_alone.then(|| boot_now() + nanos(LONE_LEASE))
        } else {
            state.lease(replica.id, record)
        };
        // Set under the lock, as every lease is.
        match until {
            Some(until) => {
                self.gates().set_lease(replica.database, until.min(self.may_serve_until(&map, record)))
            }
            None => self.gates().drop_lease(replica.database),
        }
    }

    /// What a primary's results wait for. Over a link whose round trip outlasts a lease, it never holds one, and yet nobody
    /// suspects it. Confirmations then take the leases' place, which is safe at any time.
    pub(super) fn reads_of(&self, replica: &Arc<LocalReplica>, record: &Database) -> Reads {
        let mut state = replica.state();
        let needs_grants = !record.is_read_only() && !record.current.is_single();
        let is_leased = state.lease(replica.id, record).is_some_and(|until| until > boot_now());
        if let Some(term) = state.leading.filter(|_| needs_grants && !is_leased)
            && state.lease_fallback == LeaseFallback::Off
        {
            state.lease_fallback = LeaseFallback::Probing;
            Task::new("agent.lease_fallback")
                .subject(replica.id)
                .woken_by("timer")
                .critical_until_done(self.clone().fall_back(replica.clone(), term))
                .spawn();
        }
        if state.has_lease_fallback() { Reads::Confirm } else { record.options.reads }
    }

    /// Lasts while voters confirm and no lease arrives. A primary that is cut off keeps waiting for a lease, because it
    /// then holds new requests, which can go to its successor.
    async fn fall_back(self, replica: Arc<LocalReplica>, term: Epoch) {
        let database = replica.database;
        let has_no_lease = |since| {
            let (map, state) = (self.map(), replica.state());
            map.databases.get(&database).is_some_and(|record| state.lease(replica.id, record) < Some(since))
        };
        loop {
            let began = boot_now();
            tokio::time::sleep(MAX_LEASE).await;
            let _run = begin_run();
            if !(has_no_lease(began) && self.confirm(database, term).await && has_no_lease(began)) {
                break;
            }
            if std::mem::replace(&mut replica.state().lease_fallback, LeaseFallback::On(term))
                == LeaseFallback::Probing
            {
                tracing::warn!(%database, "leases do not arrive in time; each result now waits for a secondary's confirmation");
            }
        }
        replica.state().lease_fallback = LeaseFallback::Off;
    }

    /// Whether the primary here releases results by confirmations, for want of a lease.
    pub fn has_lease_fallback(&self, database: DatabaseId) -> bool {
        self.replica_of(database).is_some_and(|replica| replica.state().has_lease_fallback())
    }

    /// Grants the primary of `epoch` a lease until `until` on this node's clock, if `asked` is the database's
    /// newest replica here. The grant is recorded before the reply, so that a fence can report its remaining
    /// time.
    pub fn grant_lease(
        &self,
        database: DatabaseId,
        asked: Option<ReplicaId>,
        epoch: Epoch,
        until: BootTime,
    ) -> bool {
        let newest = self.replica_of(database);
        newest.filter(|replica| asked.is_none_or(|asked| asked == replica.id)).is_some_and(|replica| {
            let mut state = replica.state();
            let is_granted = state.has_promise_history() && state.grant(epoch, until);
            if is_granted {
                state.granted_at = Some(boot_now());
            }
            is_granted
        })
    }

    /// Called after the daemon was suspended: other primaries may have been elected meanwhile.
    pub fn drop_leases(&self) {
        for replica in self.replicas() {
            replica.state().forget_grants();
            self.gates().drop_lease(replica.database);
        }
    }
}
