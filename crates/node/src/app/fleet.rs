//! The leader's loop for the fleet: it begins the steps of removals, drains and plans, and makes plans by itself.
//!
//! Each step is an ordinary operation and follows from the map, so another leader continues where this one stopped.

use super::AdminService;
use super::bridges;
use crate::admin::AdminContext;
use crate::admin::fleet::observe;
use quorate_clock::unix_ms;
use quorate_fleet::FleetReconciler;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_millis(100);
/// A round looks at every database, so it pauses for a millisecond more for this many.
const DATABASES_PER_MS: u64 = 30;

/// Runs until it is dropped.
pub(super) async fn run(service: Arc<AdminService>) {
    let (leader, started) = (bridges::leader(&service.map), Instant::now());
    let mut reconciler = FleetReconciler::default();
    loop {
        let pause = Duration::from_millis(service.map().databases.len() as u64 / DATABASES_PER_MS);
        tokio::time::sleep(INTERVAL + pause).await;
        if !leader.borrow().is_me {
            reconciler = FleetReconciler::default();
            continue;
        }
        let (map, elapsed_ms) = (service.map(), started.elapsed().as_millis() as u64);
        if !reconciler.is_due(&map, service.usable_nodes(), elapsed_ms) {
            continue;
        }
        let seen = observe(service.as_ref(), &map).await;
        // Planning a large fleet takes longer than a task may hold its thread.
        let round = tokio::task::spawn_blocking(move || {
            let commands = reconciler.round(&map, seen, elapsed_ms, unix_ms());
            (reconciler, commands)
        });
        let commands;
        (reconciler, commands) = round.await.unwrap_or_default();
        if commands.is_empty() {
            continue;
        }
        for (what, _) in &commands {
            tracing::info!("{what}");
        }
        let batch = quorate_model::Command::Batch(commands.into_iter().map(|(_, command)| command).collect());
        // The next round sees what has come of it.
        if let Err(error) = service.propose(batch).await {
            tracing::info!(%error, "steps of the fleet were not taken");
        }
    }
}
