//! Finds what a statement restores from: archives of the map or of a store alone, and in them the exact point.

use crate::context::StoreLane;
use crate::description::DatabaseDescription;
use crate::requests::Backups;
use crate::summary::windows;
use futures::future::BoxFuture;
use quorate_archive::archive::Archive;
use quorate_archive::branch::Branch;
use quorate_archive::catalogue::Catalogue;
use quorate_archive::error::{ArchiveError, ArchiveResult};
use quorate_archive::keys::Keyring;
use quorate_archive::names::{Moment, ObjectName, moment};
use quorate_archive::planner::{PlanRefusal, RestorePlan, RestoreTarget, plan};
use quorate_archive::restore::Restore;
use quorate_model::Lsn;
use quorate_model::backups::{ArchivePlace, ArchiveRecord};
use std::fmt;

#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Refused(#[from] PlanRefusal),
}

/// An archive that is known only by its store.
#[derive(Clone)]
pub struct ForeignArchive {
    pub address: String,
    /// The id of the cluster that has written it.
    pub cluster: Option<String>,
    pub folder: Option<String>,
    pub key: Option<Keyring>,
}

impl fmt::Debug for ForeignArchive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}

/// An archive that can be opened.
#[derive(Clone)]
pub struct ArchiveSource {
    pub place: ArchivePlace,
    /// As the map or the store says it.
    pub server: String,
    pub name: String,
    /// Its database was dropped at that time, and the archive has all of it.
    pub complete_until: Option<Moment>,
}

pub struct SourceBranch {
    pub name: String,
    branch: Branch,
    pub catalogue: Catalogue,
}

pub struct FoundRestore {
    pub source: ArchiveSource,
    pub branch: String,
    pub major: u32,
    pub plan: RestorePlan,
    pub end: Lsn,
    /// No later commit is included.
    pub as_of: Option<Moment>,
    /// The latest was asked for, and some name shows log behind it. So it is during each upload, and after a crash in one.
    pub is_cut_short: bool,
    pub base_bytes: u64,
    pub stored_base_bytes: u64,
}

impl ArchiveSource {
    pub fn of(record: &ArchiveRecord) -> ArchiveSource {
        let complete_until = record.complete_until_ms().map(|at_ms| moment(at_ms as i64 * 1_000));
        ArchiveSource {
            place: record.place.clone(),
            server: record.server.clone(),
            name: record.name.clone(),
            complete_until,
        }
    }
}

impl SourceBranch {
    pub fn has_point(&self, at: Lsn) -> bool {
        self.catalogue
            .objects
            .iter()
            .any(|object| matches!(object.name, ObjectName::Point { lsn, .. } if lsn == at))
    }

    /// The latest time that it can be restored to.
    pub fn until(&self) -> Option<Moment> {
        windows(&self.catalogue)
            .iter()
            .filter(|window| !window.is_gap)
            .filter_map(|window| window.until)
            .next_back()
    }
}

/// The nearest points of two archives.
fn nearer(first: PlanRefusal, second: PlanRefusal) -> PlanRefusal {
    match (first, second) {
        (PlanRefusal::Time { before, after }, PlanRefusal::Time { before: earlier, after: later }) => {
            PlanRefusal::Time { before: before.max(earlier), after: after.into_iter().chain(later).min() }
        }
        (PlanRefusal::NoBase, other) | (other, _) => other,
    }
}

impl Backups {
    /// The archives in a store of one database, of one server or of all, without the map. One whose keys neither this
    /// cluster's key nor the given one opens is an error beside its folder.
    pub async fn discover(
        &self,
        ForeignArchive { address, folder: wanted, key, .. }: &ForeignArchive,
        server: Option<&str>,
        database: Option<&str>,
    ) -> ArchiveResult<Vec<(String, ArchiveResult<ArchiveSource>)>> {
        let (node, mut found) = (&self.0, Vec::new());
        let (store, key) = (
            std::sync::Arc::new(node.new_store(address)?),
            key.clone().map_or_else(|| node.cluster_keys(), Ok)?,
        );
        let folders = Archive::folders(&store, server).await?.into_iter();
        for folder in folders.filter(|folder| wanted.as_ref().is_none_or(|wanted| wanted == folder)) {
            let archive = Archive::new(store.clone(), folder.clone());
            let about =
                archive.about_file().await?.filter(|about| database.is_none_or(|name| about.is_of(name)));
            let Some(about) = about else { continue };
            let source = async {
                let mut keys = None;
                if about.is_encrypted() {
                    let loaded = archive.load_keys(&key).await?;
                    keys = Some(node.wrap(&loaded.ok_or_else(|| ArchiveError::NoKey(folder.clone()))?)?);
                }
                let server = folder.split('/').next().unwrap_or_default().replace("-2D", "-");
                let place = ArchivePlace { address: address.to_owned(), folder: folder.clone(), keys };
                Ok(ArchiveSource { place, server, name: about.database(), complete_until: None })
            };
            let source = source.await;
            found.push((folder, source));
        }
        Ok(found)
    }

