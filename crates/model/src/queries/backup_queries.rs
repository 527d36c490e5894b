//! What a map says of archives and restores.

use crate::backups::settings::{ArchivePolicy, ArchiveSetting, NONE};
use crate::tenants::{HAS_SERVER_LAYOUT, SERVER_DATABASE};
use crate::{Database, DatabaseId, Facts, PartitionMap, ServerId};

impl PartitionMap {
    pub fn archive_policy(&self, database: &Database) -> ArchivePolicy<'_> {
        let policy = self.policy_over(self.database_facts.get(&database.id), Some(database.server));
        // Secondaries write the archive.
        ArchivePolicy { address: policy.address.filter(|_| !database.current.is_single()), ..policy }
    }

    /// The policy of a database with these facts, or without them that of a server or the cluster.
    pub fn policy_over<'m>(
        &'m self,
        facts: Option<&'m Facts>,
        server: Option<ServerId>,
    ) -> ArchivePolicy<'m> {
        let of_server = server.and_then(|server| self.backups.servers.get(&server));
        let value = |setting: ArchiveSetting| {
            let mut levels = [facts, of_server, Some(&self.cluster_settings)].into_iter().flatten();
            levels
                .find_map(|level| level.get(setting.name()))
                .map(String::as_str)
                .filter(|value| *value != NONE)
        };
        let ms = |setting: ArchiveSetting| {
            let seconds = value(setting).and_then(|text| text.parse::<u64>().ok());
            seconds.or_else(|| setting.setting().default.parse().ok()).unwrap_or(0).saturating_mul(1_000)
        };
        ArchivePolicy {
            address: value(ArchiveSetting::Address),
            recovery_keys: value(ArchiveSetting::RecoveryKey),
            keep_ms: ms(ArchiveSetting::Keep),
            grace_ms: ms(ArchiveSetting::Grace),
            rpo_ms: ms(ArchiveSetting::Rpo),
            max_replay_ms: ms(ArchiveSetting::MaxReplay),
            proof_every_ms: Some(ms(ArchiveSetting::ProofEvery)).filter(|ms| *ms > 0),
        }
    }

    /// The name that a database has, or that it gets when its restore replaces another.
    pub fn lasting_name<'m>(&'m self, database: &'m Database) -> &'m str {
        let replaced = self.backups.restores.get(&database.id).and_then(|order| order.replaces.as_ref());
        &replaced.and_then(|replaced| self.databases.get(&replaced.database)).unwrap_or(database).name
    }

    /// Whether its instances are laid out for [`SERVER_DATABASE`].
    pub fn is_server_database(&self, database: &Database) -> bool {
        self.lasting_name(database) == SERVER_DATABASE || self.has_flag(database.id, &HAS_SERVER_LAYOUT)
    }

    /// Why a restored database must not take the place that it was meant for.
    pub fn objection_to_replacing(&self, restored: DatabaseId) -> Option<&'static str> {
        let replacement = self.backups.restores.get(&restored)?.replaces.as_ref()?;
        match self.databases.get(&replacement.database).filter(|database| !database.is_dropping()) {
            None => Some("the database that it was to replace has been dropped"),
            Some(database)
                if replacement.only_if_lost && (database.has_confirmed_primary() || database.is_asleep()) =>
            {
                Some("the database is open again, and nothing had to be given up")
            }
            Some(_) => None,
        }
    }
}
