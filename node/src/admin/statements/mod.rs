//! The admin statements, one per file. The table below drives the parser, `SHOW HELP` and the reference page.

mod alter_cluster;
mod alter_database;
mod alter_server;
mod cancel_operation;
mod create_database;
mod create_server;
mod drain;
mod drop_database;
mod drop_replica;
mod drop_server;
mod explain_failover;
mod explain_placement;
mod failpoint;
mod fleet_settings;
mod force_recover;
mod lookup;
mod move_replica;
mod objective;
mod option;
mod rebalance;
mod reconnect;
mod refresh_collation;
mod remove_node;
mod select;
pub mod settings;
mod show_availability;
mod show_balance;
mod show_cluster;
mod show_databases;
mod show_events;
mod show_help;
mod show_nodes;
mod show_objectives;
mod show_operations;
mod show_pools;
mod show_replicas;
mod show_ring;
mod show_servers;
mod show_throttle;
mod show_version;
mod suspect_node;
mod switchover;
mod tiers;
mod tokens;
mod transaction;
mod upgrade;
mod wait_operation;

use super::error::AdminError;
use super::language::cursor::TokenCursor;
use super::statement::AdminStatement;
use std::sync::Arc;

/// The syntax, documentation and parser of a statement.
pub struct StatementSpec {
    /// The leading keywords.
    pub words: &'static [&'static str],
    pub syntax: &'static str,
    /// Empty for hidden statements: those for drivers and tests.
    pub help: &'static str,
    /// A valid statement. The reference shows it, and parses it to find the columns.
    pub example: &'static str,
    /// Parses what follows the keywords.
    pub parse: fn(&mut TokenCursor<'_>) -> Result<Arc<dyn AdminStatement>, AdminError>,
}

pub const STATEMENTS: &[StatementSpec] = &[
    show_nodes::SPEC,
    show_cluster::SPEC,
    show_servers::SPEC,
    show_databases::SPEC,
    show_replicas::SPEC,
    show_balance::SPEC,
    rebalance::SHOW,
    fleet_settings::SHOW,
    show_ring::SPEC,
    show_pools::SPEC,
    show_throttle::SPEC,
    show_objectives::OBJECTIVES,
    show_objectives::TIERS,
    show_operations::SPEC,
    show_events::SPEC,
    show_availability::AVAILABILITY,
    show_availability::INTERRUPTIONS,
    upgrade::SHOW,
    show_version::SPEC,
    show_help::SPEC,
    create_server::SPEC,
    alter_server::SPEC,
    drop_server::SPEC,
    create_database::SPEC,
    drop_database::SPEC,
    alter_database::SPEC,
    alter_cluster::SPEC,
    tiers::CREATE,
    tiers::ALTER,
    tiers::DROP,
    switchover::SPEC,
    move_replica::SPEC,
    explain_placement::SPEC,
    rebalance::SPEC,
    rebalance::WAIT,
    rebalance::CANCEL,
    drain::CAN_STOP,
    drain::DRAIN,
    drain::UNDRAIN,
    reconnect::SPEC,
    wait_operation::SPEC,
    cancel_operation::SPEC,
    explain_failover::SPEC,
    force_recover::SPEC,
    drop_replica::SPEC,
    suspect_node::SPEC,
    tokens::CREATE,
    tokens::SHOW,
    tokens::DROP,
    remove_node::SPEC,
    remove_node::CANCEL,
    upgrade::FINISH,
    upgrade::STEP,
    failpoint::SPEC,
    failpoint::SHOW,
    select::SPEC,
    settings::SET,
    settings::RESET,
    settings::DISCARD,
    transaction::BEGIN,
    transaction::START,
    transaction::COMMIT,
    transaction::END,
    transaction::ROLLBACK,
    transaction::ABORT,
];
