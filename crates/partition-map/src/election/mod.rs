//! Elections with a pre-vote. With openraft's own timer, a node that was paused or partitioned returns with a
//! higher term and deposes a healthy leader. So a voter first polls the others, and starts Raft's election
//! only if a majority has lost the leader too.
//!
//! This is also faster. Timeouts are staggered by rank instead of random, so candidates seldom collide, and
//! after a broken connection to the leader they start as soon as its lease ends.

mod campaign;
mod schedule;

pub(crate) use campaign::{Campaign, run};
