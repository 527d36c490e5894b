//! The way of clients to their databases: the client port of each node, and the gates in front of its Postgres instances.
//!
//! An application connects to any node and cannot tell it from Postgres, except that its session outlives the server
//! it talks to. The proxy relays bytes as they came and looks at message headers only; what it knows of a session (what is
//! in flight, what the server keeps for it) decides what the client is told when the primary is lost.
//!
//! ```text
//! client -> session (entry node) -> gate (primary's node) -> Postgres
//!             scram, route,           lease at the way out,
//!             guard, survive          commit safety, park
//! ```
//!
//! **Never**: a success that is not on a quorum; a byte of Postgres after the lease lapsed or the gate closed; a
//! connection closed without an ErrorResponse where one can be put; an unbounded buffer, wait or queue.
//!
//! Pure: [`wire`], [`guard`], [`route`], [`scram`], [`certificate`]. Around them: `relay` (moves bytes), `session` (a client's life),
//! `gate` (who may pass), `listener` (threads and the port).

mod backend;
mod cancel;
pub mod certificate;
pub mod codec;
mod config;
mod entry;
mod gate;
mod known_catalog;
mod listener;
mod neighbours;
pub mod pipe;
mod pool;
pub mod protocol;
mod relay;
pub mod route;
mod rpc;
mod rpc_service;
mod scheduling;
pub mod scram;
mod session;
mod session_handle;
pub mod sql;
mod tls;

pub use config::{ProxyConfig, usual_workers};
pub use entry::Entry;
pub use gate::{
    BootTime, Commits, Door, Evidence, Gate, Gates, NotOpen, Parked, Pass, Reads, boot_time, read_catalog,
};
pub use known_catalog::{Defining, KnownCatalog};
pub use listener::Proxy;
pub use neighbours::Neighbours;
pub use pool::PoolRow;
pub use session::commit_outcome::LOST_ANSWERS;
pub use session_handle::Slot;
pub use tls::{ALPN, ClientTls, TlsError};
