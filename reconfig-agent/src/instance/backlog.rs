//! The WAL that a standby has and has not replayed.
//!
//! An election needs the end of that WAL, and must not wait for its replay. So the end is read from the files.

use super::error::InstanceError;
use super::files::blocking;
use super::patience::children;
use super::position::epoch_of;
use super::segment_size::segments;
use super::wal_scan::{BacklogScan, LogEnd, ScanStart, WHAT};
use super::{Inner, Instance};
use parking_lot::Mutex;
use quorate_model::{Lsn, Timeline};
use std::sync::Arc;
use std::time::Duration;

const QUICK: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct Backlog {
    scan: Arc<tokio::sync::Mutex<Option<BacklogScan>>>,
    /// Held while [`super::wal_receiver`] may write.
    pub receiving: Arc<tokio::sync::Mutex<()>>,
    pub known: Mutex<KnownWal>,
    /// The newest timeline for which the receiver has restarted the standby. The rest concerns the running postmaster.
    pub restarted_for: Mutex<Timeline>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct KnownWal {
    /// The WAL reaches at least this far. PostgreSQL knows only what its own walreceiver has written since the start.
    pub end: Lsn,
    /// The newest timeline that the daemon has written WAL of.
    pub received_timeline: Timeline,
    /// That of the last whole record that a scan has found.
    pub scanned_timeline: Timeline,
    /// Where replay was at the last sample.
    pub sampled_replay: Lsn,
}

impl Backlog {
    /// Call this when the postmaster has ended. Returns when the daemon writes no more WAL.
    pub async fn forget(&self) {
        let _ended = self.receiving.lock().await;
        *self.scan.lock().await = None;
        *self.known.lock() = KnownWal::default();
    }

    /// The end of the WAL, given `pg_last_wal_receive_lsn()`.
    pub fn at_least(&self, received: Lsn) -> Lsn {
        received.max(self.known.lock().end)
    }
}

impl Instance {
    /// How far a standby that accepts no connections yet has replayed, by the title of its startup process.
    pub async fn replayed_while_starting(&self, postmaster: u32) -> Option<Lsn> {
        let directory = self.inner.paths.wal();
        let find = move || {
            let title = |pid: u32| std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok();
            let mut titles = children(postmaster).into_iter().filter_map(title);
            let name = titles
                .find_map(|title| Some(title.split_once("startup recovering ")?.1.get(..24)?.to_owned()))?;
            let log = segments(&directory).ok()?;
            Some(Lsn(log.number_of_file(&name)? * log.round_up(Lsn(1)).0))
        };
        quorate_tasks::spawn_blocking(find).await.ok()?
    }

    /// Reads on in the backlog of a standby that lags, so that a fence has little left to read.
    pub async fn scan_backlog(&self, is_lagging: bool) -> Result<(), InstanceError> {
        if self.inner.without_sql.is_active() {
            return Ok(());
        }
        if is_lagging {
            return self.inner.end_of_backlog().await.map(drop);
        }
        self.inner.without_sql.forget_scan();
        self.inner.backlog.scan.try_lock().into_iter().for_each(|mut scan| *scan = None);
        Ok(())
    }
}

impl Inner {
    /// Exact while nothing is received. An error is usually gone at the next call.
    pub async fn end_of_backlog(self: &Arc<Self>) -> Result<LogEnd, InstanceError> {
        match self.scan_from_replay().await? {
            (end, true) => Ok(end),
            (_, false) => self.scan_log().await,
        }
    }

    /// With whether its epoch is right.
    pub async fn scan_from_replay(self: &Arc<Self>) -> Result<(LogEnd, bool), InstanceError> {
        const ROW: &str = "SELECT data_loss, primary_epoch, config, xmax, pg_snapshot_xmax(pg_current_snapshot()) FROM quorate.epoch";
        let mut kept = self.backlog.scan.clone().lock_owned().await;
        let (timeline, replayed) = (self.replayed_timeline().await?, self.replayed().await?);
        let is_useful =
            |scan: &BacklogScan| scan.end() >= replayed && scan.epoch_change.is_none_or(|at| at > replayed);
        let mut start = None;
        if !kept.as_ref().is_some_and(is_useful) {
            // Read after the LSN, so that it shows every update before that.
            let row = self.sessions.row(WHAT, ROW, QUICK).await?;
            if self.replayed_timeline().await? != timeline {
                return Err(InstanceError::Inconsistent);
            }
            start = Some((
                ScanStart { redo: replayed, timeline, next_xid: row.get(4)? },
                epoch_of(&row, 0)?,
                row.get(3)?,
            ));
        }
        let paths = self.paths.clone();
        // The lock goes with the work, so a caller that gives up leaves the progress to the next.
        let (mut kept, end) = blocking(WHAT, move || {
            let mut scan = match (kept.take(), start) {
                // Its new timeline may be in files and in no record.
                _ if paths.promoting.exists() => return Err(InstanceError::Inconsistent),
                (_, Some((start, epoch, updater))) => BacklogScan::begin(paths.wal(), start, epoch, updater)?,
                (scan, None) => scan.ok_or(InstanceError::Inconsistent)?,
            };
            let end = scan.advance()?;
            *kept = Some(scan);
            Ok((kept, end))
        })
        .await?;
        // A restartpoint may have removed segments ahead of the scan, which looks like the end of the WAL.
        if end.position.lsn < self.replayed().await? {
            *kept = None;
            return Err(InstanceError::Inconsistent);
        }
        let mut known = self.backlog.known.lock();
        (known.end, known.scanned_timeline) = (known.end.max(end.position.lsn), end.position.timeline);
        Ok((end, kept.as_ref().is_some_and(|scan| scan.epoch_change.is_none())))
    }

    /// Fails on a primary.
    async fn replayed(&self) -> Result<Lsn, InstanceError> {
        const REPLAYED: &str = "SELECT pg_last_wal_replay_lsn() WHERE pg_is_in_recovery()";
        self.sessions.row(WHAT, REPLAYED, QUICK).await?.lsn(0)
    }
}
