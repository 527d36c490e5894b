//! The library behind the `quorate` binary. The simulator also uses [`app::control`].

// The print macros panic on a write error, so a full disk would kill the daemon's tasks.
#![deny(clippy::print_stdout, clippy::print_stderr)]

pub mod address;
pub mod admin;
pub mod app;
pub mod attendance;
mod availability;
pub mod cli;
pub mod config;
pub mod demo;
pub mod directory;
pub mod enrolment;
pub mod exclusive;
#[cfg(test)]
mod generated_docs;
pub mod governor;
pub mod health;
pub mod http;
pub mod inspection;
pub mod metrics;
mod pid_file;
mod recent_log;
pub mod restart;
mod service_manager;
pub mod telemetry;
pub mod token;
mod walls;

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
