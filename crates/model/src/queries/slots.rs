//! The rules for consumers' logical replication slots, which gates and replica agents share.

use crate::facts::travel::with_rule;
use crate::settings::LOGICAL;
use crate::{Database, PartitionMap, ReplicaId, SettingOwner};

/// Like the next, a fixed parameter that the map gives to some databases.
pub const WAL_LEVEL: &str = "wal_level";
/// It also paces the restarts of a subscription's worker, which must not flood an import's source.
pub const RETRY_INTERVAL: &str = "wal_retrieve_retry_interval";
/// The value of [`RETRY_INTERVAL`] until an import's cutover.
pub const IMPORT_RETRY_INTERVAL: &str = "1s";
/// Naming a plugin loads a library, so only these pass.
pub const PLUGINS: [&str; 3] = ["pgoutput", "test_decoding", "wal2json"];
/// Of one database. The rest of `max_replication_slots` is the daemon's.
pub const MAX_SLOTS: usize = 48;
/// The part of `max_wal_senders` that is kept for standbys, base backups and the other region.
pub const RESERVED_SENDERS: u32 = 8;
/// Beside a primary's socket: the state of its slots, for the SQL functions.
pub const SLOTS_FILE: &str = "slots.json";
/// A database fact: the names of its consumers' slots, with commas between them.
pub const SLOT_NAMES: &str = with_rule("slots.names");
/// A database fact: it has taken another database's place, and its primary is yet to record these slots as lost.
pub const LOST_SLOTS: &str = with_rule("slots.lost");
/// Of the role, the publication and the slot that an online import has at its source.
pub const IMPORT_PREFIX: &str = "import_";

pub fn is_of_import(name: &str) -> bool {
    name.strip_prefix(IMPORT_PREFIX)
        .is_some_and(|id| id.len() == 16 && id.bytes().all(|digit| digit.is_ascii_hexdigit()))
}

/// Whether it is the name of a replica, or of something else of the daemon's.
pub fn is_reserved(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    name.starts_with("quorate") || ReplicaId::from_standby_name(&name).is_some()
}

impl PartitionMap {
    pub fn is_logical(&self, database: &Database) -> bool {
        self.own_setting(SettingOwner::Database(database), &LOGICAL).is_some_and(|value| value == "on")
    }
}
