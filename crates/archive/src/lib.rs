//! Archives of databases in object stores: log, base backups, restores and retention. See docs/internals/archive.md.
//!
//! The caller decides which standby is archived and when. Nothing here knows the map.

pub mod about;
pub mod archive;
pub mod base;
pub mod branch;
pub mod catalogue;
pub mod codec;
pub mod error;
pub mod keys;
pub mod log;
pub mod names;
pub mod planner;
pub mod prune;
pub mod restore;
pub mod retention;
#[cfg(test)]
mod samples;
pub mod store;
#[cfg(test)]
mod tests;
pub mod timelines;
pub mod upstream;
