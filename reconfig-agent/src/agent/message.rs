//! What agents say to each other over `Service::Agent`.

use super::CapacityOrder;
use crate::decide::rollout::CapacityReport;
use crate::decide::{Failure, Order, Reply};
use quorate_model::{DiskReport, Epoch, NodeId, ReplicaId, ReplicaReport};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Are you there, and does your runtime run?
    Ping,
    /// From the coordinator to a replica's node.
    Order(Order),
    /// What do you hold?
    Reports,
    /// From every node to the coordinator, at every change and regularly.
    Push(Vec<ReplicaReport>),
    /// From a primary's node to a voter's: have you not promised a newer reign than this?
    Confirm { voter: ReplicaId, epoch: Epoch },
    /// From an operator, by any node, to the coordinator: this node is suspected.
    Doubt(NodeId),
    /// How full are your disks? Since 0.2.
    Disks,
    /// Which settings do your replicas run with? Since 0.3.
    Capacities,
    /// From the coordinator: one step of a change of settings. Since 0.3.
    ApplyCapacity(CapacityOrder),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Response {
    Done,
    Obeyed(Result<Reply, Failure>),
    Reports(Vec<ReplicaReport>),
    Confirmed(bool),
    Disks(Vec<DiskReport>),
    Capacities(Vec<CapacityReport>),
    CapacityApplied(Result<(), String>),
}
