//! The gates of this node, by database.

use super::{Evidence, Gate};
use parking_lot::Mutex;
use quorate_model::DatabaseId;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use tokio::sync::Notify;

/// One gate a database that has a replica here.
#[derive(Default)]
pub struct Gates {
    gates: Mutex<BTreeMap<DatabaseId, Arc<Gate>>>,
    evidence: Arc<OnceLock<Arc<dyn Evidence>>>,
    /// A gate has opened: its database is to be looked through.
    pub(super) opened: Arc<Notify>,
}

impl Gates {
    pub fn new() -> Arc<Gates> {
        Arc::default()
    }

    /// Where all gates have confirmations and evidence from, once it can be asked. Only the first counts.
    pub fn set_evidence(&self, evidence: Arc<dyn Evidence>) {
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
