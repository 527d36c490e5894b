//! Sub-second failure detection, and leases for reads.
//!
//! Nodes form a ring in id order, and both neighbours watch each node with UDP heartbeats
//! (docs/internals/architecture.md). A suspicion is only a hint to the reconfiguration agent: no guarantee
//! depends on it being right. Leases do carry a guarantee, which depends only on the arithmetic in `lease`
//! and on replay protection.
//!
//! In a small ring, and beside nodes of release 0.5, a report goes to every node directly and by `gossip`. In
//! a large one, a node has more watchers (`lanes`), and reports go from neighbour to neighbour (`relay`).
//!
//! Pure modules: those three, `neighbours`, `detector`, `suspicion`, `state`, `lease`, `freshness`, `packet`.
//! The I/O in `udp` and `driver` runs on a dedicated thread, so that a busy runtime cannot delay heartbeats.

mod config;
mod detector;
mod driver;
mod event;
mod freshness;
mod gossip;
mod lanes;
pub mod lease;
mod machine;
mod metric;
mod neighbours;
mod packet;
pub mod port_check;
mod relay;
mod ring;
mod shared;
pub mod sim;
mod snapshot;
mod state;
mod suspicion;
mod udp;

pub use config::RingConfig;
pub use event::{RingEvent, RingMember};
pub use lease::LeaseAgent;
pub use packet::{LeaseAnswer, LeaseEntry, LeaseRequest, MAX_DATAGRAM};
pub use ring::Ring;
pub use udp::Datagrams;

#[cfg(test)]
mod tests;
