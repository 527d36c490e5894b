//! Replaces the cluster key, the CA or the admin password on all nodes while they serve.
//!
//! A job leads every node through each [step](crate::rotation::steps::SecretStep) before it begins the next.
//! A new secret is accepted everywhere before any node uses it, and used everywhere before the former one is refused. So
//! the cluster works wherever a rotation stops, and the next one cleans up.

mod job;
mod statement;

pub use job::SecretRotation;
pub use statement::run;
