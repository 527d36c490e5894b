//! Elections with a pre-vote. Without one, a node that was paused or partitioned returns with a
//! higher term and deposes a healthy leader. So a voter first polls the others, and starts Raft's election
//! only if a majority has lost the leader too.
//!
//! openraft's own pre-vote is unknown to nodes of 0.9. Here timeouts are staggered by rank instead of
//! random, so candidates seldom collide, and after a broken connection to the leader they start as soon as its lease ends.
//!
//! A voter that is [fitter](crate::fitness) than the leader polls although it hears the leader. The leader is disturbed
//! only if a majority agrees, so one follower's wrong verdict costs nothing but polls.

mod campaign;
mod schedule;

pub(crate) use campaign::{Campaign, run};
