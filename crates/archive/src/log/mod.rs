//! The way of the log from a standby's `pg_wal` into the archive.

pub mod archiver;
mod local;
pub(crate) mod walker;
