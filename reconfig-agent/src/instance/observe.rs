//! Queries a running instance's progress.

use super::error::InstanceError;
use super::position::{epoch_of, timeline_of};
use super::session::{SqlPurpose, within};
use super::vacuum::ANALYZER;
use super::{Inner, Instance};
use parking_lot::Mutex;
use quorate_model::{Epoch, Lsn, Position, Timeline};
use quorate_tasks::spawn_once;
use std::sync::Arc;
use std::time::{Duration, Instant};

const QUICK: Duration = Duration::from_secs(2);
const CHECKPOINT_DEADLINE: Duration = Duration::from_secs(3600);
/// Adding up the sizes of files costs a stat each.
const SIZE_MAX_AGE: Duration = Duration::from_secs(5);
/// While less than this much log was written, the size is measured rarely. Unlogged tables grow without any.
const QUIET_LOG_BYTES: u64 = 256 << 10;
/// Short enough that an instance is measured after its last use, before it is [idle](super::idleness).
const QUIET_SIZE_MAX_AGE: Duration = Duration::from_secs(30);

/// Approximate positions, for reports and lag. [`Instance::position`] gives the exact end of WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InstanceProgress {
    pub in_recovery: bool,
    pub receive_lsn: Option<Lsn>,
    pub replay_lsn: Option<Lsn>,
    /// A primary's flush LSN, or the greater of a standby's receive and replay LSNs.
    pub flush_lsn: Lsn,
    /// Whole records follow the last replayed one.
    pub has_backlog: bool,
    /// Of the last record written or replayed.
    pub timeline: Timeline,
    pub epoch: Epoch,
    /// Of the tenant's database; some seconds old, zero before it was first measured.
    pub size_bytes: u64,
}

/// A row of `pg_stat_replication`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StandbyRow {
    pub name: String,
    pub state: String,
    pub sync_state: String,
    pub flush_lsn: Option<Lsn>,
    pub replay_lsn: Option<Lsn>,
}

/// What monitoring wants to know of a primary.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct PrimaryFigures {
    /// How long the latest commits waited for a voter. `None` while nothing is written.
    pub commit_wait_s: Option<f64>,
    /// Of the oldest transaction id that is not frozen.
    pub transaction_id_age: u64,
}

#[derive(Default)]
pub struct SizeCache(Mutex<Size>);

#[derive(Default)]
struct Size {
    bytes: u64,
    /// When the last measurement began, and where the log was; keeps measurements from overlapping.
    asked: Option<(Instant, Lsn)>,
}

/// The timeline that replay was last seen on since the start, and the end of replay when it was asked, if known.
#[derive(Default)]
pub struct TimelineCache(Mutex<(Timeline, Option<Lsn>)>);

impl TimelineCache {
    pub fn seen(&self) -> Timeline {
        self.0.lock().0
    }

    /// The timeline, if replay has not moved since it was seen.
    pub fn seen_at(&self, replayed: Lsn) -> Option<Timeline> {
        let (timeline, at) = *self.0.lock();
        (at == Some(replayed)).then_some(timeline)
    }

    pub fn see(&self, timeline: Timeline, replayed: Option<Lsn>) {
        *self.0.lock() = (timeline, replayed);
    }

    pub fn clear(&self) {
        self.see(Timeline::default(), None);
    }
}

impl Instance {
    /// Usually costs one short query.
    pub async fn progress(&self) -> Result<InstanceProgress, InstanceError> {
        within("looking at the progress", QUICK, self.inner.progress()).await
    }

    pub async fn primary_figures(&self) -> Result<PrimaryFigures, InstanceError> {
        const ROW: &str = "SELECT (SELECT extract(epoch FROM min(flush_lag)) FROM pg_stat_replication \
                WHERE sync_state <> 'async'), \
            (SELECT max(age(datfrozenxid)) FROM pg_database WHERE datconnlimit <> -2)";
        let row = self.inner.sessions.repeated_row("reading the figures", ROW, QUICK).await?;
        Ok(PrimaryFigures { commit_wait_s: row.maybe(0)?, transaction_id_age: row.get(1)? })
    }

