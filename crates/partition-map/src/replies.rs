//! When each node last replied to this node's Raft requests.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::{Duration, Instant};

#[derive(Clone)]
pub(crate) struct LastReplies(Arc<Mutex<BTreeMap<u64, Instant>>>);

impl LastReplies {
    pub(crate) fn new() -> LastReplies {
        LastReplies(Arc::default())
    }

    pub(crate) fn record(&self, node: u64, now: Instant) {
        self.0.lock().insert(node, now);
    }

    /// How long a node has not replied, counted from `since` at the earliest.
    pub(crate) fn silence(&self, node: u64, since: Instant, now: Instant) -> Duration {
        let heard = self.0.lock().get(&node).copied();
        now.saturating_duration_since(heard.map_or(since, |heard| heard.max(since)))
    }
}
