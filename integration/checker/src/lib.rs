//! Model checking of the daemon's decisions.
//!
//! The decisions are pure functions. They run inside three models that `stateright` explores exhaustively up to
//! a bound: [`writes`] for commits and reconfiguration, [`leases`] for reads, [`regions`] for ownership. Each invariant of
//! docs/internals/safety.md is a [`property`], and each mutant must violate one: see [`decisions`].

pub mod decisions;
pub mod leases;
pub mod prologue;
pub mod property;
pub mod regions;
pub mod report;
pub mod run;
pub mod suite;
pub mod writes;
