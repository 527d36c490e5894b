//! The admin port: logins and PostgreSQL's protocol. No other module knows pgwire.

mod address_rules;
pub mod encoding;
mod prepared;
pub mod server;
mod session;
pub mod socket;
