//! Makes a lost cluster's archives this cluster's, so that they are listed, expire and can be purged.

use crate::requests::Backups;
use crate::restore_plan::{StoredArchive, at_ms, shown};
use crate::summary;
use futures::future::BoxFuture;
use quorate_archive::archive::data_loss_of;
use quorate_clock::unix_ms;
use quorate_model::settings::ARCHIVE_RPO;
use quorate_model::{BackupCommand, SqlError};

/// Beyond its `archive_rpo`, a running cluster writes to each archive within this time.
const SILENCE_MS: u64 = 180_000;

fn rpo_ms(archive: &StoredArchive) -> u64 {
    let inherited =
        archive.description.inherited.iter().flat_map(|all| all.cluster.iter().chain([&all.server]));
    let levels = inherited.map(|own| &own.settings).chain([&archive.description.settings]);
    let seconds = levels.filter_map(|level| level.get(ARCHIVE_RPO.name)?.parse::<u64>().ok()).max();
    seconds.unwrap_or(0).saturating_mul(1_000)
}

impl Backups {
    /// Refuses all if one was written a moment ago, unless it `is_forced`: a purge would delete a live cluster's backups.
    pub fn adopt<'a>(
        &'a self,
        archives: &'a [StoredArchive],
        is_forced: bool,
    ) -> BoxFuture<'a, Result<(), SqlError>> {
        Box::pin(async move {
            let mut found = Vec::new();
            for archive in archives {
                let (names, catalogues): (Vec<_>, Vec<_>) = self
                    .branches(&archive.source)
                    .await?
                    .into_iter()
                    .map(|branch| (branch.name, branch.catalogue))
                    .unzip();
                let written = catalogues
                    .iter()
                    .flat_map(|catalogue| &catalogue.objects)
                    .map(|object| object.stored)
                    .max();
                let since = at_ms(unix_ms().saturating_sub(SILENCE_MS.saturating_add(rpo_ms(archive))));
                if let Some(written) = written.filter(|written| !is_forced && *written > since) {
                    let folder = &archive.source.place.folder;
                    let written = shown(written);
                    return Err(SqlError::wrong_state(format!(
                        "{folder} was written at {written}, so its cluster may be running"
                    ))
                    .hint("Wait a few minutes; or, if that cluster is gone for good, add FORCE."));
                }
                let data_loss = names.first().and_then(|name| data_loss_of(name)).unwrap_or(0);
                let contents = catalogues
                    .split_first()
                    .map(|(current, older)| summary::contents(data_loss, current, older));
                found.push((written, archive, contents));
            }
            let map = self.0.map();
            for (written, StoredArchive { source, description }, contents) in found {
                let namesake = map.server_named(&source.server).map(|server| server.id);
                let heir =
                    namesake.filter(|id| description.former_server().is_continued_by(&map.backups, *id));
                let (server, name, place) =
                    (source.server.clone(), source.name.clone(), source.place.clone());
                let ended = (
                    description.ended_ms.or(written.map(summary::unix_ms_of)).unwrap_or(0),
                    description.is_complete,
                );
                let command =
                    BackupCommand::Adopt { server, heir, name, place, contents, ended, now_ms: unix_ms() };
                self.0.propose(command, None).await.map_err(SqlError::unavailable)?;
            }
            Ok(())
        })
    }
}
