//! Logs in to a server as libpq would, for the driver and for PostgreSQL's programs.
//!
//! The command makes every connection itself. The programs therefore need no root to read a key or to pass peer
//! authentication, and the driver gets what it lacks: service files, `.pgpass`, all `sslmode`s and replication.

mod authentication;
mod connect;
mod dump_queries;
mod kerberos;
mod parameters;
mod relay;
mod settings;
mod tls;
mod wire;

pub use connect::connect;
pub use parameters::LoginParameters;
pub use relay::ProgramRelay;
pub use settings::LoginSettings;
pub use wire::{MAX_MESSAGE_BYTES, ServerRefusal, read_startup};
