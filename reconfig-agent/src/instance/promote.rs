//! Promotes a standby.
//!
//! A crash during promotion can leave the new timeline in files but in no WAL record. The marker `promoting`
//! therefore exists from before the request until its completion is known.
//!
//! A new primary reuses transaction ids that are not in its WAL. The epoch row stores the *horizon*, the
//! first id that the WAL does not show as finished, so that a commit outcome query can distinguish the two
//! primaries' ids. It is read before the promotion, because afterwards autovacuum may already have consumed
//! ids.

use super::error::InstanceError;
use super::files::{self, Durability, blocking};
use super::polling::pause_poll;
use super::position::timeline_of;
use super::session::{SqlPurpose, SqlRow, within};
use super::{Inner, Instance, wal};
use quorate_model::{Epoch, Lsn, Timeline};
use rustix::process::Signal;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Ending recovery copies one segment and flushes it; storage that is slow for this long is not fit for a primary.
pub const PROMOTE_DEADLINE: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(2);
/// The end of the WAL was found when the replica was elected, so this is known at once.
const HORIZON_DEADLINE: Duration = Duration::from_millis(500);
const WHAT: &str = "promoting";
const QUICK: Duration = Duration::from_secs(5);

/// The result of a promotion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Promotion {
    pub timeline: Timeline,
    /// The timelines before, oldest first, each with the position at which it was left.
    pub history: Vec<(Timeline, Lsn)>,
    /// The retained epoch rows with their timelines, oldest first.
    pub rows: Vec<(Epoch, Timeline)>,
    /// Where `timeline` left the one before: the start of this lineage entry.
    pub lsn: Lsn,
}

impl Instance {
    /// Ends recovery and returns when the instance accepts writes. The sync names must already be set
    /// (safety:sync-names-first). On a primary, returns the result of its earlier promotion.
    pub async fn promote(&self) -> Result<Promotion, InstanceError> {
        let promoted = within(WHAT, PROMOTE_DEADLINE, self.inner.promote()).await?;
        // Costs nothing unless the names were set while the standby accepted no SQL.
        let names = self.inner.sync_names.lock().clone();
        self.set_sync_names(&names).await?;
        Ok(promoted)
    }
}

impl Inner {
    async fn promote(self: &Arc<Self>) -> Result<Promotion, InstanceError> {
        if self.is_in_recovery(QUICK).await? {
            self.wait_for_received_timeline().await?;
            let mark = self.paths.promoting.clone();
            let horizon = self.find_horizon().await;
            // An earlier attempt found it before the marker kept the files from being read.
            if horizon.is_some() || !mark.exists() {
                *self.horizon.lock() = horizon;
            }
            blocking(WHAT, move || files::replace(&mark, "", Durability::Durable, None)).await?;
            self.signal_promotion().await?;
            let promoted = async {
                let began = Instant::now();
                while self.is_in_recovery(QUICK).await? {
                    pause_poll(POLL, began.elapsed()).await;
                }
                Ok::<_, InstanceError>(())
            };
            // Opens the sessions for the epoch row and the barrier during the wait.
            let ahead = async {
                self.sessions.open_ahead(SqlPurpose::Local).await;
                self.sessions.open_ahead(SqlPurpose::Unbounded).await;
            };
            tokio::join!(promoted, ahead).0?;
        }
        // The record that names the timeline was flushed before recovery ended.
        self.promotion_is_logged().await?;
        let (promotion, elected_with) =
            (self.read_history().await?, self.backlog.known.lock().scanned_timeline);
        // Its WAL would now lack commits for which it was elected (safety:durable-commits).
        if elected_with > Timeline(0)
            && promotion.history.iter().all(|(ancestor, _)| *ancestor != elected_with)
        {
            let detail = format!("its recovery ended without timeline {elected_with}, which its WAL has");
            self.storage_failed(detail.clone()).await;
            return Err(InstanceError::Protocol { what: WHAT, detail });
        }
        Ok(promotion)
    }

