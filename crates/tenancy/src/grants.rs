//! Keeps this node's granted logins and the map's list of them alike.

use crate::context::Tenancy;
use quorate_model::{AccessCommand, Command, Extensible, Feature};
use quorate_tasks::{NextRun, Task, TaskResult, waiting};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

const TICK: Duration = Duration::from_secs(1);

pub fn start(tenancy: &Arc<Tenancy>, stop: &CancellationToken) {
    let parts = &tenancy.parts;
    let task = |name| {
        Task::new(name)
            .on_change("map", parts.map.watch())
            .on_change("grant", parts.sessions.watch_grants())
            .until(stop)
    };
    // A report may wait for a majority, and an expiry must not wait for that.
    task("tenancy.expire_grants").repeat(tenancy.clone(), |tenancy| Box::pin(sweep(tenancy))).spawn();
    task("tenancy.report_grants").repeat(tenancy.clone(), |tenancy| Box::pin(report(tenancy))).spawn();
}

async fn sweep(tenancy: &Tenancy) -> TaskResult {
    // Listing the grants ends those that are no longer valid.
    let valid = tenancy.parts.sessions.grants_here();
    Ok(if valid.is_empty() { NextRun::OnTrigger } else { NextRun::Within(TICK) })
}

/// Reports the grants that have ended, also by a restart, and those made without a majority or during an upgrade.
async fn report(tenancy: &Tenancy) -> TaskResult {
    let has_recorded = tenancy.map().grants.values().any(|grant| grant.0.node == tenancy.parts.peers.me());
    if !has_recorded && tenancy.parts.sessions.grants_here().is_empty() {
        return Ok(NextRun::OnTrigger);
    }
    // The statement that has made a grant normally records it in this time.
    waiting("a timer", sleep(TICK)).await;
    // A grant is held before it is recorded, so the map is read first.
    let map = tenancy.map();
    let held = tenancy.parts.sessions.grants_here();
    let recorded = map.grants.iter().filter(|(_, grant)| grant.0.node == tenancy.parts.peers.me());
    let ended =
        Vec::from_iter(recorded.map(|(name, _)| name).filter(|name| !held.contains_key(*name)).cloned());
    let mut held = BTreeMap::from_iter(held.into_iter().map(|(name, grant)| (name, Extensible(grant))));
    held.retain(|name, grant| map.grants.get(name) != Some(&*grant));
    if held.is_empty() && ended.is_empty() || !map.supports(Feature::AccessControl) {
        return Ok(NextRun::Within(Duration::ZERO));
    }
    match tenancy.parts.map.propose(Command::Access(AccessCommand::ReportGrants { held, ended })).await {
        Ok(_) => Ok(NextRun::Within(Duration::ZERO)),
        Err(error) => error.retry_within(Duration::ZERO),
    }
}
