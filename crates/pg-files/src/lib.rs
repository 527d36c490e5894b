//! PostgreSQL's files and processes, for the crates that read them.

pub mod no_links;
pub mod page;
pub mod process;
pub mod record;
pub mod relation;
pub mod suspect_file;
pub mod wal;
