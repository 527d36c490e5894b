//! Leases as this node grants and holds them (DESIGN §5 *Reads*). The ring carries the datagrams.

use super::Agent;
use super::replica::Replica;
use quorate_clock::{BootTime, boot_now, nanos};
use quorate_model::{DatabaseId, Epoch, LeaseTargets, NodeId, PartitionMap, Release, ReplicaId};
use std::collections::BTreeMap;
use std::time::Duration;

/// The longest lease that a node may grant; a daemon that starts assumes that it granted one just before.
pub const MAX_LEASE: Duration = Duration::from_millis(400);

/// What a lone primary gives itself at each look of its keeper: longer than between two looks.
const LONE_LEASE: Duration = Duration::from_secs(1);

/// Who counts in any configuration in force, and where it is.
pub(super) fn voters(map: &PartitionMap, database: DatabaseId) -> BTreeMap<ReplicaId, NodeId> {
    let Some(record) = map.databases.get(&database) else { return BTreeMap::new() };
    let voters = record.configurations().flat_map(|c| c.voters.iter());
    voters.filter_map(|voter| Some((*voter, record.node_of(*voter)?))).collect()
}

impl Agent {
    /// For every primary here: its voters.
    pub fn lease_wants(&self) -> Vec<LeaseTargets> {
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

    /// Whether that node's daemon can be asked for the lease of a certain replica.
    pub fn knows_replicas(&self, node: NodeId) -> bool {
        self.map().understands(node, Release::V0_2)
    }

    /// A voter granted a lease that runs until `until` by this node's clock.
    pub fn lease_granted(&self, database: DatabaseId, epoch: Epoch, by: ReplicaId, until: BootTime) {
        let map = self.map();
        let Some(record) = map.databases.get(&database) else { return };
        let Some(replica) = self.replica_of(database) else { return };
        let holds = {
            let mut state = replica.state();
            if state.leads(replica.id, epoch).is_err() {
                return;
            }
            let until = state.granted(replica.id, record, epoch, by, until);
            // Set under the lock: a fence drops the lease under the same lock after its promise.
            if let Some(until) = until {
                self.gates().set_lease(database, until);
            }
            until
        };
        if holds.is_none() {
            tracing::trace!(database = %database, "a lease was granted, but not by enough voters");
        }
    }

    /// Sets a primary's lease anew by who counts now: what rested on the grant of a voter that was taken out ends with it.
    ///
    /// A primary that nobody follows needs nobody's lease: no other can be elected before it has answered a fence, and
    /// that drops what it has.
    pub(super) fn count_lease(&self, replica: &Replica) {
        let map = self.map();
        let Some(record) = map.databases.get(&replica.database) else { return };
        let state = replica.state();
        if state.leading.is_none() {
            return;
        }
        let until = if record.is_read_only() {
            let is_alone = record.current.primary == replica.id
                && state.is_settled_by(record)
                && state.leads(replica.id, record.epoch).is_ok();
            is_alone.then(|| boot_now() + nanos(LONE_LEASE))
        } else {
            state.lease(replica.id, record)
        };
        // Set under the lock, as every lease is.
        match until {
            Some(until) => self.gates().set_lease(replica.database, until),
            None => self.gates().drop_lease(replica.database),
        }
    }

    /// Whether a replica here lets the primary of `epoch` release results until `until` (this node's clock): the one that is
    /// asked, if it is the newest of its database here. What is granted is remembered before it is answered: a fence reports
    /// how long it still runs.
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
            state.remembers() && state.grant(epoch, until)
        })
    }

    /// The daemon did not run for a while: what it held may have been taken over meanwhile.
    pub fn drop_leases(&self) {
        for replica in self.replicas() {
            replica.state().forget_grants();
            self.gates().drop_lease(replica.database);
        }
    }
}
