//! The messages that the coordinator's actor receives.

use crate::decide::{OrderError, OrderKind, OrderReply, Trigger};
use crate::map::ProposeError;
use quorate_model::{
    CommandResult, DatabaseChange, DatabaseId, DiskReport, Epoch, NodeId, OperationId, ReplicaId,
    ReplicaReport,
};
use std::collections::BTreeMap;

/// The actor's input.
pub(super) enum CoordinatorEvent {
    Reports {
        from: NodeId,
        reports: Vec<ReplicaReport>,
        are_all: bool,
    },
    Suspect {
        node: NodeId,
        reporter: NodeId,
        silent_ms: u64,
    },
    Alive {
        node: NodeId,
    },
    /// The result of pinging a suspect.
    Checked {
        node: NodeId,
        reporter: NodeId,
        silent_ms: u64,
        answered: bool,
    },
    /// Each node's disk for replicas.
    Disks(BTreeMap<NodeId, DiskReport>),
    OrderFinished {
        database: DatabaseId,
        sent: SentOrder,
        outcome: Result<OrderReply, OrderError>,
    },
    Proposed {
        database: DatabaseId,
        version: u64,
        proposal: PendingProposal,
        point: FailpointSite,
        outcome: Result<CommandResult, ProposeError>,
    },
    Claimed {
        operation: OperationId,
        point: FailpointSite,
        outcome: Result<CommandResult, ProposeError>,
    },
    /// An operator suspects a node, even if it responds.
    ForcedSuspicion {
        node: NodeId,
        reporter: NodeId,
    },
}

/// What the actor needs to interpret the reply to an order.
pub(super) struct SentOrder {
    pub kind: OrderKind,
    pub replica: ReplicaId,
    pub epoch: Epoch,
    /// The database's phase when the order was sent. It may change before the reply arrives.
    pub phase: &'static str,
}

/// Identifies the failpoints before and after a proposal.
#[derive(Clone, Copy, Debug)]
pub(super) struct FailpointSite {
    pub scope: &'static str,
    pub step: &'static str,
}

/// A proposal in flight, with the event that is recorded with it.
#[derive(Debug)]
pub(super) enum PendingProposal {
    Elect(Trigger),
    Change(DatabaseChange, Option<quorate_model::Event>),
    Operation(Option<quorate_model::Event>),
}
