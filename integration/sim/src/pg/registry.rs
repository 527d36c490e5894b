//! The instances of a node, by socket directory.

use super::instance::SimInstance;
use super::server::SimServer;
use parking_lot::Mutex;
use quorate_reconfig_agent::agent::host::ReplicaInstance;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

#[derive(Default)]
pub struct Registry(Mutex<BTreeMap<PathBuf, Arc<SimInstance>>>);

impl Registry {
    pub fn insert(&self, instance: Arc<SimInstance>) {
        self.0.lock().insert(instance.sockets().to_owned(), instance);
    }

    pub fn instance(&self, sockets: &Path) -> Option<Arc<SimInstance>> {
        self.0.lock().get(sockets).cloned()
    }

    pub fn server(&self, sockets: &Path) -> Option<Arc<SimServer>> {
        self.instance(sockets)?.server()
    }

    pub fn instances(&self) -> Vec<Arc<SimInstance>> {
        self.0.lock().values().cloned().collect()
    }
}