    pub fn description<'a>(
        &'a self,
        source: &'a ArchiveSource,
    ) -> BoxFuture<'a, ArchiveResult<DatabaseDescription>> {
        Box::pin(async move {
            let archive = self.0.archive_at(&source.place, StoreLane::Urgent)?;
            DatabaseDescription::read(&archive, self.0.keys_of(&source.place)?.as_ref()).await
        })
    }

    /// Newest first.
    pub fn branches<'a>(
        &'a self,
        source: &'a ArchiveSource,
    ) -> BoxFuture<'a, ArchiveResult<Vec<SourceBranch>>> {
        Box::pin(self.branches_for(source, None))
    }

    /// With a target, they may lack what a restore to it cannot need.
    pub(crate) async fn branches_for(
        &self,
        source: &ArchiveSource,
        target: Option<&RestoreTarget>,
    ) -> ArchiveResult<Vec<SourceBranch>> {
        let (archive, mut all) = (self.0.archive_at(&source.place, StoreLane::Urgent)?, Vec::new());
        let most = if target == Some(&RestoreTarget::Latest) { 1 } else { usize::MAX };
        for name in archive.branches().await?.into_iter().rev().take(most) {
            let branch = archive.open(&name, self.0.keys_of(&source.place)?).await?;
            let catalogue = match target {
                Some(target) => branch.catalogue_for(target).await?,
                None => branch.catalogue_for_restore().await?,
            };
            all.push(SourceBranch { catalogue, name, branch });
        }
        Ok(all)
    }

    /// In the first of `sources` that has the point. The latest is only that of the first.
    pub fn find<'a>(
        &'a self,
        sources: &'a [ArchiveSource],
        target: &'a RestoreTarget,
    ) -> BoxFuture<'a, Result<FoundRestore, SourceError>> {
        Box::pin(async move {
            let mut refusal = PlanRefusal::NoBase;
            let is_latest = *target == RestoreTarget::Latest;
            // A named point that lies before an archive's first base backup, with its refusal. An earlier archive may have it too.
            let mut meant = None;
            for source in sources.iter().take(if is_latest { 1 } else { usize::MAX }) {
                for (index, found) in self.branches_for(source, Some(target)).await?.into_iter().enumerate() {
                    let point = match target {
                        RestoreTarget::Name(name) => {
                            quorate_archive::planner::position_of(&found.catalogue, name).ok()
                        }
                        _ => None,
                    };
                    // An older point of the same name is not the one that is meant.
                    if meant.as_ref().is_some_and(|(at, _)| *at != point) {
                        continue;
                    }
                    let is_after_last_commit =
                        |time: &Moment| found.until().is_some_and(|until| until < *time);
                    let planned = match target {
                        RestoreTarget::Time(time)
                            if index == 0
                                && is_after_last_commit(time)
                                && Some(*time) <= source.complete_until =>
                        {
                            plan(&found.catalogue, &RestoreTarget::Latest)
                        }
                        RestoreTarget::Latest => {
                            match found.catalogue.runs.last().filter(|run| !run.bases.is_empty()) {
                                Some(run) => plan(&found.catalogue, &RestoreTarget::Lsn(run.range.end)),
                                None => plan(&found.catalogue, target),
                            }
                        }
                        target => plan(&found.catalogue, target),
                    };
                    match planned {
                        Ok(planned) => return Ok(prepare(source, found, planned, target).await?),
                        Err(known @ PlanRefusal::AmbiguousName(_)) => return Err(known.into()),
                        Err(known @ PlanRefusal::Position { .. }) if point.is_some() => {
                            meant = meant.or(Some((point, known)))
                        }
                        Err(other) => refusal = nearer(refusal, other),
                    }
                }
            }
            Err(meant.map_or(refusal, |(_, known)| known).into())
        })
    }
}

async fn prepare(
    source: &ArchiveSource,
    found: SourceBranch,
    plan: RestorePlan,
    target: &RestoreTarget,
) -> ArchiveResult<FoundRestore> {
    let is_cut_short = *target == RestoreTarget::Latest && found.catalogue.is_cut_short;
    let as_of = match target {
        RestoreTarget::Time(time) => Some(*time),
        // A window ends just before its last commit.
        RestoreTarget::Latest => source
            .complete_until
            .filter(|_| !is_cut_short)
            .or(found.until().map(|until| until + chrono::TimeDelta::microseconds(1))),
        RestoreTarget::Lsn(_) | RestoreTarget::Name(_) => None,
    };
    let (major, SourceBranch { name, branch, catalogue }) = (found.branch.facts.major, found);
    let restore = Restore::prepare(branch, catalogue, plan.clone()).await?;
    let (base_bytes, stored_base_bytes) = restore.base_bytes().await?;
    Ok(FoundRestore {
        source: source.clone(),
        branch: name,
        major,
        plan,
        end: restore.end,
        as_of,
        is_cut_short,
        base_bytes,
        stored_base_bytes,
    })
}
