//! Keeps tenants from hurting each other and their machine, in four layers, the mildest first:
//!
//! 1. shares of the processors ([`cgroup`], or else [`priorities`]),
//! 2. a queue for statements ([`Workers`]),
//! 3. limits that hit only who exceeds them ([`Allowance`], [`SessionLimiter`], [`LoginRateLimiter`]),
//! 4. the throttling [`cycle`], when the machine itself is in danger.
//!
//! Only [`cgroup`] and [`process`] perform I/O; everything else is given its time. The proxy enforces the decisions, and
//! the node's governor measures for them.

mod admission;
mod allowance;
mod budget;
mod cancel_guesses;
pub mod cgroup;
mod code;
pub mod cycle;
mod fair_queue;
mod log_pace;
mod login_failures;
mod login_rate;
pub mod priorities;
pub mod process;
pub mod replay;
mod verdict;
mod workers;

pub use admission::{Permit, Scope, SessionLimitReached, SessionLimiter};
pub use allowance::{Allowance, Terms};
pub use budget::RateBudget;
pub use cancel_guesses::CancelGuesses;
pub use code::{Level, Mode, Resource};
pub use fair_queue::FairQueue;
pub use log_pace::{LogPace, RateDebt};
pub use login_failures::{LoginAttempt, LoginFailures, LoginPace};
pub use login_rate::{LoginRateExceeded, LoginRateLimiter};
pub use verdict::{ThrottleError, Verdict};
pub use workers::{Lane, Ticket, Turn, Workers};
