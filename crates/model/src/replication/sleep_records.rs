//! What reports and commands say of sleep.

use super::lsn::Lsn;
use serde::{Deserialize, Serialize};

/// From a primary that is idle, and whose roles are in the map. Its commits are in the archive, unless that is failing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SleepOffer {
    /// The [`crate::PartitionMap::server_signature`] that it has followed.
    pub signature: u64,
    /// Every acknowledged commit is before it.
    pub end: Lsn,
    pub size_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WakeCause {
    /// A client, or `WAKE DATABASE`. After the other causes it sleeps again as soon as it can.
    Use,
    /// Work that an operator waits for.
    Order,
    Repair,
    /// For vacuum, the scrub and the archive's retention.
    Routine,
}
