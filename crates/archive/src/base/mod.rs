//! Takes a base backup from a standby. It is complete by itself, and stores only the blocks that the last one lacks.

mod files;
pub mod manifest;
mod packer;
mod reader;

use crate::branch::Branch;
use crate::catalogue::Catalogue;
use crate::error::{ArchiveError, ArchiveResult, blocking};
use crate::names::{BaseId, ObjectName, moment};
use bytes::Bytes;
use chrono::TimeDelta;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use manifest::{BaseManifest, PackUse};
use packer::{FullPack, Packer};
use parking_lot::Mutex;
use quorate_model::{Lsn, Timeline};
use quorate_tasks::Backoff;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_postgres::Client;
use uuid::Uuid;

/// Half of retention's usual grace.
pub const BACKUP_LIMIT: Duration = Duration::from_secs(24 * 3600);
const SETTLE_LIMIT: Duration = Duration::from_secs(120);
const UPLOADS_AT_ONCE: usize = 2;
const STORE_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(2));
/// An older pack is not shared, so that a bucket's lifecycle rule can be set to spare every pack in use.
const MAX_SHARED_AGE: TimeDelta = TimeDelta::days(28);

/// The packs of attempts that have failed, for the next attempt to share.
#[derive(Clone, Default)]
pub struct LeftoverPacks(Arc<Mutex<BTreeMap<Uuid, PackUse>>>);

pub struct BaseSource {
    /// A superuser's, at the standby. Dropping it ends the backup there, whatever has happened.
    pub session: Client,
    pub data: PathBuf,
    /// False after a restore has found a damaged pack, which the new backup would inherit.
    pub shares_blocks: bool,
    /// How far every later primary will hold the standby's log. A backup may hold nothing that a failover takes back.
    pub settled: watch::Receiver<Lsn>,
    /// For how long a request that fails is repeated, once the backup has begun.
    pub patience: Duration,
    pub leftovers: LeftoverPacks,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BaseProgress {
    pub total_bytes: u64,
    pub read_bytes: u64,
    /// What the store has received, compressed.
    pub stored_bytes: u64,
}

#[derive(Clone, Debug)]
pub struct TakenBase {
    /// It can be restored once the log up to its end is archived.
    pub id: BaseId,
    /// Links, and files with names that PostgreSQL does not give.
    pub left_out: Vec<String>,
}

/// It may be cancelled. Retention deletes the packs of a backup that did not end.
pub fn take<'a>(
    branch: &'a Branch,
    source: BaseSource,
    progress: &'a watch::Sender<BaseProgress>,
) -> BoxFuture<'a, ArchiveResult<TakenBase>> {
    Box::pin(async move {
        let taken = tokio::time::timeout(BACKUP_LIMIT, take_in_time(branch, source, progress)).await;
        taken.unwrap_or_else(|_| Err(ArchiveError::Source("the backup took longer than a day".to_owned())))
    })
}

async fn take_in_time(
    branch: &Branch,
    source: BaseSource,
    progress: &watch::Sender<BaseProgress>,
) -> ArchiveResult<TakenBase> {
    let BaseSource { session, data, shares_blocks, mut settled, patience, leftovers } = source;
    let has_checksums = check_standby(branch, &session).await?;
    let catalogue = branch.catalogue_of_bases().await?;
    leftovers.0.lock().retain(|pack, _| catalogue.has(&ObjectName::Pack(*pack)));
    let former = if shares_blocks { last_manifest(branch, &catalogue).await? } else { None };
    let start =
        parsed(session.query_one("SELECT pg_backup_start('quorate', true)::text", &[]).await?.get(0))?;

    progress.send_replace(BaseProgress::default());
    let (full, waiting) = mpsc::channel(1);
    let shared = former.iter().flat_map(|manifest| &manifest.packs);
    let (mut packer, reading) =
        (Packer::new(shared.chain(leftovers.0.lock().iter()), full), progress.clone());
    drop((former, catalogue));
    let read = async {
        let copy = move || {
            reader::copy(&data, has_checksums, &mut packer, &reading).map(|left_out| (packer, left_out))
        };
        let (mut packer, left_out) = blocking(copy).await?;
        let (id, label) = stop(&session, start).await?;
        let finish = move || packer.add_file("backup_label", label.as_bytes()).and_then(|()| packer.finish());
        Ok((id, left_out, blocking(finish).await?))
    };
    // The uploads first, because their failure makes the reader give up too.
    let ((), (id, left_out, manifest)) =
        tokio::try_join!(biased; upload(branch, waiting, &leftovers, patience, progress), read)?;

    let is_settled = tokio::time::timeout(SETTLE_LIMIT, settled.wait_for(|settled| *settled >= id.end)).await;
    if !is_settled.is_ok_and(|found| found.is_ok()) {
        return Err(ArchiveError::Source("no quorum has confirmed its log".to_owned()));
    }
    // After a rewind the same positions would be of another log, but the session would have ended.
    check_standby(branch, &session).await?;
    let catalogue = repeated(patience, || branch.catalogue_of_bases()).await?;
    branch.check_packs(&catalogue, manifest.packs.keys())?;
    store(branch, ObjectName::Base(id), blocking(move || manifest.text()).await.into(), patience, progress)
        .await?;
    leftovers.0.lock().clear();
    Ok(TakenBase { id, left_out })
}

