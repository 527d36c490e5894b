//! Sub-second failure detection, and leases for reads.
//!
//! Nodes form a ring in id order, and both neighbours watch each node with UDP heartbeats
//! (docs/internals/architecture.md). A suspicion is only a hint to the reconfiguration agent: no guarantee
//! depends on it being right. Leases do carry a guarantee, which depends only on the arithmetic in `lease`
//! and on replay protection.
//!
//! Pure modules: `neighbours`, `detector`, `suspicion`, `state`, `lease`, `freshness`, `packet`, `gossip`.
//! The I/O in `udp` and `driver` runs on a dedicated thread, so that a busy runtime cannot delay heartbeats.

mod config;
mod detector;
mod driver;
mod event;
mod freshness;
mod gossip;
pub mod lease;
mod metric;
mod neighbours;
mod packet;
pub mod port_check;
mod ring;
mod shared;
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
