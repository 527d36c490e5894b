//! Backs up a node's databases, and restores them. See docs/internals/archive.md.
//!
//! ```text
//! standby: shipper -> store          primary: assignments          leader: cleanup
//!             \-> jobs (base, proof, survey)
//! ```
//!
//! Each replica of an archived database has a [`reconciler`]. The standbys ask the primary's node how far a quorum has the
//! log and whose turn it is. That only saves work: two that do the same harm nothing, so it is kept in memory.
//! In a following region, the lead copy's node has the primary's part: see [`following`].

mod adoption;
mod assignment;
mod cleanup;
mod context;
mod description;
mod following;
mod jobs;
mod metrics;
mod opening;
mod primary;
mod reconciler;
mod rekeying;
mod requests;
pub mod restore_plan;
mod restoring;
mod schedule;
mod service;
mod sharing;
mod shipper;
mod sources;
mod summary;

pub use assignment::ArchiveStatus;
pub use context::{BackupParts, CopyPosition, CopyPositions};
pub use description::{DatabaseDescription, InheritedSettings, OwnSettings};
pub use requests::Backups;
pub use schedule::{USUAL_COPY_RATE, USUAL_REPLAY_RATE};
pub use sharing::SharedArchive;
pub use sources::{ArchiveSource, FoundRestore, SourceBranch, SourceError};
pub use summary::{RestoreWindow, windows};

use context::BackupNode;
use quorate_transport::TypedCalls;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Works until `stop`.
pub fn start(parts: BackupParts, stop: &CancellationToken) -> std::io::Result<Backups> {
    let node = Arc::new(BackupNode::new(parts, stop.clone())?);
    metrics::register();
    node.parts.peers.serve_requests(service::BackupService(node.clone()));
    node.parts.agent.restore_by(Arc::new(restoring::NodeRestorer(node.clone())));
    reconciler::supervisor(&node).spawn_on(&node.urgent);
    primary::lag_task(&node).spawn_on(&node.urgent);
    cleanup::task(&node).spawn_on(&node.patient);
    Ok(Backups(node))
}
