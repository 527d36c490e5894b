//! `quorate import` and `quorate export`: whole servers move in and out, by PostgreSQL's own client programs.

mod compare;
mod contents;
mod copy;
mod export;
mod findings;
mod import;
mod login;
mod options;
mod plan;
mod programs;
mod reader;
mod scripts;
mod survey;
mod target;

pub use export::{ExportArgs, export};
pub use import::import;
pub use options::ImportArgs;