    /// As last measured.
    pub fn size_bytes(&self) -> u64 {
        self.inner.size.0.lock().bytes
    }

    /// Measures the size now. If that fails, the last figure stays.
    pub async fn refresh_size(&self) {
        self.inner.refresh_size().await;
    }

    /// The whole lines in the last bytes of PostgreSQL's log. Blocking.
    pub fn end_of_log(&self, bytes: u64) -> String {
        let log = super::process::end_of_log(&self.inner.paths.log, 0, bytes).unwrap_or_default();
        without_secrets(&without_statements(&log))
    }

    /// The standbys that stream from this instance.
    pub async fn replication(&self) -> Result<Vec<StandbyRow>, InstanceError> {
        const WHAT: &str = "looking at the replication";
        const ROWS: &str = "SELECT application_name, state, sync_state, flush_lsn, replay_lsn \
            FROM pg_stat_replication WHERE usename = current_user ORDER BY application_name";
        let text = |value: Option<&str>| value.unwrap_or_default().to_owned();
        let rows = self.inner.sessions.rows(WHAT, ROWS, QUICK).await?;
        rows.iter()
            .map(|row| {
                Ok(StandbyRow {
                    name: text(row.text(0)),
                    state: text(row.text(1)),
                    sync_state: text(row.text(2)),
                    flush_lsn: row.maybe(3)?,
                    replay_lsn: row.maybe(4)?,
                })
            })
            .collect()
    }

    /// The role and the age in seconds of the tenant's oldest transaction, if that is older than `limit`.
    pub async fn long_transaction(&self, limit: Duration) -> Result<Option<(String, u64)>, InstanceError> {
        let oldest = format!(
            "SELECT usename, extract(epoch FROM clock_timestamp() - xact_start)::int8 FROM pg_stat_activity \
             WHERE backend_type = 'client backend' AND datname <> current_database() \
                 AND (usename, application_name) <> (current_user, '{ANALYZER}') \
                 AND xact_start < clock_timestamp() - interval '{} ms' ORDER BY xact_start LIMIT 1",
            limit.as_millis()
        );
        let rows = self.inner.sessions.rows("looking for long transactions", &oldest, QUICK).await?;
        rows.first().map(|row| Ok((row.text(0).unwrap_or_default().to_owned(), row.get(1)?))).transpose()
    }

    pub async fn checkpoint(&self) -> Result<(), InstanceError> {
        const WHAT: &str = "the checkpoint";
        // On a standby it only shortens the next recovery.
        if self.inner.without_sql.is_active() {
            return Ok(());
        }
        let session = self.inner.sessions.fresh(SqlPurpose::Unbounded, QUICK).await?;
        within(WHAT, CHECKPOINT_DEADLINE, session.rows(WHAT, "CHECKPOINT")).await.map(|_| ())
    }
}

impl Inner {
    async fn progress(self: &Arc<Self>) -> Result<InstanceProgress, InstanceError> {
        const WHAT: &str = "looking at the progress";
        const ROW: &str = "SELECT data_loss, primary_epoch, config, \
                pg_is_in_recovery(), pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn(), \
                CASE WHEN pg_is_in_recovery() THEN NULL ELSE pg_current_wal_flush_lsn() END, \
                CASE WHEN pg_is_in_recovery() THEN NULL \
                     ELSE pg_walfile_name(pg_current_wal_flush_lsn()) END \
            FROM quorate.epoch";
        if self.without_sql.is_active() {
            let Position { epoch, lsn, timeline } = self.scan_log().await?.position;
            return Ok(InstanceProgress {
                in_recovery: true,
                receive_lsn: Some(lsn),
                replay_lsn: None,
                flush_lsn: lsn,
                has_backlog: false,
                timeline,
                epoch,
                size_bytes: self.size.0.lock().bytes,
            });
        }
        let row = self.sessions.repeated_row(WHAT, ROW, QUICK).await?;
        let in_recovery = row.is_true(3)?;
        let (receive_lsn, replay_lsn) = (row.maybe(4)?, row.maybe(5)?);
        let (flush_lsn, timeline) = if in_recovery {
            let farthest = self.backlog.at_least(receive_lsn.max(replay_lsn).unwrap_or_default());
            (farthest, self.cached_timeline(replay_lsn).await?)
        } else {
            (row.lsn(6)?, timeline_of(&row, 7)?)
        };
        let replayed = replay_lsn.filter(|_| in_recovery).unwrap_or(flush_lsn);
        let stands = std::mem::replace(&mut self.backlog.known.lock().sampled_replay, replayed) == replayed;
        let has_backlog = replayed < flush_lsn && !(stands && self.is_last(replayed, flush_lsn).await?);
        Ok(InstanceProgress {
            in_recovery,
            has_backlog,
            receive_lsn,
            replay_lsn,
            flush_lsn,
            timeline,
            epoch: epoch_of(&row, 0)?,
            size_bytes: self.size(flush_lsn),
        })
    }

