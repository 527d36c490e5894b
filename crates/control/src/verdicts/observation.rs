//! What a node tells the others in each probe and each answer.

use quorate_model::{LinkFault, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The request and the reply of the probe service. Zeros may follow it as padding.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct ProbeMessage {
    pub news: Vec<ProbeObservation>,
}

impl ProbeMessage {
    /// The bytes of a message without news, which never gets a padded answer.
    pub const EMPTY: &[u8] = &[0];
}

/// How one node's probes of another end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum LinkState {
    Works,
    /// The link answers, but it has just failed, or some probes were slow.
    Unsteady,
    Slow,
    Failing {
        fault: LinkFault,
        for_ms: u64,
    },
    /// The link has been slow for so long that a faulty end would have shown on its other links too.
    StaysSlow,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ProbeObservation {
    pub node: NodeId,
    /// The incarnation changes with every start of the daemon.
    pub incarnation: u64,
    /// The sequence number orders the observations of one incarnation.
    pub sequence: u64,
    pub age_ms: u64,
    /// Nodes that are absent or refuse probes are left out.
    pub links: BTreeMap<NodeId, LinkState>,
    /// The daemon has recently waited this long for a processor, at least twice.
    pub peak_delay_ms: u64,
    pub peak_flush_ms: u64,
    /// The node's flushes have been slow for this long.
    pub slow_disk_ms: u64,
    /// A node has no index until it has read the map at its start.
    pub map_index: Option<u64>,
    /// The node's map has stood still behind another node's for this long.
    pub stale_map_ms: u64,
    /// The observer holds nodes out for their repeated faults, and itself for its crashes.
    pub held_out: BTreeSet<NodeId>,
}

impl ProbeObservation {
    pub fn faulty_links(&self) -> impl Iterator<Item = NodeId> {
        let faulty = self.links.iter().filter(|(_, state)| {
            matches!(state, LinkState::Slow | LinkState::StaysSlow | LinkState::Failing { .. })
        });
        faulty.map(|(peer, _)| *peer)
    }

    /// Whether the observation could lead to a verdict.
    pub fn shows_trouble(&self) -> bool {
        const USUAL_MAP_LAG_MS: u64 = 1_000;
        self.faulty_links().next().is_some()
            || self.slow_disk_ms > 0
            || self.stale_map_ms > USUAL_MAP_LAG_MS
            || self.held_out.contains(&self.node)
    }
}
