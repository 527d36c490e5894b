//! The admin statements, one per file. The table below drives the parser, `SHOW HELP` and the reference page.

#[macro_use]
mod report;

mod alter;
mod api_tokens;
mod archive_settings;
mod backups;
mod cancel_operation;
mod check_cluster;
mod check_database;
mod create_database;
mod create_server;
mod drain;
pub mod driver_settings;
mod drop_database;
mod drop_replica;
mod drop_server;
mod dropped;
mod explain_failover;
mod explain_placement;
mod failpoint;
mod force_recover;
mod geo;
mod imports;
mod logins;
mod move_replica;
mod objective;
mod offers;
mod operators;
mod parameters;
pub(crate) mod passwords;
pub mod pgbouncer;
mod rebalance;
mod rebuild_replica;
mod reconnect;
mod recover_cluster;
mod refresh_collation;
mod regions;
mod remove_node;
mod revocation;
mod rotate;
mod select;
mod sessions;
mod set_aside;
mod show_audit;
mod show_availability;
mod show_balance;
mod show_cluster;
mod show_credentials;
mod show_databases;
mod show_events;
mod show_help;
mod show_history;
mod show_load;
mod show_log;
mod show_nodes;
mod show_objectives;
mod show_operations;
mod show_pools;
mod show_replicas;
mod show_ring;
mod show_server;
mod show_servers;
mod show_settings;
mod show_status;
mod show_throttle;
mod show_usage;
mod show_version;
mod sleep;
mod slots;
mod superuser;
mod suspect_node;
mod switchover;
mod tiers;
mod tokens;
mod transaction;
mod units;
mod upgrade;
mod wait_operation;

use super::language::cursor::TokenCursor;
use super::language::lexer::lex;
use super::result::Column;
use super::statement::SharedStatement;
use crate::permission::Permission;
use quorate_model::SqlError;
use std::sync::Arc;

/// The syntax, documentation and parser of a statement.
#[derive(Debug)]
pub struct StatementSpec {
    /// The leading keywords.
    pub words: &'static [&'static str],
    pub permission: Permission,
    pub syntax: &'static str,
    /// Empty for hidden statements: those for drivers and tests.
    pub help: &'static str,
    /// A valid statement. The reference shows it, and parses it to find the columns.
    pub example: &'static str,
    /// Parses what follows the keywords.
    pub parse: Parse,
}

type Parse = fn(&mut TokenCursor<'_>) -> Result<SharedStatement, SqlError>;

impl StatementSpec {
    /// The columns of its example.
    pub fn columns(&self) -> &'static [Column] {
        let lexemes = lex(self.example).unwrap_or_default();
        let mut cursor = TokenCursor::new(lexemes.get(self.words.len()..).unwrap_or_default());
        (self.parse)(&mut cursor).map_or(&[], |statement| statement.columns())
    }

    const fn for_drivers(words: &'static [&'static str], parse: Parse) -> StatementSpec {
        StatementSpec {
            words,
            permission: Permission::VIEWER,
            syntax: words[0],
            help: "",
            example: "",
            parse,
        }
    }
}

/// The statement with these keywords.
pub fn spec_of(words: &[&str]) -> Option<&'static StatementSpec> {
    STATEMENTS.iter().find(|spec| spec.words == words)
}

