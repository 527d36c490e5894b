//! Finds settings that could weaken commits and that no text shows: of roles, of databases, of functions.
//!
//! A role's or a database's `synchronous_commit` has no effect on sessions behind a gate, which bring their own value
//! (see [`super::serve::connect`]); it is found all the same, because somebody made it. A role's
//! `client_min_messages` above `warning` would hide the warning by which a cancelled wait for the quorum is known.
//! Whatever is found makes the gate strict until it is gone, and is told in the log.

use super::queries::Finding;
use super::{Gate, Gates};
use quorate_model::PartitionMap;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// How often an open gate's database is looked through.
const AUDIT_EVERY: u32 = 30;
/// How often it is looked for gates that have opened since.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Looks through every open gate's database until `stop`, and through one that has just opened at once.
pub async fn run(gates: Arc<Gates>, map: watch::Receiver<Arc<PartitionMap>>, stop: CancellationToken) {
    let mut tick = tokio::time::interval(LOOK_EVERY);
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
        // First of all: sessions wait for it.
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
    /// Looks through the database of that name inside the instance. Where it cannot be, what was known stays.
    pub async fn audit(&self, name: &str) {
        let Ok(passing) = self.passing() else { return };
        let findings = match self.control.weakening_settings(&passing.socket, name).await {
            Ok(findings) => findings,
            Err(error) => {
                return tracing::info!(database = %self.database(), %error, "the settings could not be audited");
            }
        };
        if !self.set_weakened(!findings.is_empty()) {
            return;
        }
        match findings.first() {
            Some(Finding { of, setting }) => tracing::warn!(
                database = %self.database(), of, setting, found = findings.len(),
                "a setting could weaken commits; until it is gone, commits are acknowledged by what a quorum has"
            ),
            None => tracing::info!(database = %self.database(), "no setting weakens commits any more"),
        }
    }
}
