//! The ring's configuration.

use quorate_model::NodeId;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

#[derive(Clone)]
pub struct RingConfig {
    pub node: NodeId,
    /// UDP.
    pub listen: SocketAddr,
    /// Every node of the ring, this one included.
    pub peers: BTreeMap<NodeId, SocketAddr>,
    /// The cluster's key, which authenticates every datagram.
    pub key: [u8; 32],
    /// Interval between heartbeats. Default 50 ms.
    pub heartbeat: Duration,
    /// How long a neighbour may be silent. Default 300 ms.
    pub suspect_after: Duration,
    /// Duration of a lease, equal on all nodes. Default 400 ms.
    pub lease: Duration,
    /// Interval between lease requests. Default 75 ms.
    pub lease_renew: Duration,
}

pub(crate) fn check(config: &RingConfig) -> io::Result<()> {
    let fault = if !config.peers.contains_key(&config.node) {
        "the ring's peers do not name this node"
    } else if config.heartbeat.is_zero() || config.lease_renew.is_zero() {
        "a ring's heartbeat and lease_renew must be greater than zero"
    } else if config.heartbeat >= config.suspect_after {
        "a ring's heartbeat must be shorter than its suspect_after"
    } else if config.lease_renew >= config.lease {
        "a ring's lease_renew must be shorter than its lease"
    } else {
        return Ok(());
    };
    Err(io::Error::new(io::ErrorKind::InvalidInput, fault))
}
