//! `quorate import`, `export` and `upgrade-database`: databases move in, out and to another major, by PostgreSQL's own client programs.

mod compare;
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
mod scripts;
mod session;
mod survey;
mod target;
mod upgrade;

pub use export::{ExportArgs, export};
pub use import::import;
pub use options::ImportArgs;
pub use upgrade::{UpgradeDatabaseArgs, upgrade_database};
