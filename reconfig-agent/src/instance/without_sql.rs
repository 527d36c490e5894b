//! Standbys that replay and stream but accept no connections.
//!
//! A starting standby refuses connections while its WAL shows an open transaction with more than 64 subtransactions
//! that wrote (PostgreSQL's manual, "Hot Standby", "Caveats"). Only more WAL, or a promotion, ends that. Such a standby
//! counts as running once it is consistent, and its position comes from its files ([`super::wal_scan`]).

use super::Inner;
use super::control::ControlData;
use super::error::InstanceError;
use super::files::blocking;
use super::polling::pause_poll;
use super::wal_scan::{LogEnd, ScanStart, WHAT, WalScan};
use quorate_model::{Lsn, Timeline};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

const POLL: Duration = Duration::from_millis(2);

#[derive(Default)]
pub struct WithoutSql {
    is_active: AtomicBool,
    /// The scan so far, with the postmaster it belongs to: the WAL may be rewritten between two postmasters.
    scan: Arc<tokio::sync::Mutex<Option<(u32, WalScan)>>>,
}

impl WithoutSql {
    /// Whether the instance counts as running although it accepts no connections.
    pub fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Acquire)
    }

    pub fn begin(&self) {
        self.is_active.store(true, Ordering::Release);
    }

    pub fn end(&self) {
        self.is_active.store(false, Ordering::Release);
        self.forget_scan();
    }

    pub fn forget_scan(&self) {
        if let Ok(mut scan) = self.scan.try_lock() {
            *scan = None;
        }
    }
}

impl Inner {
    /// Whether the walreceiver waits at the tunnel. PostgreSQL starts one only when replay has reached the end of the
    /// local WAL, and after the previous one has flushed and exited.
    pub fn waits_for_log(&self) -> bool {
        self.tunnel.get().is_some_and(|tunnel| tunnel.held() > 0)
    }

    /// Whether replay has been to the end of the local WAL since the start.
    pub fn has_asked_for_log(&self) -> bool {
        self.waits_for_log() || self.tunnel.get().is_some_and(|tunnel| tunnel.streaming().is_some())
    }

    /// The exact end of the WAL, or `None` if the instance accepts SQL. The caller has cut the tunnel and bounds the wait.
    pub async fn end_without_sql(&self) -> Result<Option<LogEnd>, InstanceError> {
        let began = Instant::now();
        while self.without_sql.is_active() {
            if self.waits_for_log() {
                let end = self.scan_log().await?;
                // A promotion stops the receiver before it writes.
                if self.waits_for_log() {
                    return Ok(Some(end));
                }
            }
            pause_poll(POLL, began.elapsed()).await;
        }
        Ok(None)
    }

    /// How far the WAL is now. Fails while that is not far enough to make the data consistent.
    pub async fn scan_log(&self) -> Result<LogEnd, InstanceError> {
        let pid = self.process.borrow().pid().ok_or(InstanceError::NotRunning)?;
        let mut kept = self.without_sql.scan.clone().lock_owned().await;
        let control = self.control_data().await?;
        let start = scan_start(&control)?;
        if self.paths.data.join("backup_label").symlink_metadata().is_ok()
            || control.get::<Lsn>("Backup start location")? != Lsn(0)
        {
            return Err(InstanceError::Inconsistent);
        }
        let paths = self.paths.clone();
        // The lock goes with the work, so a caller that gives up leaves the progress to the next.
        let (mut kept, mut end) = blocking(WHAT, move || {
            let mut scan = match kept.take() {
                Some((owner, scan)) if owner == pid => scan,
                _ => WalScan::begin(&paths.data, paths.wal(), start)?,
            };
            let end = scan.advance()?;
            *kept = Some((pid, scan));
            Ok((kept, end))
        })
        .await?;
        // A restartpoint may have removed segments ahead of the scan, which looks like the end of the WAL.
        if end.position.lsn <= self.control_data().await?.get("Latest checkpoint location")? {
            *kept = None;
            return Err(InstanceError::Inconsistent);
        }
        if end.position.lsn < control.get("Minimum recovery ending location")? {
            return Err(InstanceError::Inconsistent);
        }
        if let (highest, true) = self.timeline_in_files().await? {
            end.position.timeline = highest;
        }
        Ok(end)
    }
}

fn scan_start(control: &ControlData) -> Result<ScanStart, InstanceError> {
    let text: String = control.get("Latest checkpoint's NextXID")?;
    let next_xid = text
        .split_once(':')
        .and_then(|(wraps, xid)| Some(wraps.parse::<i64>().ok()? << 32 | xid.parse::<i64>().ok()?));
    Ok(ScanStart {
        redo: control.get("Latest checkpoint's REDO location")?,
        timeline: Timeline(control.get("Latest checkpoint's TimeLineID")?),
        next_xid: next_xid.ok_or(InstanceError::Protocol { what: WHAT, detail: text })?,
    })
}
