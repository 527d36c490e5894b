//! A node's shared secrets, and its part in replacing them.

mod secrets;
pub mod steps;

pub use secrets::NodeSecrets;
