//! The way of the log from a standby's `pg_wal` into the archive.

pub mod archiver;
pub mod local;
pub mod walker;
