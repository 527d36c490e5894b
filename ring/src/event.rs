//! What the ring reports to the daemon.

use quorate_model::NodeId;

/// A change in another node's status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RingEvent {
    /// `reporter` has received nothing from `node` for `silent_ms`. Emitted once per reporter.
    Suspect { node: NodeId, reporter: NodeId, silent_ms: u64 },
    /// The last suspicion of `node` has ended.
    Alive { node: NodeId },
}

/// One node's place in the ring, as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RingMember {
    /// Counted from 1, in the order of the ids.
    pub position: usize,
    pub node: NodeId,
    /// The nearest unsuspected node before it, or the node itself.
    pub predecessor: NodeId,
    /// The nearest unsuspected node after it, or the node itself.
    pub successor: NodeId,
    /// `alive`, `suspect`, or `down`: suspect for long, or never seen.
    pub state: &'static str,
    /// Time since its last datagram. Nodes other than neighbours send rarely.
    pub last_heartbeat_ms: Option<u64>,
    /// The first node to suspect it.
    pub reported_by: Option<NodeId>,
}