    /// Recovery learns of a timeline only when a walreceiver fails. Promoted before that, it would end at the fork, and
    /// lose the commits that the daemon has received and acknowledged on the new timeline.
    async fn wait_for_received_timeline(self: &Arc<Self>) -> Result<(), InstanceError> {
        drop(self.backlog.receiving.lock().await);
        let received = self.backlog.known.lock().received_timeline;
        let began = Instant::now();
        while received > self.timeline.seen()
            && !self.waits_for_log()
            && self.replayed_timeline().await? < received
        {
            pause_poll(POLL, began.elapsed()).await;
        }
        Ok(())
    }

    /// As `pg_ctl promote` does it, which needs no connection.
    async fn signal_promotion(self: &Arc<Self>) -> Result<(), InstanceError> {
        let postmaster = self.postmaster.lock().clone().ok_or(InstanceError::NotRunning)?;
        let inner = self.clone();
        blocking(WHAT, move || {
            files::replace(&inner.paths.data.join("promote"), "", Durability::Volatile, Some(&inner.user))?;
            postmaster.signal(Signal::USR1);
            Ok(())
        })
        .await
    }

    /// The first transaction id that the whole WAL does not show as finished. `None` if it is not
    /// found in time: the promotion proceeds, and lost transactions have an unknown outcome.
    async fn find_horizon(self: &Arc<Self>) -> Option<i64> {
        let finding = async {
            if let (_, Some(end)) = self.position().await? {
                return Ok(Some(end.next_xid));
            }
            const HORIZON: &str = "SELECT pg_snapshot_xmax(pg_current_snapshot()), pg_is_in_recovery()";
            let row = self.sessions.row(WHAT, HORIZON, QUICK).await?;
            Ok::<_, InstanceError>(if row.is_true(1)? { Some(row.get(0)?) } else { None })
        };
        // Reading the files takes longer than a query.
        let deadline = if self.without_sql.is_active() { QUICK } else { HORIZON_DEADLINE };
        within(WHAT, deadline, finding).await.unwrap_or_else(|error| {
            tracing::warn!(replica = %self.replica, %error, "the end of transaction ids could not be found");
            None
        })
    }

    pub async fn promotion_is_logged(&self) -> Result<(), InstanceError> {
        let mark = self.paths.promoting.clone();
        blocking(WHAT, move || files::remove(&mark)).await
    }

    async fn read_history(&self) -> Result<Promotion, InstanceError> {
        const CURRENT: &str = "SELECT pg_walfile_name(pg_current_wal_lsn()), \
            data_loss, primary_epoch, timeline FROM quorate.reigns ORDER BY data_loss, primary_epoch";
        let found = self.sessions.rows(WHAT, CURRENT, QUICK).await?;
        let first = found
            .first()
            .ok_or_else(|| InstanceError::Protocol { what: WHAT, detail: "no term has a row".to_owned() })?;
        let timeline = timeline_of(first, 0)?;
        let term = |row: &SqlRow| Ok((Epoch::new(row.get(1)?, row.get(2)?, 0), Timeline(row.get(3)?)));
        let rows = found.iter().map(term).collect::<Result<_, InstanceError>>()?;
        if timeline == Timeline(1) {
            return Ok(Promotion { timeline, history: Vec::new(), rows, lsn: Lsn(0) });
        }
        let path = self.paths.wal().join(wal::history_name(timeline));
        let text = blocking(WHAT, move || {
            super::no_links::read_text(&path).map_err(InstanceError::file("reading", &path))
        })
        .await?;
        let history = wal::parse_history(&text).filter(|history| !history.is_empty());
        let history = history.ok_or_else(|| InstanceError::Protocol {
            what: WHAT,
            detail: "the history file is not one".to_owned(),
        })?;
        let lsn = history.last().map(|(_, left_at)| *left_at).unwrap_or_default();
        Ok(Promotion { timeline, history, rows, lsn })
    }
}
