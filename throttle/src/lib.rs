//! Limits on a tenant's use of a node: concurrent sessions, login rate, and fair queueing for shared
//! resources.
//!
//! The decisions need no I/O, clock or randomness. The proxy enforces them.

mod admission;
mod fair_queue;
mod login_rate;

pub use admission::{Permit, Scope, SessionLimitReached, SessionLimiter};
pub use fair_queue::FairQueue;
pub use login_rate::{LoginRateExceeded, LoginRateLimiter};
