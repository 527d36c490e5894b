//! Limits on a tenant's use of a node: concurrent sessions, login rate, and fair queueing for shared
//! resources.
//!
//! The decisions need no I/O, clock or randomness. The proxy enforces them.

mod admission;
mod logins;
mod turns;

pub use admission::{Admission, Full, Permit, Scope};
pub use logins::{Logins, TooFast};
pub use turns::Turns;
