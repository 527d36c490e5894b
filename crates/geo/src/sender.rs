//! The owner's part: gives the other region the WAL that a quorum has, and lets it read the archive. It keeps no WAL for it.

use crate::context::{GeoNode, SentDatabase, monotonic_ms};
use crate::wire::RegionRefusal::{Later, Refused};
use crate::wire::{ArchiveOffer, HeldWal, RegionRefusal, WalAnswer, WalRequest};
use bytes::Bytes;
use quorate_archive::codec;
use quorate_archive::error::{ArchiveError, ArchiveResult};
use quorate_archive::log::local::LocalLog;
use quorate_archive::names::segment_end;
use quorate_archive::store::ListedFile;
use quorate_clock::unix_ms;
use quorate_model::sleep::WakeCause;
use quorate_model::usage::UsageCounter;
use quorate_model::{Database, DatabaseId, Lsn, PartitionMap, Timeline};
use quorate_reconfig_agent::instance::Instance;
use std::time::Duration;
use tokio::time::Instant;

/// An idle database answers after this time, so that its copies know that they lack nothing.
pub const IDLE_ANSWER: Duration = Duration::from_secs(1);
const MAX_ANSWER_BYTES: u64 = 4 << 20;
/// Each sample costs a query, and a call to a voter.
const SAMPLE_EVERY: Duration = Duration::from_millis(100);
const MOVED: &str = "its primary is changing";

fn later(why: impl ToString) -> RegionRefusal {
    Later(why.to_string())
}

/// The WAL that every later primary has, but for a last record that is not whole (safety:archived-prefix).
fn settled(node: &GeoNode, database: &Database) -> Option<(Timeline, Lsn)> {
    match database.handover_end() {
        Some(end) => Some((end.timeline, end.lsn)),
        None if database.has_confirmed_primary() && !database.is_read_only() => {
            let present = database.lineage.last()?;
            let end = node.parts.agent.quorum_end(database.id, database.epoch.term())?;
            Some((present.timeline, end.max(present.start_lsn)))
        }
        _ => None,
    }
}

