//! What an operator gives a node: its configuration file, addresses and join tokens.

pub mod address;
mod file;
pub mod token;

pub use file::*;
