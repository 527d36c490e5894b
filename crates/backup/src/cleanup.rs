//! The leader deletes the archives that were purged, and those whose time is over. It also marks ended archives as such
//! in their stores, and gives them the recovery keys that are set now.

use crate::context::{BackupNode, StoreLane};
use crate::metrics;
use crate::opening::ArchiveLabel;
use crate::summary::span;
use quorate_archive::error::ArchiveResult;
use quorate_clock::unix_ms;
use quorate_model::BackupCommand;
use quorate_model::backups::{ArchiveId, ArchiveLife, ArchiveRecord};
use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const TICK: Duration = Duration::from_secs(1);
const AGAIN_AFTER: Duration = Duration::from_secs(60);
/// Uploads that were under way at a purge have ended by then, so the folder stays empty.
const SETTLE_MS: u64 = 600_000;

/// Runs until it is dropped.
pub async fn run(node: Arc<BackupNode>) {
    let mut tried = BTreeMap::<(ArchiveId, bool), Instant>::new();
    let mut labelled = BTreeMap::<ArchiveId, (ArchiveLabel, Option<Instant>)>::new();
    loop {
        sleep(TICK).await;
        let (map, now_ms) = (node.map(), unix_ms());
        if node.parts.map.leadership().borrow().leader != Some(node.parts.peers.me()) {
            continue;
        }
        tried.retain(|_, at| at.elapsed() < AGAIN_AFTER);
        labelled.retain(|id, (_, failed)| {
            map.backups.get(*id).is_some_and(is_ended) && failed.is_none_or(|at| at.elapsed() < AGAIN_AFTER)
        });
        for record in map.backups.all().filter(|record| is_ended(record)) {
            let label = ArchiveLabel::of(&map, record);
            if labelled.get(&record.id).is_none_or(|(known, _)| *known != label) {
                let written = label_ended(&node, record, &label).await;
                let failed = written.inspect_err(|error| tracing::warn!(folder = record.place.folder, %error, "an ended archive lacks its mark or the new recovery key"));
                labelled.insert(record.id, (label, failed.err().map(|_| Instant::now())));
            }
        }
        let is_due = |record: &&ArchiveRecord| match record.life {
            ArchiveLife::Written => false,
            // An undrop would continue it.
            ArchiveLife::Ended { until_ms, .. } => {
                until_ms < now_ms && !map.keeps_dropped(record.id.database)
            }
            ArchiveLife::Deleting { .. } => true,
        };
        for record in map.backups.all().filter(is_due) {
            let Entry::Vacant(untried) = tried.entry((record.id, record.is_deleting())) else { continue };
            untried.insert(Instant::now());
            if let Err(error) = clean(&node, record).await {
                metrics::count_failure("cleanup");
                tracing::warn!(folder = record.place.folder, error, "an archive is not deleted yet");
            }
        }
    }
}

fn is_ended(record: &ArchiveRecord) -> bool {
    matches!(record.life, ArchiveLife::Ended { .. })
}

async fn label_ended(node: &BackupNode, record: &ArchiveRecord, label: &ArchiveLabel) -> ArchiveResult<()> {
    node.write_label(record, label, StoreLane::Patient).await?;
    // After an undrop meanwhile, the mark may have overwritten the new description.
    let map = node.map();
    match map.backups.get(record.id).filter(|now| now.life == ArchiveLife::Written) {
        Some(now) => node.write_label(now, &ArchiveLabel::of(&map, now), StoreLane::Patient).await,
        None => Ok(()),
    }
}

async fn clean(node: &BackupNode, record: &ArchiveRecord) -> Result<(), String> {
    let archive = node.archive_at(&record.place, StoreLane::Patient).map_err(|error| error.to_string())?;
    let command = match record.life {
        ArchiveLife::Deleting { since_ms } => {
            let is_settled = unix_ms().saturating_sub(since_ms) > SETTLE_MS;
            archive.destroy().await.map_err(|error| error.to_string())?;
            is_settled.then_some(BackupCommand::Forget(record.id))
        }
        // The store's clock must agree, so that one wrong clock deletes nothing.
        ArchiveLife::Ended { at_ms, until_ms, .. } => {
            let is_old = archive.is_untouched_for(None, span(until_ms.saturating_sub(at_ms))).await;
            is_old
                .map_err(|error| error.to_string())?
                .then(|| BackupCommand::Delete { archives: vec![record.id], now_ms: unix_ms() })
        }
        ArchiveLife::Written => None,
    };
    match command {
        Some(command) => node.propose(command, None).await,
        None => Ok(()),
    }
}
