//! The admin port: operator statements over PostgreSQL's protocol, usable from psql and any driver.
//!
//! A statement passes through `server` (login), `session` (protocol, role, record), `parser` and its own file in
//! `statements`. Changes are proposals to the partition map, so the port behaves the same on every node. A
//! tenant's password is only used to derive a verifier and is never stored.

pub mod attendance;
pub mod auth;
mod checks;
pub mod context;
pub mod fleet;
mod identity;
pub mod inspection;
mod journal;
pub mod language;
pub mod parser;
pub mod permission;
mod plan_outcome;
mod prepared;
pub mod removal;
pub mod restart;
pub mod result;
pub mod server;
mod session;
pub mod socket;
pub mod statement;
pub mod statements;
pub mod timestamp;
mod unwell;
pub mod walls;

pub use auth::AdminLogin;
pub use context::AdminContext;
pub use quorate_model::SqlError as AdminError;
pub use server::AdminServer;
pub use statement::STALE_MAP;

#[cfg(test)]
mod tests;
