//! The records of nodes: members, disks, drains and plans.

pub mod disk;
pub mod fleet;
pub mod node;
pub mod roster;
pub mod verdict;
