//! The coordinator and the replica agent.
//!
//! `decide` holds the decisions, as pure functions. `coordinator` executes them on the node that leads the
//! partition map. `agent` runs on every node: it manages the instances that the map places there and executes
//! the coordinator's orders, which `protocol` carries; `pacing` says when it reports. `instance` is one PostgreSQL
//! instance, and `tunnel` is the only replication path between two of them.
//!
//! This crate knows neither Raft nor client sessions. It reaches them through the traits [`map::MapAccess`] and
//! [`agent::GateControl`].

pub mod agent;
mod controls;
pub mod coordinator;
pub mod decide;
pub mod instance;
pub mod map;
pub mod pacing;
pub mod protocol;
pub mod tunnel;
