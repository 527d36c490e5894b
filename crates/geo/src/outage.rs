//! Notices that this region was down, in which time the other may have taken its servers over (safety:returns-closed).
//!
//! A node serves them only while it has seen the map's majority without a long pause. After one it asks whether any other
//! node has. If none has, it closes them in the map, until the other region answers.

use crate::context::GeoNode;
use crate::progress::ask_is_confirmed;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_clock::{boot_now, unix_ms};
use quorate_model::regions::news::GeoCommand;
use quorate_tasks::{NextRun, Task, TaskFuture, TaskResult, waiting};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Longer than the map needs for a new leader, and shorter than an operator needs for a failover.
const OUTAGE: Duration = Duration::from_secs(6);
const CHECK_EVERY: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub fn task(node: Arc<GeoNode>, stop: &CancellationToken) -> TaskFuture {
    Task::new("geo.detect_outage").every(CHECK_EVERY).until(stop).repeat(node, |node| Box::pin(check(node)))
}

async fn check(node: &GeoNode) -> TaskResult {
    let mut watch = node.link.map.watch();
    waiting("a region", watch.wait_for(|map| !map.regions.all.is_empty())).await.map(drop)?;
    let asked = boot_now();
    let is_confirmed = confirm(node).await;
    if is_confirmed {
        node.parts.agent.confirm_region(asked + OUTAGE.as_nanos() as u64);
    }
    node.forget(&node.map());
    Ok(if is_confirmed { NextRun::OnTrigger } else { NextRun::Within(RETRY_PAUSE) })
}

async fn confirm(node: &GeoNode) -> bool {
    if !node.link.catches_up().await {
        return false;
    }
    let map = node.map();
    if node.is_confirmed() || map.geo_servers().all(|(_, geo)| geo.follows() || geo.is_ending) {
        return true;
    }
    let mut answers = FuturesUnordered::from_iter(map.nodes.keys().map(|to| ask_is_confirmed(node, *to)));
    while let Some(answer) = answers.next().await {
        if answer == Some(true) {
            // That node may have closed them just now.
            return node.link.catches_up().await;
        }
    }
    tracing::warn!(
        "this region was down; its servers with copies stay closed until the other region answers"
    );
    node.propose("after_outage", GeoCommand::AfterOutage { now_ms: unix_ms() }).await.is_ok()
        && node.link.catches_up().await
}