fn upload<'a>(
    branch: &'a Branch,
    mut packs: mpsc::Receiver<FullPack>,
    leftovers: &'a LeftoverPacks,
    patience: Duration,
    progress: &'a watch::Sender<BaseProgress>,
) -> BoxFuture<'a, ArchiveResult<()>> {
    let packs = futures::stream::poll_fn(move |context| packs.poll_recv(context));
    let uploads = packs.map(move |FullPack { id, bytes, contents }| async move {
        store(branch, ObjectName::Pack(id), bytes, patience, progress).await?;
        leftovers.0.lock().insert(id, contents);
        Ok(())
    });
    Box::pin(uploads.buffer_unordered(UPLOADS_AT_ONCE).try_collect())
}

async fn store(
    branch: &Branch,
    name: ObjectName,
    bytes: Vec<u8>,
    patience: Duration,
    progress: &watch::Sender<BaseProgress>,
) -> ArchiveResult<()> {
    let bytes = Bytes::from(bytes);
    let stored = repeated(patience, || branch.ensure(&name, bytes.len(), bytes.clone())).await?;
    progress.send_modify(|progress| progress.stored_bytes += stored);
    Ok(())
}

async fn repeated<T, F: Future<Output = ArchiveResult<T>>>(
    patience: Duration,
    request: impl Fn() -> F,
) -> ArchiveResult<T> {
    let began = tokio::time::Instant::now();
    let mut backoff = STORE_BACKOFF;
    loop {
        match request().await {
            Err(ArchiveError::Store { .. }) if began.elapsed() < patience => backoff.wait().await,
            result => return result,
        }
    }
}

/// Returns whether its pages have checksums.
async fn check_standby(branch: &Branch, session: &Client) -> ArchiveResult<bool> {
    const FACTS: &str = "SELECT pg_is_in_recovery(), system_identifier, current_setting('data_checksums') = 'on', \
        set_config('statement_timeout', '0', false), set_config('idle_session_timeout', '0', false) FROM pg_control_system()";
    let row = session.query_one(FACTS, &[]).await?;
    if !row.get::<_, bool>(0) {
        return Err(ArchiveError::Source("it is a primary; take the backup from a standby".to_owned()));
    }
    if row.get::<_, i64>(1) as u64 != branch.facts.system {
        return Err(ArchiveError::Diverged("the instance is of another database".to_owned()));
    }
    Ok(row.get(2))
}

/// Without the packs that the store has lost, or has had for too long.
async fn last_manifest(branch: &Branch, catalogue: &Catalogue) -> ArchiveResult<Option<BaseManifest>> {
    let Some((base, _)) = catalogue.bases().next_back() else { return Ok(None) };
    match BaseManifest::load(branch, base).await {
        Ok(mut manifest) => {
            let oldest = branch.store_time().await? - MAX_SHARED_AGE;
            let young = BTreeSet::from_iter(
                catalogue
                    .objects
                    .iter()
                    .filter(|object| object.stored > oldest)
                    .map(|object| object.name)
                    .filter(|name| matches!(name, ObjectName::Pack(_))),
            );
            manifest.packs.retain(|pack, _| young.contains(&ObjectName::Pack(*pack)));
            Ok(Some(manifest))
        }
        Err(error) if error.is_unreadable() => Ok(None),
        Err(error) => Err(error),
    }
}

/// Also returns the backup's label. PostgreSQL refuses if the standby has been promoted meanwhile.
async fn stop(session: &Client, start: Lsn) -> ArchiveResult<(BaseId, String)> {
    // The time is read after the position, so that it is later than every commit before that.
    const END: &str = "SELECT pg_last_wal_replay_lsn()::text, \
        (extract(epoch FROM greatest(clock_timestamp(), pg_last_xact_replay_timestamp())) * 1000000)::int8, pg_is_in_recovery()";
    let stopped = session.query_one("SELECT lsn::text, labelfile FROM pg_backup_stop(false)", &[]).await?;
    let (replayed, label) = (session.query_one(END, &[]).await?, stopped.get::<_, String>(1));
    if !replayed.get::<_, bool>(2) {
        return Err(ArchiveError::Source("it was promoted during the backup".to_owned()));
    }
    let timeline = label.lines().find_map(|line| line.strip_prefix("START TIMELINE: ")).unwrap_or_default();
    let end = parsed::<Lsn>(stopped.get(0))?.max(parsed(replayed.get(0))?);
    Ok((
        BaseId { end, start, timeline: Timeline(parsed(timeline)?), finished: moment(replayed.get(1)) },
        label,
    ))
}

fn parsed<T: std::str::FromStr>(text: &str) -> ArchiveResult<T> {
    text.parse()
        .map_err(|_| ArchiveError::Source(format!("it answered {text:?} for a position or a timeline")))
}
