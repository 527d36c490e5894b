//! A random operator. It draws statements and faults over a few colliding names, runs them on two paired regions, and
//! shrinks a failure to a short list. See docs/internals/testing.md.

mod exemptions;
mod pure;
mod runs;
mod steps;

pub use exemptions::EXEMPTIONS;
pub use pure::{Behaviour, OperatorCheck, OperatorFailure, StatementCounts};
pub use runs::{FailedSequence, run_seed, shrink};
pub use steps::admin_statements;
