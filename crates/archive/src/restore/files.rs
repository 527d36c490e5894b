//! Writes the files of a base backup, and checks each block against its hash.

use crate::base::manifest::{BaseManifest, BlockUse, block_hash};
use crate::branch::Branch;
use crate::error::{ArchiveError, ArchiveResult, blocking};
use crate::names::ObjectName;
use crate::timelines::Timelines;
use futures::StreamExt;
use quorate_model::Timeline;
use quorate_pg_files::wal;
use std::fs::{DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use uuid::Uuid;

const PACKS_AT_ONCE: usize = 4;
/// Larger writes are flushed while other packs are unpacked. One flush at the end would stall the disk, and every commit on it.
const FLUSH_BYTES: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RestoreProgress {
    pub total_bytes: u64,
    pub written_bytes: u64,
}

pub async fn check_empty(data: &Path) -> ArchiveResult<()> {
    let first = async { tokio::fs::read_dir(data).await?.next_entry().await };
    match first.await.map_err(ArchiveError::file(data))? {
        Some(_) => Err(ArchiveError::file(data)(io::ErrorKind::DirectoryNotEmpty.into())),
        None => Ok(()),
    }
}

pub async fn clear(data: &Path) -> ArchiveResult<()> {
    let directory = data.to_owned();
    let remove = |entry: io::Result<std::fs::DirEntry>| match entry?.path() {
        path if path.is_dir() => std::fs::remove_dir_all(path),
        path => std::fs::remove_file(path),
    };
    blocking(move || std::fs::read_dir(directory)?.try_for_each(remove))
        .await
        .map_err(ArchiveError::file(data))
}

pub async fn write(
    branch: &Branch,
    manifest: BaseManifest,
    timelines: &Timelines,
    data: &Path,
    rate: Option<u64>,
    progress: &watch::Sender<RestoreProgress>,
) -> ArchiveResult<()> {
    let began = Instant::now();
    let (manifest, timelines, data): (_, _, Arc<Path>) = (Arc::new(manifest), timelines.clone(), data.into());
    progress.send_replace(RestoreProgress { total_bytes: manifest.bytes(), written_bytes: 0 });
    let (listed, directory) = (manifest.clone(), data.clone());
    blocking(move || make_empty_files(&listed, &timelines, &directory)).await?;
    // After a failure the packs under way are waited for, so that none writes into the next attempt.
    let has_failed = &AtomicBool::new(false);
    let unpack = |id: Uuid| {
        let (manifest, data, name) = (manifest.clone(), data.clone(), ObjectName::Pack(id));
        async move {
            if has_failed.load(Ordering::Relaxed) {
                return Ok(());
            }
            let (object, pack) = (branch.path(&name), branch.get(&name).await?);
            let bytes = blocking(move || write_blocks(&manifest, id, &object, &pack, &data)).await?;
            progress.send_modify(|progress| progress.written_bytes += bytes);
            if let Some(rate) = rate {
                keep_to_rate(rate, began, progress).await;
            }
            Ok(())
        }
    };
    let packs = Vec::from_iter(manifest.packs.keys().copied());
    let (mut unpacked, mut outcome) =
        (futures::stream::iter(packs).map(unpack).buffer_unordered(PACKS_AT_ONCE), Ok(()));
    while let Some(result) = unpacked.next().await {
        outcome = outcome.and(result);
        has_failed.store(outcome.is_err(), Ordering::Relaxed);
    }
    outcome
}

/// Waits until the bytes that are written are due. The progress is repeated meanwhile, so that the wait is no stall.
async fn keep_to_rate(rate: u64, began: Instant, progress: &watch::Sender<RestoreProgress>) {
    let due = began + Duration::from_secs_f64(progress.borrow().written_bytes as f64 / rate.max(1) as f64);
    while Instant::now() < due {
        tokio::time::sleep_until(due.min(Instant::now() + Duration::from_secs(1))).await;
        progress.send_modify(|_| {});
    }
}

fn make_empty_files(manifest: &BaseManifest, timelines: &Timelines, data: &Path) -> ArchiveResult<()> {
    let disk = rustix::fs::statvfs(data).map_err(|error| ArchiveError::file(data)(error.into()))?;
    let (needed, free) = (manifest.bytes(), disk.f_bavail.saturating_mul(disk.f_frsize));
    if needed > free {
        return Err(ArchiveError::NoRoom { needed, free });
    }
    for path in manifest.directories.iter().map(|name| data.join(name)) {
        DirBuilder::new().mode(0o700).create(&path).map_err(ArchiveError::file(&path))?;
    }
    let create = |name: &str, text: &str| {
        let path = data.join(name);
        let file = File::options().write(true).create_new(true).mode(0o600).open(&path);
        file.and_then(|mut file| file.write_all(text.as_bytes())).map_err(ArchiveError::file(&path))
    };
    manifest.files.iter().try_for_each(|(name, _)| create(name, ""))?;
    // A standby that fetched them one by one could settle for one that was left.
    for timeline in (2..=timelines.current().0).map(Timeline) {
        create(&format!("pg_wal/{}", wal::history_name(timeline)), &timelines.file(timeline))?;
    }
    create("standby.signal", "")
}

/// Returns how many bytes it has written.
fn write_blocks(
    manifest: &BaseManifest,
    id: Uuid,
    object: &str,
    pack: &[u8],
    data: &Path,
) -> ArchiveResult<u64> {
    let blocks = &manifest.packs[&id].blocks;
    for of_file in blocks.chunk_by(|a, b| a.file == b.file) {
        let path = data.join(&manifest.files[of_file[0].file].0);
        let file = File::options().write(true).open(&path).map_err(ArchiveError::file(&path))?;
        for block in of_file {
            let bytes = pack.get(block.at as usize..).and_then(|rest| rest.get(..block.length as usize));
            let bytes = bytes.filter(|bytes| block_hash(bytes) == block.hash);
            let bytes = bytes
                .ok_or_else(|| ArchiveError::damaged(object, "a block is not the one that was stored"))?;
            file.write_all_at(bytes, block.offset).map_err(ArchiveError::file(&path))?;
        }
        if bytes_of(of_file) >= FLUSH_BYTES {
            file.sync_data().map_err(ArchiveError::file(&path))?;
        }
    }
    Ok(bytes_of(blocks))
}

fn bytes_of(blocks: &[BlockUse]) -> u64 {
    blocks.iter().map(|block| u64::from(block.length)).sum()
}
