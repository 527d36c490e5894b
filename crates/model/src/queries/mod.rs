//! What follows from the map, by subject.

mod access_rules;
mod backup_queries;
pub mod capacity;
pub mod copy_ends;
pub mod damage;
mod features;
mod geo_queries;
pub mod imports;
mod job_queries;
pub mod lookup;
pub mod needs;
mod opening;
pub mod parameters;
pub mod postgres;
mod progress;
pub mod promises;
mod readiness;
pub mod region_changes;
pub mod setting_values;
pub mod sleep;
pub mod slots;
mod tenant_queries;
pub mod unstored_end;
pub mod upgrade;
pub mod violations;
