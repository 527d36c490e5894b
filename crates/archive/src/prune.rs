//! Deletes what [`crate::retention`] has released.

use crate::base::manifest::BaseManifest;
use crate::branch::Branch;
use crate::error::{ArchiveError, ArchiveResult};
use crate::names::ObjectName;
use crate::retention::{PacksOfBases, RetentionPolicy, deletions};

/// Returns what was deleted. It can be interrupted at any point.
pub async fn prune(branch: &Branch, policy: RetentionPolicy) -> ArchiveResult<Vec<ObjectName>> {
    // First, so that whatever is stored during the listing is young.
    let now = branch.store_time().await?;
    let catalogue = branch.catalogue().await?;
    let mut packs = PacksOfBases::new();
    for (base, _) in catalogue.bases() {
        match BaseManifest::load(branch, base).await {
            Ok(manifest) => packs.insert(base, Some(manifest.packs.into_keys().collect())),
            Err(error) if error.is_unreadable() => packs.insert(base, None),
            Err(error) => return Err(error),
        };
    }
    let names = crate::error::blocking(move || deletions(&catalogue, &packs, policy, now)).await;
    let names = names.map_err(|target| ArchiveError::WouldLose(format!("{target:?}")))?;
    let (bases, rest) = names.split_at(names.partition_point(|name| matches!(name, ObjectName::Base(_))));
    branch.delete(bases).await?;
    branch.delete(rest).await?;
    Ok(names)
}
