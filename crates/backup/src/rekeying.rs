//! Takes the archives' keys from former cluster keys to the one in use.

use crate::requests::Backups;
use futures::future::BoxFuture;
use quorate_archive::error::ArchiveResult;
use quorate_archive::keys::Keyring;
use quorate_model::BackupCommand;
use quorate_model::backups::WrappedKeys;
use std::collections::BTreeMap;

/// Of one entry of the map.
const ARCHIVES_AT_ONCE: usize = 32;

impl Backups {
    /// `cluster_keys` begins with the one in use. An archive that can be written again also gets a further key for its new objects,
    /// because whoever has a former cluster key may have a copy of the map too. Returns the folders that no key opens.
    pub fn rekey<'a>(&'a self, cluster_keys: &'a [[u8; 32]]) -> BoxFuture<'a, Result<Vec<String>, String>> {
        Box::pin(async move {
            self.0.parts.map.read_barrier().await.map_err(|error| error.to_string())?;
            let map = self.0.map();
            let cluster_keys = cluster_keys.to_vec();
            let rewrap = move || -> ArchiveResult<_> {
                let all = Keyring::derived_from_all(cluster_keys.iter().rev())?;
                let current = Keyring::derived_from_all(cluster_keys.iter().take(1))?;
                let is_kept = |id| map.lifecycle(id).is_some();
                let archives = map.backups.all().map(|record| (&record.place, is_kept(record.id.database)));
                let restores = map.backups.restores.values().map(|restore| (&restore.source, false));
                let mut pairs = BTreeMap::new();
                let mut closed = Vec::new();
                for (place, may_grow) in archives.chain(restores) {
                    let is_old = |keys: &&WrappedKeys| {
                        !pairs.contains_key(*keys) && current.open(&place.folder, &keys.0).is_err()
                    };
                    let Some(old) = place.keys.as_ref().filter(is_old) else { continue };
                    let Ok(keys) = all.open(&place.folder, &old.0) else {
                        closed.push(place.folder.clone());
                        continue;
                    };
                    let keys = if may_grow { keys.rotated() } else { keys };
                    pairs.insert(old.clone(), WrappedKeys(keys.wrap(&[current.recipient()])?));
                }
                Ok((Vec::from_iter(pairs), closed))
            };
            let rewrapped = quorate_tasks::spawn_blocking(rewrap).await.map_err(|error| error.to_string())?;
            let (pairs, closed) = rewrapped.map_err(|error| error.to_string())?;
            for some in pairs.chunks(ARCHIVES_AT_ONCE) {
                self.0.propose(BackupCommand::Rekey(some.to_vec()), None).await?;
            }
            Ok(closed)
        })
    }
}
