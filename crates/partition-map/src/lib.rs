//! The partition map, replicated by Raft. No other crate depends on Raft.
//!
//! Three or five nodes vote and the others are learners. Every node keeps the whole map in memory and
//! publishes it as a `watch::Receiver<Arc<PartitionMap>>`. A change goes to the leader as a
//! [`quorate_model::Command`]. `quorate-model` defines the map and its commands.
//!
//! Guarantees:
//! - An acknowledged command is on the disks of a majority.
//! - A command is applied once, even if [`MapHandle::propose`] sends it to several leaders in turn.
//! - After [`MapHandle::read_barrier`], the local map contains every command acknowledged before the call.
//! - A published map is committed, and never older than the previous one.
//! - A store whose write failed is reopened within the running daemon. Meanwhile other nodes serve its
//!   proposals.
//!
//! ```text
//! propose ─▶ leader: batch ─▶ Raft ─▶ log (store/writer, one flush) ─▶ followers ─▶ committed ─▶ state ─▶ watch
//! ```

mod batch;
mod bootstrap;
mod config;
mod contact;
mod election;
mod entry;
mod error;
mod fitness;
mod format;
mod handle;
mod members;
mod network;
mod rejoin;
mod replies;
mod rollback;
mod runtime;
mod services;
mod snapshot;
mod state;
mod store;
mod supervisor;
mod transfer;
mod types;
mod voters;
mod wire;

#[cfg(test)]
mod tests;

pub use config::MapConfig;
pub use contact::Leadership;
pub use error::{MapError, StartError};
pub use handle::{ASK_TIMEOUT, MAX_COMMAND_BYTES, MapCopy, MapHandle};
pub use store::MemoryDisk;
