//! The gates of this node, by database.

use super::{Gate, QuorumChecks};
use parking_lot::Mutex;
use quorate_model::DatabaseId;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use tokio::sync::Notify;

/// One gate per database with a replica on this node.
#[derive(Default)]
pub struct Gates {
    gates: Mutex<BTreeMap<DatabaseId, Arc<Gate>>>,
    evidence: Arc<OnceLock<Arc<dyn QuorumChecks>>>,
    /// Wakes the audit when a gate opens.
    pub(super) opened: Arc<Notify>,
}

impl Gates {
    pub fn new() -> Arc<Gates> {
        Arc::default()
    }

    /// Sets the source of confirmations and evidence for all gates. Later calls are ignored.
    pub fn set_evidence(&self, evidence: Arc<dyn QuorumChecks>) {
        let _ = self.evidence.set(evidence);
    }

    /// The gate of that database; a new one is closed.
    pub fn gate(&self, database: DatabaseId) -> Arc<Gate> {
        let new = || Gate::new(database, Arc::clone(&self.evidence), Arc::clone(&self.opened));
        Arc::clone(self.gates.lock().entry(database).or_insert_with(new))
    }

    /// The replica is no longer here: its gate closes for good.
    pub fn remove(&self, database: DatabaseId) {
        let gate = self.gates.lock().remove(&database);
        if let Some(gate) = gate {
            gate.close("the replica was removed from this node");
        }
    }

    pub fn find(&self, database: DatabaseId) -> Option<Arc<Gate>> {
        self.gates.lock().get(&database).cloned()
    }

    /// Every gate here, for reports.
    pub fn all(&self) -> Vec<Arc<Gate>> {
        self.gates.lock().values().cloned().collect()
    }
}
