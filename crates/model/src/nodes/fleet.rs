//! What the fleet is asked to do: the nodes that are drained, and the steps of a rebalancing. Since 0.6.
//!
//! Both are in the map, so that a new leader continues where the last one stopped.

use crate::{DatabaseId, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Steps that may be pending at a time.
pub const MAX_PLAN_STEPS: usize = 10_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fleet {
    pub drains: BTreeMap<NodeId, Drain>,
    /// The steps that have not begun. Those of one database are taken in this order.
    pub plan: Vec<PlanStep>,
    /// Until when, in Unix milliseconds, automatic balancing leaves a database alone.
    pub resting: BTreeMap<DatabaseId, u64>,
}

/// A drained node gets no new replicas and gives its primaries away.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    pub goal: DrainGoal,
    /// Unix milliseconds. The drain lapses then, unless it has emptied its node: that makes this `u64::MAX`.
    pub until_ms: u64,
    /// The databases whose primary was on the node when the drain began.
    pub primaries: Vec<DatabaseId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DrainGoal {
    /// The secondaries stay, and are not replaced while the node is away.
    Restart,
    Empty,
}

impl DrainGoal {
    pub fn name(self) -> &'static str {
        match self {
            DrainGoal::Restart => "restart",
            DrainGoal::Empty => "empty",
        }
    }
}

/// One switchover or one move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanStep {
    pub database: DatabaseId,
    pub action: StepAction,
    pub from: NodeId,
    pub to: NodeId,
    pub reason: StepReason,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepAction {
    /// The primary and a secondary change roles. No data is copied.
    Swap,
    /// A secondary is built on another node.
    Move,
}

/// The rule that a step mends, or the load that it evens out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum StepReason {
    FaultDomain,
    DiskLimit,
    Promise,
    UpdateDomain,
    Drain,
    /// A primary returns after a drain.
    Undrain,
    Primaries,
    Cpu,
    Copies,
    Disk,
    /// A node that was away gets its share of primaries, if no client loses anything. Since 0.10.
    Return,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FleetCommand {
    /// Also changes the goal or the deadline of a drain. One for a restart is refused if another is in the way, or is not
    /// among those that it was `checked_beside`.
    BeginDrain {
        node: NodeId,
        goal: DrainGoal,
        until_ms: u64,
        checked_beside: Vec<NodeId>,
    },
    /// With `lapsed_ms`, only a drain with that deadline ends. The node's primaries are planned back.
    EndDrain {
        node: NodeId,
        lapsed_ms: Option<u64>,
        now_ms: u64,
    },
    /// Refused while steps are pending.
    BeginPlan(Vec<PlanStep>),
    CancelPlan,
    /// Begins a pending step as an operation.
    TakeStep {
        step: PlanStep,
        now_ms: u64,
        rest_until_ms: u64,
    },
    /// Forgets a pending step that no longer fits.
    SkipStep(PlanStep),
    /// Begins a step that takes a database off a node. Refused once that node is no longer drained.
    Evacuate {
        step: PlanStep,
        now_ms: u64,
    },
}