    /// The size as last measured; measures it again in the background when that is long ago.
    fn size(self: &Arc<Self>, flushed: Lsn) -> u64 {
        let mut size = self.size.0.lock();
        let now = Instant::now();
        let fresh = size.asked.is_some_and(|(asked, at)| {
            let is_quiet = size.bytes > 0 && flushed.since(at) < QUIET_LOG_BYTES;
            let is_unchanged = is_quiet && flushed == at && self.idleness.is_idle();
            is_unchanged
                || now.duration_since(asked) < if is_quiet { QUIET_SIZE_MAX_AGE } else { SIZE_MAX_AGE }
        });
        if !fresh {
            size.asked = Some((now, flushed));
            let inner = self.clone();
            spawn_once("instance.measure_size", async move { inner.refresh_size().await });
        }
        size.bytes
    }

    async fn refresh_size(&self) {
        if let Ok(bytes) = self.measure_size().await {
            self.size.0.lock().bytes = bytes;
        }
    }

    async fn measure_size(&self) -> Result<u64, InstanceError> {
        const SIZE: &str = "SELECT coalesce(sum(pg_database_size(oid)), 0) FROM pg_database \
            WHERE datname NOT IN (current_database(), 'template0', 'template1')";
        self.sessions.row("measuring the size", SIZE, SIZE_MAX_AGE).await?.get(0)
    }
}

/// The file may have lines from release 0.9, which hid no secrets.
fn without_secrets(log: &str) -> String {
    let lines = Vec::from_iter(log.lines());
    let parts = lines.chunk_by(|_, next| next.starts_with('\t'));
    parts.map(|part| quorate_sql::secrets::hide_in_log(&part.join("\n")) + "\n").collect()
}

/// After a crash the postmaster logs the backend's statement, which may hold a password. Its further lines begin with a
/// tab, and the text may begin among them.
fn without_statements(log: &str) -> String {
    const RUNNING: &str = "DETAIL:  Failed process was running: ";
    let (mut kept, mut is_in_statement) = (String::new(), true);
    for line in log.lines() {
        if is_in_statement && line.starts_with('\t') {
            continue;
        }
        let before = line.split_once(RUNNING).map(|(before, _)| before);
        is_in_statement = before.is_some();
        kept += &before.map_or_else(|| format!("{line}\n"), |before| format!("{before}{RUNNING}…\n"));
    }
    kept
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_secret_in_an_old_log_stays_on_its_node() {
        let log = "1 LOG:  statement: LOAD 'a\n\tb'\n2 LOG:  ready\n";
        assert_eq!(super::without_secrets(log), "1 LOG:  statement: LOAD '…'\n2 LOG:  ready\n");
    }

    #[test]
    fn the_statement_of_a_crash_stays_on_its_node() {
        let log = "\tsecret\n1 DETAIL:  Failed process was running: ALTER\n\tsecret\n2 LOG:  a\n\tb\n";
        let expected = "1 DETAIL:  Failed process was running: …\n2 LOG:  a\n\tb\n";
        assert_eq!(super::without_statements(log), expected);
    }
}
