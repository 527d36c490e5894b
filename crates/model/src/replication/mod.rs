//! The record of a database and of its replicas: positions, configurations, reports and operations.

pub mod configuration;
pub mod database;
mod database_table;
pub mod epoch;
pub mod lease;
pub mod lsn;
pub mod operation;
pub mod position;
pub mod relation;
pub mod report;
pub mod sleep_records;

pub use database_table::DatabaseTable;
