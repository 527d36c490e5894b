//! Sub-second failure detection, and leases for reads.
//!
//! Nodes form a ring in id order, and both neighbours watch each node with UDP heartbeats
//! (docs/internals/architecture.md). A suspicion is only a hint to the reconfiguration agent: no guarantee
//! depends on it being right. Leases do carry a guarantee, which depends only on the arithmetic in `lease`
//! and on replay protection.
//!
//! Pure modules: `neighbours`, `detector`, `suspicion`, `state`, `lease`, `freshness`, `packet`, `gossip`.
//! The I/O in `udp` and `driver` runs on a dedicated thread, so that a busy runtime cannot delay heartbeats.

mod detector;
mod driver;
mod event;
mod freshness;
mod gossip;
pub mod lease;
mod metric;
mod order;
mod packet;
mod ring;
mod udp;
mod verdict;
mod watch;

pub use event::{RingEvent, RingMember};
pub use lease::{LeaseWant, Leases, holds_until};
pub use packet::{LeaseAnswer, LeaseRequest, MAX_DATAGRAM};
pub use quorate_clock::{BootTime, boot_now};
pub use ring::{Ring, RingConfig};
pub use udp::Datagrams;

#[cfg(test)]
mod tests;
