//! The differential test of sessions. Random multi-client programs run through Quorate and on plain
//! PostgreSQL. Every reply must be the same, or a permitted error that names what was lost.
//!
//! [`generate`] makes a program from a seed. [`play`] runs it step by step, so both sides see the same order.
//! [`compare`] checks the replies, and [`shrink`] minimises a failing program.

pub mod compare;
pub mod generate;
mod migrations;
pub mod play;
pub mod program;
pub mod reply;
pub mod requests;
pub mod run;
pub mod schema;
pub mod script;
pub mod shrink;
pub mod testbed;
pub mod wire;

pub use program::ProgramMode;
pub use run::{SessionsPlan, SessionsReport, run};
pub use testbed::Testbed;
