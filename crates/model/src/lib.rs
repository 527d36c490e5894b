//! The types and rules that all crates share: identifiers, WAL positions, epochs, configurations and their
//! quorums, the record of a database, and the only function that changes the partition map,
//! [`PartitionMap::apply`].
//!
//! Nothing here performs I/O, reads a clock or draws a random number; the same values go through the daemon,
//! a simulator and a model checker. Everything is ordered and hashed deterministically (`BTreeMap`, never
//! `HashMap`), because each replica of the map must compute the same bytes.

pub mod access;
mod access_rules;
pub mod allow;
mod apply;
mod authorship;
pub mod availability;
mod backup_queries;
pub mod backups;
pub mod capacity;
pub mod command;
pub mod configuration;
pub mod database;
mod database_table;
pub mod disk;
pub mod epoch;
pub mod event;
pub mod facts;
pub mod fleet;
pub mod ids;
pub mod lease;
pub mod lsn;
pub mod map;
pub mod needs;
pub mod node;
pub mod objective;
pub mod operation;
pub mod position;
pub mod postgres;
pub mod promises;
pub mod release;
pub mod report;
pub mod roles;
pub mod roster;
pub mod server;
pub mod shared;
mod tenant_queries;
pub mod tenants;
pub mod unstored_end;
pub mod upgrade;

pub use access::{AccessCommand, OperatorRole, TlsRule};
pub use allow::{AllowError, AllowList};
pub use apply::{check_database_name, check_node_name};
pub use backups::BackupCommand;
pub use capacity::{Capacity, CapacityGoal, ClusterSetting};
pub use command::{Command, CommandError, CommandResult, DatabaseChange};
pub use configuration::Configuration;
pub use database::{
    Commits, DEFAULT_POOL_SIZE, Database, DatabaseOption, DatabaseOptions, OutcomeTracking, Phase, PoolMode,
    Reads, Replica, ReplicaState,
};
pub use database_table::DatabaseTable;
pub use disk::{DiskContent, DiskReport, DiskState};
pub use epoch::Epoch;
pub use event::{Event, EventKind, StepTime};
pub use facts::Facts;
pub use fleet::{Drain, DrainGoal, Fleet, FleetCommand, PlanStep, StepAction, StepReason};
pub use ids::{ClusterId, DatabaseId, NodeId, OperationId, ReplicaId, ServerId};
pub use lease::LeaseTargets;
pub use lsn::{Lsn, Timeline};
pub use map::PartitionMap;
pub use node::NodeRecord;
pub use objective::{Objective, ObjectiveOwner, Objectives, Term, Unit};
pub use operation::{Operation, OperationKind, OperationState, OperationStep};
pub use position::{HistoryEntry, Position, Relation};
pub use release::Release;
pub use report::{GateReport, InstanceRole, ReplicaReport, RunState};
pub use roster::Roster;
pub use server::{ClientAuth, Server, ServerOption};
pub use tenants::TenantCommand;
