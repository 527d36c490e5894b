//! The settings of backups. A database takes each from itself, else from its server, else from the cluster.

use serde::{Deserialize, Serialize};

/// As an address or a recovery key, it overrides one that is inherited.
pub const NONE: &str = "none";
const DAY_S: u64 = 86_400;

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

    /// In statements, and among the facts.
    pub fn name(self) -> &'static str {
        match self {
            ArchiveSetting::Address => "archive",
            ArchiveSetting::RecoveryKey => "archive_recovery_key",
            ArchiveSetting::Keep => "archive_keep",
            ArchiveSetting::Grace => "archive_grace",
            ArchiveSetting::Rpo => "archive_rpo",
            ArchiveSetting::MaxReplay => "archive_max_replay",
            ArchiveSetting::ProofEvery => "archive_proof_every",
        }
    }

    /// `None` for one that is not a time.
    pub fn default_s(self) -> Option<u64> {
        match self {
            ArchiveSetting::Address | ArchiveSetting::RecoveryKey => None,
            ArchiveSetting::Keep => Some(14 * DAY_S),
            ArchiveSetting::Grace => Some(2 * DAY_S),
            ArchiveSetting::Rpo => Some(1),
            ArchiveSetting::MaxReplay => Some(300),
            ArchiveSetting::ProofEvery => Some(30 * DAY_S),
        }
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
