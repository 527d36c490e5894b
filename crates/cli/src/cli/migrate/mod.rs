//! `quorate import`, `export` and `upgrade-database`: databases move in, out and to another major, by dump and restore.

mod accept_names;
mod compare;
mod connection;
mod contents;
mod copy;
mod cron;
mod definitions;
mod difference;
mod export;
mod extension_members;
#[cfg(test)]
mod extension_query_tests;
mod extension_tables;
mod findings;
mod globals;
mod import;
mod inventory;
mod jobs;
mod login;
mod offline;
mod online;
mod options;
mod origin;
mod plan;
mod programs;
mod reader;
mod rows;
mod scripts;
mod session;
mod survey;
mod target;
mod tenant_limits;
#[cfg(test)]
mod test_server;
mod trial;
mod unprivileged;
mod upgrade;
mod user_mappings;

pub use export::{ExportArgs, export};
pub use import::import;
pub use jobs::{run_job, upgrade_as_job};
pub use options::ImportArgs;
pub use upgrade::UpgradeDatabaseArgs;
