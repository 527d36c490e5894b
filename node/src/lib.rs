//! The node as a library: what the binary `quorate` is wired from. The simulation starts [`app::control`] too.

// They panic when nobody can take what they print: a full disk would end tasks of the daemon.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod admin;
pub mod app;
pub mod config;
pub mod demo;
pub mod exclusive;
pub mod health;
pub mod http;
pub mod metrics;
pub mod telemetry;

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
