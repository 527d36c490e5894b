//! A random operator. It draws statements and faults over a few colliding names, runs them on the maps of two paired
//! regions, and shrinks a failure to a short list. The cluster tests run the same steps on real clusters. See
//! docs/internals/testing.md.

mod counts;
mod exemptions;
mod failure;
mod pure;
mod runs;
mod steps;

pub use counts::StatementCounts;
pub use exemptions::{EXEMPTIONS, TENANT_EXEMPTIONS};
pub use failure::{OperatorCheck, OperatorFailure};
pub use pure::Behaviour;
pub use runs::{FailedSequence, run_seed, shrink};
pub use steps::{
    OperatorAction, OperatorStep, OperatorTarget, StepSite, admin_statements, draw, setup, tenant_statements,
};
