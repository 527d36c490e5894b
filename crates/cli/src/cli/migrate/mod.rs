//! `quorate import`, `export` and `upgrade-database`: databases move in, out and to another major, by dump and restore.

mod compare;
mod connection;
mod contents;
mod copy;
mod export;
mod extension_tables;
mod findings;
mod import;
mod login;
mod online;
mod options;
mod plan;
mod programs;
mod reader;
mod rows;
mod scripts;
mod session;
mod survey;
mod target;
mod unprivileged;
mod upgrade;

pub use export::{ExportArgs, export};
pub use import::import;
pub use options::ImportArgs;
pub use upgrade::{UpgradeDatabaseArgs, upgrade_database};
