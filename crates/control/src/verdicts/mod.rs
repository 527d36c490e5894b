//! Gives each node one verdict, from what the nodes observe of each other. A verdict needs no leader and no write to
//! the map.
//!
//! Only `probe` and `task` read a clock or use the network.

mod flapping;
mod judge;
mod link;
mod monitor;
mod neighbours;
mod observation;
mod probe;
mod task;
#[cfg(test)]
mod tests;

pub use task::VerdictService;
