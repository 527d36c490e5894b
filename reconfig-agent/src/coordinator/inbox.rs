//! The messages that the coordinator's actor receives.

use crate::decide::{Failure, OrderKind, Reply, Trigger};
use crate::map::ProposeError;
use quorate_model::{
    Applied, Change, DatabaseId, DiskState, Epoch, NodeId, OperationId, ReplicaId, ReplicaReport,
};
use std::collections::BTreeMap;

/// The actor's input.
pub(super) enum Event {
    Reports {
        from: NodeId,
        reports: Vec<ReplicaReport>,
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
    /// Nodes with unhealthy disks.
    Disks(BTreeMap<NodeId, DiskState>),
    Obeyed {
        database: DatabaseId,
        given: Given,
        outcome: Result<Reply, Failure>,
    },
    Proposed {
        database: DatabaseId,
        version: u64,
        proposal: Proposal,
        point: Point,
        outcome: Result<Applied, ProposeError>,
    },
    Claimed {
        operation: OperationId,
        point: Point,
        outcome: Result<Applied, ProposeError>,
    },
    /// An operator suspects a node, even if it responds.
    Doubt {
        node: NodeId,
        reporter: NodeId,
    },
}

/// What the actor needs to interpret the reply to an order.
pub(super) struct Given {
    pub kind: OrderKind,
    pub replica: ReplicaId,
    pub epoch: Epoch,
    /// The database's phase when the order was sent. It may change before the reply arrives.
    pub phase: &'static str,
}

/// Identifies the failpoints before and after a proposal.
#[derive(Clone, Copy, Debug)]
pub(super) struct Point {
    pub scope: &'static str,
    pub step: &'static str,
}

/// A proposal in flight, with the event that is recorded with it.
#[derive(Debug)]
pub(super) enum Proposal {
    Elect(Trigger),
    Change(Change, Option<quorate_model::Event>),
    Operation(Option<quorate_model::Event>),
}
