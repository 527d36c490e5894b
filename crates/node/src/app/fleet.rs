//! The leader's loop for the fleet: it begins the steps of removals, drains and plans, and makes plans by itself.
//!
//! Each step is an ordinary operation and follows from the map, so another leader continues where this one stopped.

use super::AdminService;
use crate::admin::AdminContext;
use crate::admin::fleet::observe;
use quorate_clock::unix_ms;
use quorate_fleet::FleetReconciler;
use quorate_model::PartitionMap;
use quorate_tasks::{NextRun, Task, TaskFuture, TaskResult, run_blocking};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

const INTERVAL: Duration = Duration::from_millis(100);
/// A round looks at every database, so it pauses for a millisecond more for this many.
const DATABASES_PER_MS: u64 = 30;

pub(super) fn task(service: Arc<AdminService>, stop: &CancellationToken) -> TaskFuture {
    let started = Instant::now();
    Task::new("fleet.reconcile")
        .on_change("map", service.map.watch())
        .on_change("leadership", service.map.leadership())
        .on_change("suspects", service.ring.suspect_changes())
        .woken_by("timer")
        .min_pause(INTERVAL)
        .until(stop)
        .repeat((service, FleetReconciler::default()), move |(service, reconciler)| {
            Box::pin(round(service, reconciler, started))
        })
}

async fn round(service: &AdminService, reconciler: &mut FleetReconciler, started: Instant) -> TaskResult {
    if !service.map.leadership().borrow().is_me {
        *reconciler = FleetReconciler::default();
        return Ok(NextRun::OnTrigger);
    }
    let pause = Duration::from_millis(service.map().databases.len() as u64 / DATABASES_PER_MS);
    tokio::time::sleep(pause).await;
    let map = service.map();
    let elapsed_ms = started.elapsed().as_millis() as u64;
    if !service.map.leadership().borrow().is_me
        || !reconciler.is_due(&map, service.usable_nodes(), elapsed_ms)
    {
        return Ok(next_check(reconciler, &service.map(), started));
    }
    let seen = observe(service, &map).await;
    let mut planner = std::mem::take(reconciler);
    // Planning a large fleet takes longer than a task may hold its thread.
    let planning = run_blocking(move || {
        let commands = planner.round(&map, seen, elapsed_ms, unix_ms());
        (planner, commands)
    });
    let (planner, commands) = planning.await;
    *reconciler = planner;
    if commands.is_empty() {
        return Ok(next_check(reconciler, &service.map(), started));
    }
    for (what, _) in &commands {
        tracing::info!("{what}");
    }
    let batch = quorate_model::Command::Batch(commands.into_iter().map(|(_, command)| command).collect());
    // The next round sees what has come of it.
    if let Err(error) = service.propose(batch).await {
        tracing::info!(%error, "steps of the fleet were not taken");
        return error.retry_within(INTERVAL);
    }
    Ok(NextRun::Within(INTERVAL))
}

/// A round also samples the nodes' load, so one is due even if nothing changes here.
fn next_check(reconciler: &FleetReconciler, map: &PartitionMap, started: Instant) -> NextRun {
    let elapsed_ms = started.elapsed().as_millis() as u64;
    let left_ms = reconciler.next_check_ms(map, elapsed_ms).saturating_sub(elapsed_ms);
    NextRun::Within(Duration::from_millis(left_ms))
}
