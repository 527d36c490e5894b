//! The part of a node's health check that asks the map, with the daemon's rule and intervals.

use crate::conditions::Conditions;
use parking_lot::Mutex;
use quorate_partition_map::MapHandle;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
const CUT_OFF_AFTER: Duration = Duration::from_secs(5);
const ANSWER_DEADLINE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, Default)]
pub struct SimHealth {
    pub is_serving: bool,
    /// The latest linearizable read of the map succeeded, so an operator's order would reach the leader.
    pub reaches_leader: bool,
}

/// Checks only while liveness is judged, because nothing else reads the result.
pub async fn check(map: MapHandle, nodes: usize, conditions: Arc<Conditions>, health: Arc<Mutex<SimHealth>>) {
    let mut confirmed = Instant::now();
    loop {
        let asked = Instant::now();
        let is_judged = *conditions.judges_liveness.borrow();
        let reaches_leader =
            !is_judged || matches!(timeout(CHECK_TIMEOUT, map.read_barrier()).await, Ok(Ok(())));
        if reaches_leader {
            confirmed = asked;
        }
        let is_serving =
            confirmed.elapsed() < CUT_OFF_AFTER || 2 * map.answering(ANSWER_DEADLINE).await.len() > nodes;
        *health.lock() = SimHealth { is_serving, reaches_leader };
        sleep_until(asked + CHECK_INTERVAL).await;
    }
}
