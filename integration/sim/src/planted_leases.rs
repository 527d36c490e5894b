//! Wraps the bridge between ring and agent, to plant two lease bugs on request.

use crate::conditions::PlantedBug;
use crate::pg::instance::SimNodeContext;
use quorate_clock::BootTime;
use quorate_control::bridges::LeaseBridge;
use quorate_model::{DatabaseId, Epoch, LeaseTargets, PartitionMap, Phase, ReplicaId};
use quorate_proxy::Gates;
use quorate_ring::LeaseAgent;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

pub struct PlantedLeases {
    pub real: Arc<LeaseBridge>,
    pub context: SimNodeContext,
    pub map: watch::Receiver<Arc<PartitionMap>>,
    pub gates: Arc<Gates>,
}

impl PlantedLeases {
    /// Whether the newest replica here refuses `epoch` only because of the promise that it made when it was built.
    fn refuses_as_new_copy(&self, database: DatabaseId, epoch: Epoch) -> bool {
        let node = self.context.node;
        let newest = self.map.borrow().databases.get(&database).and_then(|r| r.replicas_on(node).max());
        newest.is_some_and(|replica| {
            let disk = self.context.disks.open(node, replica);
            let content = disk.content();
            content.complete && content.built_in == content.promise && epoch < content.promise
        })
    }

    /// Whether a replica here leads in `epoch`, while this node's map still shows that election with `by` as a voter.
    fn counted_before_election(&self, database: DatabaseId, epoch: Epoch, by: ReplicaId) -> bool {
        let leads = self.real.wants().iter().any(|want| (want.database, want.epoch) == (database, epoch));
        leads
            && self.map.borrow().databases.get(&database).is_some_and(|record| {
                matches!(record.phase, Phase::Electing { .. })
                    && record.epoch.same_term(epoch)
                    && record.configurations().all(|c| c.voters.contains(&by))
            })
    }
}

impl LeaseAgent for PlantedLeases {
    fn wants(&self) -> Vec<LeaseTargets> {
        self.real.wants()
    }

    fn granted(&self, database: DatabaseId, epoch: Epoch, by: ReplicaId, until: BootTime) {
        self.real.granted(database, epoch, by, until);
        if self.context.conditions.plant == Some(PlantedBug::OldVotersCount)
            && self.counted_before_election(database, epoch, by)
        {
            self.gates.gate(database).set_lease(until);
        }
    }

    fn grant(&self, database: DatabaseId, replica: Option<ReplicaId>, epoch: Epoch, until: BootTime) -> bool {
        let planted = self.context.conditions.plant == Some(PlantedBug::UnpromisedCopy);
        self.real.grant(database, replica, epoch, until)
            || (planted && self.refuses_as_new_copy(database, epoch))
    }

    fn scheduling_gap(&self, gap: Duration) {
        self.real.scheduling_gap(gap);
    }
}
