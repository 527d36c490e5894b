//! The audit trail: who did what, in files that outlast a node. See docs/audit.md.
//!
//! ```text
//! event -> queue -> this node's segments -> the keepers' copies
//! ```
//!
//! A *segment* is a file of JSON lines that one run of one daemon appends to. Every copy is therefore a prefix of the
//! original, and copying needs no leader: each node sends the *keepers* what they lack of the segments that it holds.
//! Callers hide secrets before they record an event.

mod copier;
mod event;
mod page;
mod policy;
mod queue;
mod service;
mod state;
mod store;
mod trail;

pub use event::{AuditEvent, AuditId, AuditKind, AuditLine};
pub use page::{AuditPage, AuditQuery};
pub use state::AuditParts;
pub use trail::AuditTrail;

#[cfg(test)]
mod tests;
