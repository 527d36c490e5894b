//! State shared by the ring's driver and its handles.

use crate::event::RingMember;
use crate::port_check::PortChecks;
use parking_lot::Mutex;
use quorate_clock::BootTime;
use quorate_model::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use tokio::sync::Notify;

/// The state that the driver publishes to the handles.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    pub at: BootTime,
    pub members: Vec<RingMember>,
    pub suspects: BTreeSet<NodeId>,
}

#[derive(Default)]
pub(crate) struct RingShared {
    pub snapshot: Mutex<Snapshot>,
    /// Asks the driver to renew leases now.
    pub renew: Notify,
    /// New nodes and addresses, which the driver takes at its next iteration.
    pub next_nodes: Mutex<Option<BTreeMap<NodeId, Option<SocketAddr>>>>,
    pub port_checks: Mutex<PortChecks>,
}
