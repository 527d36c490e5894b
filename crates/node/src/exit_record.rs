//! The file that tells a daemon why its predecessor ended itself.

use crate::admin::tasks::FaultExit;
use quorate_transport::files::{self, Secrecy};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::Path;

const FILE: &str = "last-fault.json";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ExitRecord {
    pub unix_ms: u64,
    pub reason: String,
}

impl ExitRecord {
    pub fn load(data_dir: &Path) -> Option<ExitRecord> {
        serde_json::from_slice(&std::fs::read(data_dir.join(FILE)).ok()?).ok()
    }

    pub fn store(&self, data_dir: &Path) -> io::Result<()> {
        files::replace(&data_dir.join(FILE), &serde_json::to_vec(self)?, Secrecy::Secret)
    }

    pub fn as_of(&self, now_ms: u64) -> FaultExit {
        // A record from a clock that was far ahead must not count as recent until that time.
        FaultExit { ago_ms: now_ms.abs_diff(self.unix_ms), reason: self.reason.clone() }
    }
}
