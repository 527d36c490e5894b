//! The harness of the cluster tests: a real local [`cluster`], verified fault injection ([`nemesis`]), and a
//! workload that checks itself ([`ledger`]).
//!
//! This crate does not link the daemon. Tests see the binary as a user does: through ports, processes and
//! files.

pub mod admin;
pub mod backups;
pub mod binaries;
pub mod chaos;
pub mod cluster;
pub mod cluster_settings;
pub mod containers;
pub mod copies;
pub mod damage;
pub mod density;
pub mod disks;
pub mod document;
pub mod driver;
pub mod driver_programs;
pub mod failpoints;
pub mod faults;
pub mod fleet_load;
pub mod gaps;
pub mod harness;
pub mod held_initdb;
pub mod joined;
pub mod ledger;
pub mod leftovers;
pub mod links;
pub mod logs;
pub mod long_records;
pub mod machines;
pub mod namespaces;
pub mod nemesis;
mod node;
pub mod operations;
pub mod operator;
pub mod panics;
pub mod partial_faults;
pub mod patroni;
pub mod pgbench;
pub mod plain_postgres;
pub mod ports;
mod preloaded;
pub mod process;
pub mod proxies;
pub mod ratio;
pub mod regions;
pub mod scratch;
pub mod service;
pub mod sessions;
pub mod size;
pub mod slow_flushes;
pub mod sql;
pub mod stream;
pub mod throttling;
pub mod upgrade;
pub mod wait;

pub use admin::AdminClient;
pub use cluster::{Cluster, ClusterOptions};
pub use harness::with_cluster;
pub use ledger::Ledger;
pub use sql::{Endpoint, TestSession};

/// The database that `quorate demo` makes.
pub const DEMO_DATABASE: &str = "demo.app";
