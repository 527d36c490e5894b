//! The services and kinds of stream that a node offers.

use serde::{Deserialize, Serialize};

/// The recipient of a call. The numbers are part of the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[repr(u8)]
pub enum Service {
    /// Raft's own messages, between the nodes of the partition map.
    Raft = 1,
    /// Requests to the map's leader: proposals, read barriers.
    Map = 2,
    /// Orders of a coordinator to the agents of replicas.
    Agent = 3,
    /// Between proxies: cancel requests.
    Proxy = 4,
    /// Admin requests to another node.
    Admin = 5,
    /// Whom a node throttles, and what its replicas use. Since 0.5.
    Throttle = 6,
    /// Interruptions, for the map's leader to record. Since 0.6.
    Availability = 7,
    /// What a tenant's statement asks of the primary of another database. Since 0.7.
    Tenancy = 8,
    /// Between the replicas of a database about its archive, and from statements about backups. Since 0.8.
    Backups = 9,
    /// What a node knows of the copies in two regions. Since 0.9.
    Regions = 10,
    /// Copies and searches of the audit trail. Since 0.10.
    Audit = 11,
    /// Probes of links, which carry what the nodes observe of each other. Since 0.10.
    Probe = 12,
}

impl Service {
    pub(crate) const ALL: [Service; 12] = [
        Service::Raft,
        Service::Map,
        Service::Agent,
        Service::Proxy,
        Service::Admin,
        Service::Throttle,
        Service::Availability,
        Service::Tenancy,
        Service::Backups,
        Service::Regions,
        Service::Audit,
        Service::Probe,
    ];

    pub(crate) fn from_wire(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|s| *s as u8 == number)
    }
}

/// The purpose of a stream. The numbers are part of the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[repr(u8)]
pub enum StreamKind {
    /// Replication between a walreceiver and a walsender.
    Tunnel = 1,
    /// A client session, from its entry node to the primary's gate.
    Gate = 2,
    /// A call of another region, from the node that took it to the primary's. Since 0.9, like the next.
    Region = 3,
    /// The tunnel of a replica that follows another region, to its own node.
    Follow = 4,
}

impl StreamKind {
    pub(crate) const ALL: [StreamKind; 4] =
        [StreamKind::Tunnel, StreamKind::Gate, StreamKind::Region, StreamKind::Follow];

    pub(crate) fn from_wire(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|k| *k as u8 == number)
    }
}
