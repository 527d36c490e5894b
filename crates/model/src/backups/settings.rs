//! The settings of backups. A database takes each from itself, else from its server, else from the cluster.

use crate::settings::Setting;
use serde::{Deserialize, Serialize};

/// As an address or a recovery key, it overrides one that is inherited.
pub const NONE: &str = "none";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchiveSetting {
    Address,
    /// Public keys, separated by commas.
    RecoveryKey,
    // The others are in seconds.
    Keep,
    Grace,
    Rpo,
    MaxReplay,
    /// 0: never by itself.
    ProofEvery,
}

impl ArchiveSetting {
    pub const ALL: [ArchiveSetting; 7] = {
        use ArchiveSetting::*;
        [Address, RecoveryKey, Keep, Grace, Rpo, MaxReplay, ProofEvery]
    };

    pub fn setting(self) -> &'static Setting {
        use crate::settings::*;
        &[
            ARCHIVE,
            ARCHIVE_RECOVERY_KEY,
            ARCHIVE_KEEP,
            ARCHIVE_GRACE,
            ARCHIVE_RPO,
            ARCHIVE_MAX_REPLAY,
            ARCHIVE_PROOF_EVERY,
        ][self as usize]
    }

    pub fn name(self) -> &'static str {
        self.setting().name
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchiveOwner {
    Cluster,
    Server(String),
    Database { server: String, name: String },
}

/// The settings in force for one database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArchivePolicy<'m> {
    pub address: Option<&'m str>,
    /// With one, the archive is encrypted.
    pub recovery_keys: Option<&'m str>,
    pub keep_ms: u64,
    pub grace_ms: u64,
    pub rpo_ms: u64,
    pub max_replay_ms: u64,
    pub proof_every_ms: Option<u64>,
}

impl ArchivePolicy<'_> {
    /// The greatest age of the last base backup. Retention can delete nothing that is newer.
    pub fn base_every_ms(&self) -> u64 {
        (7 * 86_400_000).min(self.keep_ms / 2)
    }
}
