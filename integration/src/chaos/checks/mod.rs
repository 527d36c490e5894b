//! What a chaos run checks beside the ledger. Each check has clients that only record, and a pure function that judges.

mod client;
pub mod finding;
pub mod footprint;
mod lists;
mod tenants;
#[cfg(test)]
mod tests;
mod transfers;
pub mod workloads;
