//! PostgreSQL's files, for the crates that read them: the formats of WAL, and access that follows no symbolic link.

pub mod no_links;
pub mod wal;
