//! The admin port: operator statements over PostgreSQL's protocol, usable from psql and any driver.
//!
//! A statement passes through `server` (login), `session` (protocol, role, record), `parser` and its own file in
//! `statements`. Changes are proposals to the partition map, so the port behaves the same on every node. A
//! tenant's password is only used to derive a verifier and is never stored.

pub mod auth;
mod checks;
pub mod context;
mod error;
pub mod fleet;
mod identity;
mod journal;
pub(crate) mod language;
pub(crate) mod parser;
pub(crate) mod permission;
mod plan_outcome;
mod prepared;
pub(crate) mod removal;
pub(crate) mod result;
pub mod server;
mod session;
pub mod socket;
pub(crate) mod statement;
pub mod statements;
pub(crate) mod timestamp;
mod unwell;

pub use auth::AdminLogin;
pub use context::AdminContext;
pub use error::AdminError;
pub use server::AdminServer;
pub use statement::STALE_MAP;

#[cfg(test)]
mod tests;
