//! Finds settings of roles, databases and functions that could weaken commits. Statement texts do not show
//! them.
//!
//! Sessions override a role's or database's `synchronous_commit` in their startup packet, but it is reported
//! anyway. A `client_min_messages` above `warning` would hide the warning of a cancelled quorum wait. Any
//! finding is logged and makes the gate strict until it is removed.

use super::queries::WeakeningSetting;
use super::{Gate, Gates};
use quorate_model::PartitionMap;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Ticks between audits of a database.
const AUDIT_EVERY: u32 = 30;
/// Interval between checks for newly opened gates.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Follows the catalog of each gate that opens, and audits its database then and periodically, until `stop`.
pub async fn run(gates: Arc<Gates>, map: watch::Receiver<Arc<PartitionMap>>, stop: CancellationToken) {
    // The audits have a loop of their own, because sessions wait for the catalog and a slow audit must not delay it.
    let (open, mut to_audit) = watch::channel(Vec::new());
    let follow = async {
        let name_of = |gate: &Gate| map.borrow().databases.get(&gate.database()).map(|d| d.name.clone());
        loop {
            let all = gates.all().into_iter();
            let now =
                Vec::from_iter(all.filter_map(|gate| Some((gate.passing().ok()?, name_of(&gate)?, gate))));
            now.iter().for_each(|(passing, name, gate)| gate.follow_catalog(name, passing));
            open.send_replace(Vec::from_iter(
                now.into_iter().map(|(passing, name, gate)| (passing.generation, name, gate)),
            ));
            let _ = tokio::time::timeout(POLL_INTERVAL, gates.opened.notified()).await;
        }
    };
    let audit = async {
        // By database: the generation that was audited last, and the ticks until the next time.
        let mut audited: BTreeMap<_, (u64, u32)> = BTreeMap::new();
        while to_audit.changed().await.is_ok() {
            let (now, before) = (to_audit.borrow_and_update().clone(), std::mem::take(&mut audited));
            for (generation, name, gate) in now {
                let left = match before.get(&gate.database()) {
                    Some(&(last, left)) if last == generation && left > 0 => left - 1,
                    _ => {
                        gate.audit(&name).await;
                        // Autovacuum runs a tenant's code without any session.
                        if let Err(error) = gate.prepare(generation).await {
                            tracing::info!(database = %gate.database(), why = error.message, "the daemon's functions could not be checked");
                        }
                        AUDIT_EVERY
                    }
                };
                audited.insert(gate.database(), (generation, left));
            }
        }
    };
    stop.run_until_cancelled(futures::future::join(follow, audit)).await;
}

impl Gate {
    /// Audits the database `name`. On failure the previous result stays in force.
    pub async fn audit(&self, name: &str) {
        let Ok(passing) = self.passing() else { return };
        let findings = match self.queries.weakening_settings(&passing.socket, name).await {
            Ok(findings) => findings,
            Err(error) => {
                return tracing::info!(database = %self.database(), %error, "the settings could not be audited");
            }
        };
        if !self.set_weakened(!findings.is_empty()) {
            return;
        }
        match findings.first() {
            Some(WeakeningSetting { of, setting }) => tracing::warn!(
                database = %self.database(), of, setting, found = findings.len(),
                "a setting could weaken commits; until it is gone, commits are strict"
            ),
            None => tracing::info!(database = %self.database(), "no setting weakens commits any more"),
        }
    }
}