/// Returns when the database has WAL behind `from`, has stopped, or has been idle for long.
async fn wait_for_wal(node: &GeoNode, database: &Database, request: &WalRequest) {
    let Some((timeline, end)) = settled(node, database) else { return };
    if end > request.from || timeline != request.timeline {
        return;
    }
    let (mut watch, next) = (node.link.map.watch(), Lsn(request.from.0.saturating_add(1)));
    let is_changed = |map: &std::sync::Arc<PartitionMap>| {
        map.databases.get(&database.id).is_none_or(|now| now.phase != database.phase)
    };
    let written = async {
        if !node.parts.agent.on_quorum(database.id, database.epoch, next, IDLE_ANSWER).await {
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        () = written => {}
        _ = async { watch.wait_for(is_changed).await.is_ok() } => {}
        () = tokio::time::sleep(IDLE_ANSWER) => {}
    }
}

/// A primary that was deposed would not know the commits of its successor, hence the confirmation.
async fn sample(
    node: &GeoNode,
    database: &Database,
    instance: &Instance,
    sent: &SentDatabase,
) -> Option<HeldWal> {
    let (mut last, term) = (sent.sample.lock().await, database.epoch.term());
    if last.is_none_or(|(at, of, _)| at.elapsed() > SAMPLE_EVERY || of != term)
        && database.primary().is_some()
    {
        let (at, whole_until_ms) = (Instant::now(), unix_ms());
        let flushed = match node.parts.agent.idle_wal_end(instance.replica()) {
            Some(end) => end,
            None => instance.progress().await.ok().filter(|progress| !progress.in_recovery)?.flush_lsn,
        };
        if node.parts.agent.confirm(database.id, term).await {
            *last = Some((at, term, HeldWal { flushed, whole_until_ms }));
        }
    }
    last.filter(|(_, of, _)| *of == term).map(|(.., sample)| sample)
}

/// Before a database sleeps, and while it does. After an error, the map keeps the end that it had.
pub async fn record_copies_end(node: &GeoNode, database: &Database) {
    let held = node.sent.lock().get(&database.id).and_then(|sent| sent.copies.lock().held());
    if let Some(command) = node.map().record_copies_end(database, held.map(|held| held.flushed)) {
        let _ = tokio::time::timeout(IDLE_ANSWER, node.link.propose(command)).await;
    }
}

/// The map answers a copy that has every commit. One that lacks some wakes the database.
async fn while_asleep(
    node: &GeoNode,
    database: &Database,
    request: &WalRequest,
) -> Result<(WalAnswer, Bytes), RegionRefusal> {
    let end = node.map().slept_end(database).ok_or_else(|| later(MOVED))?;
    let present = database.lineage.last().map(|entry| entry.timeline);
    if request.from < end || Some(request.timeline) != present {
        node.parts.agent.request_wake(database.id, WakeCause::Repair);
        return Err(later("it is waking"));
    }
    let sleeps_on = |map: &PartitionMap| {
        map.databases.get(&database.id).is_some_and(|now| now.is_asleep() && now.epoch == database.epoch)
    };
    let mut watch = node.link.map.watch();
    let _ = tokio::time::timeout(IDLE_ANSWER, watch.wait_for(|map| !sleeps_on(map))).await.is_ok();
    // This node's map may not show a wake yet.
    let whole_until_ms =
        node.link.map_current_at().await.filter(|_| sleeps_on(&node.map())).ok_or_else(|| later(MOVED))?;
    let roles = node.map().tenants.roles.get(&database.server).map_or(0, |roles| roles.version);
    let (timeline, sample) = (request.timeline, Some(HeldWal { flushed: end, whole_until_ms }));
    let answer = WalAnswer {
        timeline,
        history: None,
        end: request.from,
        is_gone: false,
        sample,
        now_ms: unix_ms(),
        roles,
    };
    Ok((answer, codec::encode("WAL", &[], None).map_err(later)?.into()))
}

pub async fn wal(
    node: &GeoNode,
    asked: &Database,
    request: WalRequest,
) -> Result<(WalAnswer, Bytes), RegionRefusal> {
    let sent = node.sent.lock().entry(asked.id).or_default().clone();
    sent.copies.lock().note(request.replica, request.holds, monotonic_ms());
    if asked.is_asleep() {
        // Only the primary's node hears from all copies.
        if asked.node_of(asked.current.primary) == Some(node.link.node) {
            record_copies_end(node, asked).await;
        }
        return while_asleep(node, asked, &request).await;
    }
    wait_for_wal(node, asked, &request).await;
    let map = node.map();
    let database = map
        .databases
        .get(&asked.id)
        .filter(|now| map.geo_id(now) == map.geo_id(asked))
        .ok_or_else(|| later(MOVED))?;
    let instance = node.parts.agent.instance(database.current.primary).ok_or_else(|| later(MOVED))?;
    let sample =
        tokio::time::timeout(IDLE_ANSWER, sample(node, database, &instance, &sent)).await.ok().flatten();
    let (timeline, end) = settled(node, database).ok_or_else(|| later(MOVED))?;
    let segments = sent
        .segments
        .get_or_try_init(|| async { instance.log_identity().await.map(|identity| identity.segments) });
    let (segments, directory) = (*segments.await.map_err(later)?, instance.paths().wal());
    let read = move || -> ArchiveResult<_> {
        let (log, mut bytes, mut at) =
            (LocalLog::open(directory, segments, timeline)?, Vec::new(), request.from);
        let to = end.min(Lsn(at.0.saturating_add(MAX_ANSWER_BYTES)));
        while at < to {
            let next = segment_end(segments, at).min(to);
            match log.read(at..next) {
                Err(ArchiveError::File { source, .. }) if source.kind() == std::io::ErrorKind::NotFound => {
                    break;
                }
                read => bytes.extend(read?),
            }
            at = next;
        }
        let history = (timeline != request.timeline).then(|| log.timelines.file(timeline));
        Ok((history, bytes.is_empty() && at < to, codec::encode("WAL", &bytes, None)?))
    };
    let (history, is_gone, bytes) =
        quorate_tasks::spawn_blocking(read).await.map_err(later)?.map_err(later)?;
    (node.parts.count)(database.server, UsageCounter::GeoWalBytes, bytes.len() as u64);
    // After the WAL, so that it is not older.
    let roles = node.map().tenants.roles.get(&database.server).map_or(0, |roles| roles.version);
    Ok((WalAnswer { timeline, history, end, is_gone, sample, now_ms: unix_ms(), roles }, bytes.into()))
}

fn shared(
    node: &GeoNode,
    map: &PartitionMap,
    database: &Database,
) -> Result<quorate_backup::SharedArchive, RegionRefusal> {
    let none = match map.archive_policy(database).address {
        Some(_) => "its archive has not begun",
        None => "it has no archive, from which copies are seeded; SET archive there",
    };
    node.parts.backups.shared_archive(map, database).map_err(later)?.ok_or_else(|| later(none))
}

pub fn offer(node: &GeoNode, map: &PartitionMap, database: &Database) -> Result<ArchiveOffer, RegionRefusal> {
    let (archive, keys) =
        (shared(node, map, database)?, node.parts.backups.archive_keys(map, database).map_err(later)?);
    let size_bytes =
        node.parts.agent.instance(database.current.primary).map(|instance| instance.size_bytes());
    let size_bytes = size_bytes.or(map.slept_bytes(database)).unwrap_or(0);
    let offer = ArchiveOffer {
        folder: archive.folder,
        branch: archive.branch,
        keys: keys.map(|keys| keys.secret_text()),
        size_bytes,
    };
    Ok(offer)
}

/// Whether `path` is below `folder`. The archive's description, and all else in the store, are not the other region's.
fn is_below(folder: &str, path: &str) -> bool {
    let rest = path.strip_prefix(folder).and_then(|rest| rest.strip_prefix('/'));
    rest.is_some_and(|rest| rest.split('/').all(|part| !["", ".", ".."].contains(&part)))
}

pub fn counter_of(path: &str) -> UsageCounter {
    let is_seed = path.rsplit('/').nth(1).is_some_and(|part| ["pack", "base"].contains(&part));
    if is_seed { UsageCounter::GeoSeedBytes } else { UsageCounter::GeoWalBytes }
}

fn open_below(
    node: &GeoNode,
    id: DatabaseId,
    path: &str,
) -> Result<quorate_backup::SharedArchive, RegionRefusal> {
    let map = node.map();
    let archive = shared(node, &map, map.databases.get(&id).ok_or_else(|| later(MOVED))?)?;
    is_below(&archive.path, path)
        .then_some(archive)
        .ok_or_else(|| Refused("that is not in the database's archive".to_owned()))
}

pub async fn get(node: &GeoNode, database: &Database, path: &str) -> Result<Option<Bytes>, RegionRefusal> {
    match open_below(node, database.id, path)?.store.get(path).await {
        Ok(bytes) => {
            (node.parts.count)(database.server, counter_of(path), bytes.len() as u64);
            Ok(Some(bytes))
        }
        Err(ArchiveError::Missing(_)) => Ok(None),
        Err(error) => Err(later(error)),
    }
}

pub async fn list(
    node: &GeoNode,
    database: &Database,
    folder: &str,
    after: Option<&str>,
) -> Result<Bytes, RegionRefusal> {
    let (archive, row) = (open_below(node, database.id, folder)?, |file: ListedFile| {
        Some((file.path, file.bytes, file.stored.timestamp_micros()))
    });
    let files = archive.store.list_as(folder, after, usize::MAX, row).await.map_err(later)?;
    let pack = move || codec::encode("a listing", &serde_json::to_vec(&files).unwrap_or_default(), None);
    Ok(quorate_tasks::spawn_blocking(pack).await.map_err(later)?.map_err(later)?.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_branch_can_be_read() {
        assert!(is_below("databases/s/d/b0", "databases/s/d/b0/log/0001"));
        for path in [
            "databases/s/d/b0",
            "databases/s/d/b01/x",
            "databases/s/d/b0/../about",
            "databases/s/d/b0//x",
            "keys/s/d",
        ] {
            assert!(!is_below("databases/s/d/b0", path), "{path}");
        }
    }
}
