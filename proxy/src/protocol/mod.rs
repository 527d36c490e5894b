//! The relay's features, one per file, each with its own state. Pure: messages in, decisions out. Nothing
//! here uses a socket or a gate.

pub mod backend_exit;
pub mod begin;
pub mod cancelled_commit;
pub mod commit_outcome;
pub mod descriptions;
pub mod entry_reports;
pub mod evidence;
pub mod executed;
pub mod failed_block;
pub(crate) mod greeting;
pub mod guard;
pub(crate) mod health_check;
mod interner;
pub mod params;
pub mod prepared;
pub(crate) mod reading;
pub mod reads;
pub mod replay;
pub mod replication_command;
pub mod requests;
pub mod restore;
pub mod restriction;
pub mod server_statements;
pub mod session_state;
pub mod settings;
pub mod sql_prepared;
pub mod startup_settings;
pub mod state_query;
pub mod statement_cache;
pub mod statement_names;
pub mod unasked;
