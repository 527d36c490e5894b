//! Deletes what [`crate::retention`] has released.

use crate::base::manifest::BaseManifest;
use crate::branch::Branch;
use crate::catalogue::Catalogue;
use crate::error::{ArchiveError, ArchiveResult, blocking};
use crate::names::{BaseId, ObjectName};
use crate::retention::{PacksOfBases, RetentionPolicy, deletions};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use uuid::Uuid;

/// Whose paths are in memory at once.
const DELETE_BATCH: usize = 10_000;

/// The packs of base backups. Their manifests never change, and may have hundreds of megabytes.
#[derive(Default)]
pub struct PackCache(Mutex<BTreeMap<BaseId, Vec<Uuid>>>);

impl PackCache {
    /// Also forgets the bases that the catalogue lacks.
    pub async fn packs(
        &self,
        branch: &Branch,
        catalogue: &Catalogue,
        base: BaseId,
    ) -> ArchiveResult<Vec<Uuid>> {
        self.0.lock().retain(|base, _| catalogue.has(&ObjectName::Base(*base)));
        if let Some(known) = self.0.lock().get(&base) {
            return Ok(known.clone());
        }
        let packs = Vec::from_iter(BaseManifest::load(branch, base).await?.packs.into_keys());
        self.0.lock().insert(base, packs.clone());
        Ok(packs)
    }
}

/// Returns what was deleted. It can be interrupted at any point.
pub async fn prune(
    branch: &Branch,
    policy: RetentionPolicy,
    cache: &PackCache,
) -> ArchiveResult<Vec<ObjectName>> {
    // First, so that whatever is stored during the listing is young.
    let now = branch.store_time().await?;
    let catalogue = branch.catalogue().await?;
    let mut packs = PacksOfBases::new();
    for (base, _) in catalogue.bases() {
        match cache.packs(branch, &catalogue, base).await {
            Ok(used) => packs.insert(base, Some(used.into_iter().collect())),
            Err(error) if error.is_unreadable() => packs.insert(base, None),
            Err(error) => return Err(error),
        };
    }
    let catalogue = Arc::new(catalogue);
    let names = loop {
        let (listed, used) = (catalogue.clone(), packs.clone());
        let names = blocking(move || deletions(&listed, &used, policy, now)).await;
        let names = names.map_err(|target| ArchiveError::WouldLose(format!("{target:?}")))?;
        // The oldest base that stays replaces those that go, so its manifest must still be readable.
        let is_kept = |base: &BaseId| names.binary_search(&ObjectName::Base(*base)).is_err();
        let anchor = packs.iter_mut().find(|(base, used)| used.is_some() && is_kept(base));
        let Some((base, used)) = anchor.filter(|_| matches!(names.first(), Some(ObjectName::Base(_)))) else {
            break names;
        };
        match BaseManifest::load(branch, *base).await {
            Err(error) if error.is_unreadable() => *used = None,
            loaded => break loaded.map(|_| names)?,
        }
    };
    let (bases, rest) = names.split_at(names.partition_point(|name| matches!(name, ObjectName::Base(_))));
    for batch in bases.chunks(DELETE_BATCH).chain(rest.chunks(DELETE_BATCH)) {
        branch.delete(batch).await?;
    }
    Ok(names)
}
