//! What the proxy does to a session besides passing bytes on: a feature a file, each with its own small state, told of
//! every message once. Pure: messages in, decisions out.

pub mod backend_exit;
pub mod begin;
pub mod cancelled_commit;
pub mod commit_outcome;
pub mod entry_reports;
pub mod evidence;
pub mod executed;
pub mod failed_block;
pub mod guard;
pub mod params;
pub mod prepared;
pub mod replay;
pub mod requests;
pub mod restore;
pub mod session_state;
pub mod settings;
pub mod startup_settings;
pub mod state_query;
pub mod statement_cache;
pub mod statement_names;
pub mod unasked;
