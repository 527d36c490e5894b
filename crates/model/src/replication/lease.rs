//! What the replica agent and the ring share about leases.

use crate::epoch::Epoch;
use crate::ids::{DatabaseId, NodeId, ReplicaId};
use std::collections::BTreeMap;

/// The voters that a primary asks for a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseTargets {
    pub database: DatabaseId,
    pub epoch: Epoch,
    /// Each with its node.
    pub voters: BTreeMap<ReplicaId, NodeId>,
}
