//! Keeps this node's granted logins and the map's list of them alike.

use crate::context::Tenancy;
use quorate_model::{AccessCommand, Command, Extensible, Feature};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

const TICK: Duration = Duration::from_secs(1);

/// Runs until it is dropped.
pub async fn run(tenancy: Arc<Tenancy>) {
    // A report may wait for a majority, and an expiry must not wait for that.
    tokio::select! {
        () = sweep(&tenancy) => {}
        () = report(&tenancy) => {}
    }
}

async fn sweep(tenancy: &Tenancy) {
    let mut watch = tenancy.parts.map.watch();
    while !matches!(timeout(TICK, watch.changed()).await, Ok(Err(_))) {
        tenancy.parts.sessions.sweep_grants();
    }
}

/// Reports the grants that have ended, also by a restart, and those made without a majority or during an upgrade.
async fn report(tenancy: &Tenancy) {
    loop {
        sleep(TICK).await;
        // A grant is held before it is recorded, so the map is read first.
        let map = tenancy.map();
        let held = tenancy.parts.sessions.grants_here();
        let recorded = map.grants.iter().filter(|(_, grant)| grant.0.node == tenancy.parts.peers.me());
        let ended =
            Vec::from_iter(recorded.map(|(name, _)| name).filter(|name| !held.contains_key(*name)).cloned());
        let mut held = BTreeMap::from_iter(held.into_iter().map(|(name, grant)| (name, Extensible(grant))));
        held.retain(|name, grant| map.grants.get(name) != Some(&*grant));
        if held.is_empty() && ended.is_empty() || !map.supports(Feature::AccessControl) {
            continue;
        }
        if let Err(error) =
            tenancy.propose(Command::Access(AccessCommand::ReportGrants { held, ended })).await
        {
            tracing::debug!(why = error.message, "the granted logins are not recorded yet");
        }
    }
}
