//! State shared by the ring's driver and its handles.

use crate::packet::Codec;
use crate::port_check::PortChecks;
use crate::snapshot::Snapshot;
use parking_lot::Mutex;
use quorate_model::NodeId;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use tokio::sync::{Notify, watch};

#[derive(Default)]
pub(crate) struct RingShared {
    pub snapshot: Mutex<Snapshot>,
    /// Changes after a snapshot with other suspects was published.
    pub suspect_changes: watch::Sender<()>,
    /// Asks the driver to renew leases now.
    pub renew: Notify,
    /// New nodes and addresses, which the driver takes at its next iteration.
    pub next_nodes: Mutex<Option<BTreeMap<NodeId, Option<SocketAddr>>>>,
    /// Likewise, for new cluster keys.
    pub next_codec: Mutex<Option<Codec>>,
    /// Whether all nodes understand relayed reports.
    pub all_relay: AtomicBool,
    pub port_checks: Mutex<PortChecks>,
}
