//! What follows from the map, by subject.

mod access_rules;
mod backup_queries;
pub mod capacity;
pub mod lookup;
pub mod needs;
pub mod postgres;
pub mod promises;
mod tenant_queries;
pub mod unstored_end;
pub mod upgrade;
