//! Faults that leave a machine half working, and trials that measure what clients and operators then see.

mod catalogue;
mod clients;
mod disk;
mod inject;
mod loopback;
mod network;
mod postgres;
mod status;
mod testbed;
mod trial;

pub use catalogue::PartialFault;
pub use clients::{ClientOutage, MeteredNode, OutageMeter, WatchTimes};
pub use inject::{ActivePartialFault, FaultSite};
pub use loopback::{LOOPBACK_FAULTS, begin_on_loopback};
pub use postgres::is_injected_damage;
pub use status::StatusFindings;
pub use testbed::NamespaceCluster;
pub use trial::{TrialResult, TrialTarget, run_trial};