/// All statements of the admin port. As a `const`, the table and the code behind it would be compiled again in every
/// crate that names it.
pub static STATEMENTS: &[StatementSpec] = &[
    show_nodes::SPEC,
    show_status::SPEC,
    show_load::LOAD,
    show_load::ACTIVITY,
    show_history::SPEC,
    show_settings::SETTINGS,
    show_cluster::SPEC,
    parameters::SPEC,
    show_servers::SPEC,
    show_server::SPEC,
    units::ALL,
    units::ONE,
    show_usage::SPEC,
    offers::SPEC,
    show_databases::SPEC,
    dropped::SHOW,
    backups::SHOW_BACKUPS,
    backups::SHOW_POINTS,
    archive_settings::SHOW,
    show_replicas::SPEC,
    slots::SHOW,
    imports::SHOW,
    show_balance::SPEC,
    rebalance::SHOW,
    show_settings::FLEET,
    show_ring::SPEC,
    show_pools::SPEC,
    sessions::SHOW,
    show_throttle::SPEC,
    show_objectives::OBJECTIVES,
    show_objectives::TIERS,
    show_operations::SPEC,
    show_events::SPEC,
    show_audit::SPEC,
    show_availability::AVAILABILITY,
    show_availability::INTERRUPTIONS,
    show_log::LOG,
    show_log::FILES,
    upgrade::SHOW,
    show_version::SPEC,
    show_help::SPEC,
    create_server::SPEC,
    alter::SERVER,
    drop_server::SPEC,
    create_database::SPEC,
    drop_database::SPEC,
    dropped::UNDROP,
    dropped::PURGE,
    slots::DROP,
    imports::CREATE,
    imports::PREPARE,
    imports::FINISH,
    imports::CANCEL,
    backups::BACKUP,
    backups::VERIFY,
    backups::CREATE_POINT,
    backups::EXPLAIN,
    backups::RESTORE,
    backups::RESTORE_DROPPED,
    backups::RESTORE_SERVER,
    backups::RESTORE_CLUSTER,
    backups::ADOPT,
    backups::UNDO,
    alter::DATABASE,
    alter::CLUSTER,
    tiers::CREATE,
    alter::TIER,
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
    sleep::SLEEP,
    sleep::WAKE,
    sessions::KILL_ONE,
    sessions::KILL_MANY,
    wait_operation::SPEC,
    cancel_operation::SPEC,
    check_cluster::SPEC,
    check_database::SPEC,
    rebuild_replica::SPEC,
    explain_failover::SPEC,
    force_recover::SPEC,
    recover_cluster::SPEC,
    drop_replica::SPEC,
    suspect_node::SPEC,
    show_credentials::SPEC,
    superuser::SPEC,
    logins::GRANT,
    logins::REVOKE,
    operators::CREATE,
    operators::ALTER,
    operators::DROP,
    operators::SHOW,
    api_tokens::CREATE,
    api_tokens::SHOW,
    api_tokens::DROP,
    rotate::CLUSTER_KEY,
    rotate::CA,
    rotate::REGION_KEY,
    tokens::CREATE,
    tokens::SHOW,
    tokens::DROP,
    regions::CREATE,
    regions::SHOW,
    regions::DROP,
    geo::SHOW,
    geo::SWITCH_SERVER,
    geo::SWITCH_REGION,
    geo::FORCE,
    geo::DRILL,
    remove_node::SPEC,
    remove_node::CANCEL,
    upgrade::FINISH,
    upgrade::STEP,
    failpoint::SPEC,
    failpoint::SHOW,
    select::SPEC,
    driver_settings::SET,
    driver_settings::RESET,
    driver_settings::DISCARD,
    driver_settings::DEALLOCATE,
    transaction::BEGIN,
    transaction::START,
    transaction::COMMIT,
    transaction::END,
    transaction::ROLLBACK,
    transaction::ABORT,
];

/// Those of the database `pgbouncer`. Some have the words of others above, and another meaning.
pub static PGBOUNCER_STATEMENTS: &[StatementSpec] = &[
    pgbouncer::POOLS,
    pgbouncer::STATS,
    pgbouncer::STATS_TOTALS,
    pgbouncer::STATS_AVERAGES,
    pgbouncer::CLIENTS,
    pgbouncer::SERVERS,
    pgbouncer::LISTS,
    pgbouncer::DATABASES,
    pgbouncer::CONFIG,
    pgbouncer::VERSION,
    StatementSpec { parse: |_| Ok(Arc::new(show_help::ShowHelp(PGBOUNCER_STATEMENTS))), ..show_help::SPEC },
    pgbouncer::PAUSE,
    pgbouncer::RESUME,
    pgbouncer::RECONNECT,
    select::SPEC,
    driver_settings::SET,
    driver_settings::RESET,
    driver_settings::DISCARD,
    driver_settings::DEALLOCATE,
    transaction::BEGIN,
    transaction::COMMIT,
    transaction::ROLLBACK,
];
