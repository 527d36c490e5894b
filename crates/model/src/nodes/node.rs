//! The map's record of a node.

use crate::NodeId;
use serde::{Deserialize, Serialize};

/// What a node registers about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    pub id: NodeId,
    pub name: String,
    pub fault_domain: String,
    pub update_domain: String,
    pub region: String,
    /// `host:port` of the peer port (and of the ring's UDP).
    pub peer: String,
    pub client: String,
    pub admin: String,
    pub http: String,
    /// Version of the daemon.
    pub version: String,
}

impl NodeRecord {
    /// A node named after its id, in fault and update domains of its own and without addresses. For tests and simulations.
    pub fn sample(id: NodeId) -> NodeRecord {
        NodeRecord {
            id,
            name: id.to_string(),
            fault_domain: format!("fd{}", id.0),
            update_domain: format!("ud{}", id.0),
            ..NodeRecord::default()
        }
    }
}
