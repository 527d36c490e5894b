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

/// Audits each gate's database when it opens and then periodically, until `stop`.
pub async fn run(gates: Arc<Gates>, map: watch::Receiver<Arc<PartitionMap>>, stop: CancellationToken) {
    let mut tick = tokio::time::interval(POLL_INTERVAL);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    // By database: the generation that was audited last, and the ticks until the next time.
    let mut audited: BTreeMap<_, (u64, u32)> = BTreeMap::new();
    loop {
        tokio::select! {
            _ = tick.tick() => {}
            () = gates.opened.notified() => {}
            () = stop.cancelled() => return,
        }
        let all = gates.all();
        audited.retain(|database, _| all.iter().any(|g| g.database() == *database));
        let name_of = |gate: &Gate| map.borrow().databases.get(&gate.database()).map(|d| d.name.clone());
        let open = all.into_iter().filter_map(|gate| Some((gate.passing().ok()?, name_of(&gate)?, gate)));
        let open: Vec<_> = open.collect();
        // The catalog comes first, because sessions wait for it.
        open.iter().for_each(|(passing, name, gate)| gate.follow_catalog(name, passing));
        for (passing, name, gate) in open {
            let (generation, left) = audited.entry(gate.database()).or_default();
            if *generation == passing.generation && *left > 0 {
                *left -= 1;
                continue;
            }
            (*generation, *left) = (passing.generation, AUDIT_EVERY);
            gate.audit(&name).await;
        }
    }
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
