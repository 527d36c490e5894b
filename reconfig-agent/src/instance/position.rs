//! A replica's position: the highest epoch row in its WAL, and the end of its valid WAL
//! (safety:epoch-before-lsn).
//!
//! A standby's WAL ends after the last complete record, where a promotion would continue. The value is exact
//! once these conditions hold, awaited in order:
//!
//! 1. the walreceiver has flushed and exited;
//! 2. replay has reached the end of local WAL since the start (`pg_last_wal_receive_lsn()` is null until
//!    then);
//! 3. replay has passed every complete record. A stream may end inside a record, which its length reveals
//!    (see [`super::wal`]).
//!
//! If replay takes long, the files tell the same after the first condition ([`super::backlog`]).
//!
//! The caller must keep the tunnel cut, or the result is only a snapshot.

use super::error::InstanceError;
use super::files::blocking;
use super::polling::pause_poll;
use super::segment_size::segments;
use super::session::{SqlRow, SqlSession, within};
use super::wal::{self, Tail};
use super::wal_scan::LogEnd;
use super::{Inner, Instance, PostmasterState, identify};
use quorate_model::{Epoch, Lsn, Position, Timeline};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A fence waits for this answer; one that takes longer is asked for again.
pub const POSITION_DEADLINE: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(1);
/// Lagging replay may be sleeping for `wal_retrieve_retry_interval`. A reload after this many polls wakes it.
const WAKE_AFTER_POLLS: u32 = 8;
/// A standby that keeps up has replayed everything by then.
const SCAN_AFTER: Duration = Duration::from_millis(30);
const RECONNECT_PAUSE: Duration = Duration::from_millis(20);
const WHAT: &str = "finding the end of the log";

/// The receiver is checked before the LSNs, because it flushes before it exits. A `waiting` receiver has
/// flushed at the end of a timeline; a `connecting` one (PostgreSQL 19) has received nothing.
const STATUS_QUERY: &str = "SELECT pg_is_in_recovery(), \
     EXISTS (SELECT FROM pg_stat_wal_receiver WHERE status NOT IN ('waiting', 'stopped', 'connecting')), \
     pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()";

/// The name under which the epoch row is written; see [`super::commit`].
pub const EPOCH_WRITER: &str = "quorate_epoch";

pub const EPOCH_ROW: &str = "SELECT data_loss, primary_epoch, config FROM quorate.epoch";

impl Instance {
    /// The end of this replica's WAL. A standby's tunnel must be cut.
    pub async fn position(&self) -> Result<Position, InstanceError> {
        within(WHAT, POSITION_DEADLINE, self.inner.position()).await.map(|(position, _)| position)
    }
}

/// The result of one poll of a standby.
#[derive(Debug, PartialEq, Eq)]
enum ReplayStatus {
    /// It is attached, or has not read its own WAL to the end, or replay is behind.
    NotYet,
    /// Everything that was received is replayed.
    End(Lsn),
    /// Received bytes follow the last replayed record.
    More { replay: Lsn, receive: Lsn },
}

fn replay_status(detached: bool, receive: Option<Lsn>, replay: Option<Lsn>) -> ReplayStatus {
    match (detached, receive, replay) {
        (true, Some(receive), Some(replay)) if replay >= receive => ReplayStatus::End(replay),
        (true, Some(receive), Some(replay)) => ReplayStatus::More { replay, receive },
        _ => ReplayStatus::NotYet,
    }
}

impl Inner {
    /// With what the files hold, if it was found in them.
    pub(super) async fn position(self: &Arc<Self>) -> Result<(Position, Option<LogEnd>), InstanceError> {
        // Asking a starting server would only fill its log.
        let _ = self
            .process
            .subscribe()
            .wait_for(|state| !matches!(state, PostmasterState::Starting { .. }))
            .await;
        if let Some(end) = self.end_without_sql().await? {
            return Ok((end.position, Some(end)));
        }
        // The cut ends the daemon's own receiver.
        drop(self.backlog.receiving.lock().await);
        let session = self.answering().await?;
        let first = session.repeated_row(WHAT, STATUS_QUERY).await?;
        let position = if first.is_true(0)? {
            self.standby_position(&session, !first.is_true(1)?).await?
        } else {
            (self.primary_position(&session).await?, None)
        };
        self.sessions.keep(session);
        Ok(position)
    }

    /// A connection, as soon as the instance takes one.
    async fn answering(&self) -> Result<SqlSession, InstanceError> {
        loop {
            if !self.process.borrow().is_live() {
                return Err(InstanceError::NotRunning);
            }
            match self.sessions.quick(POSITION_DEADLINE).await {
                Err(e) if e.is_not_ready() || matches!(e, InstanceError::Lost { .. }) => {
                    tokio::time::sleep(RECONNECT_PAUSE).await;
                }
                other => return other,
            }
        }
    }

    /// Uses the LSNs of a poll after the one that found the receiver gone.
    async fn standby_position(
        self: &Arc<Self>,
        session: &SqlSession,
        mut detached: bool,
    ) -> Result<(Position, Option<LogEnd>), InstanceError> {
        let began = Instant::now();
        for look in 0u32.. {
            if look == WAKE_AFTER_POLLS {
                self.reload();
            }
            let row = session.repeated_row(WHAT, STATUS_QUERY).await?;
            let was_detached = detached;
            detached = !row.is_true(1)?;
            let receive = row.maybe(2)?.map(|receive| self.backlog.at_least(receive));
            let lsn = match replay_status(was_detached && detached, receive, row.maybe(3)?) {
                ReplayStatus::End(lsn) => lsn,
                ReplayStatus::More { replay, receive } if self.is_last(replay, receive).await? => replay,
                // The next poll is valid, so there is no need to sleep.
                ReplayStatus::NotYet if detached && !was_detached => continue,
                ReplayStatus::More { .. } | ReplayStatus::NotYet => {
                    if detached && began.elapsed() > SCAN_AFTER {
                        match self.end_of_backlog().await {
                            Ok(end) => return Ok((end.position, Some(end))),
                            Err(error) => {
                                tracing::debug!(replica = %self.replica, %error, "the backlog was not read")
                            }
                        }
                    }
                    pause_poll(POLL, began.elapsed()).await;
                    continue;
                }
            };
            let (epoch, timeline) = tokio::join!(session.row(WHAT, EPOCH_ROW), self.replayed_timeline());
            return Ok((Position { epoch: epoch_of(&epoch?, 0)?, lsn, timeline: timeline? }, None));
        }
        Err(InstanceError::Timeout { what: WHAT, after: POSITION_DEADLINE })
    }

    /// Whether replay cannot pass what follows the last replayed record.
    pub async fn is_last(&self, replay: Lsn, receive: Lsn) -> Result<bool, InstanceError> {
        let pg_wal = self.paths.wal();
        match blocking(WHAT, move || tail(&pg_wal, replay, receive)).await? {
            Tail::Whole { .. } => Ok(false),
            Tail::Partial => Ok(true),
            Tail::Invalid => {
                tracing::debug!(database = %self.database, replica = %self.replica, %replay, %receive, "no record follows the last replayed one");
                Ok(true)
            }
        }
    }

    /// The timeline of the last replayed record. It lies between the last one seen and the highest in
    /// `pg_wal`; the server is queried only if these differ.
    ///
    /// An unfinished promotion may have put its timeline into files but not into a record. The highest is
    /// returned then, so that the replica counts as divergent.
    pub async fn replayed_timeline(self: &Arc<Self>) -> Result<Timeline, InstanceError> {
        self.cached_timeline(None).await
    }

    /// Like [`Inner::replayed_timeline`], for a caller that has just read the end of replay. Each query starts a
    /// process, so it is not repeated while replay stands there.
    pub async fn cached_timeline(self: &Arc<Self>, replayed: Option<Lsn>) -> Result<Timeline, InstanceError> {
        let (highest, mid_promotion) = self.timeline_in_files().await?;
        if mid_promotion || self.timeline.seen() == highest {
            return Ok(highest);
        }
        if let Some(known) = replayed.and_then(|lsn| self.timeline.seen_at(lsn)) {
            return Ok(known);
        }
        let exact = identify::timeline(&self.paths.sockets).await?;
        self.timeline.see(exact, replayed);
        Ok(exact)
    }

    /// The highest timeline in `pg_wal`, and whether a promotion was begun and not finished.
    pub async fn timeline_in_files(&self) -> Result<(Timeline, bool), InstanceError> {
        let pg_wal = self.paths.wal();
        let promoting = self.paths.promoting.clone();
        blocking(WHAT, move || Ok((highest_timeline(&pg_wal)?, promoting.exists()))).await
    }

    /// Reads the end of WAL before the epoch, so that every row up to that end is seen. A row can be in the
    /// WAL but invisible only while its writer runs, so this waits for writers, including abandoned ones.
    async fn primary_position(&self, session: &SqlSession) -> Result<Position, InstanceError> {
        const END: &str = "SELECT pg_current_wal_flush_lsn(), pg_walfile_name(pg_current_wal_flush_lsn())";
        // Any client can take the name, but not the daemon's role.
        let writing = format!(
            "SELECT EXISTS (SELECT FROM pg_stat_activity \
                 WHERE application_name = '{EPOCH_WRITER}' AND usename = current_user AND state = 'active')"
        );
        let _no_writer = self.epoch_writer.lock().await;
        let end = session.row(WHAT, END).await?;
        let began = Instant::now();
        while session.row(WHAT, &writing).await?.is_true(0)? {
            pause_poll(POLL, began.elapsed()).await;
        }
        let epoch = epoch_of(&session.row(WHAT, EPOCH_ROW).await?, 0)?;
        Ok(Position { epoch, lsn: end.lsn(0)?, timeline: timeline_of(&end, 1)? })
    }
}

/// The epoch in three columns.
pub fn epoch_of(row: &SqlRow, first: usize) -> Result<Epoch, InstanceError> {
    Ok(Epoch::new(row.get(first)?, row.get(first + 1)?, row.get(first + 2)?))
}

/// The timeline in the name of a segment file.
pub fn timeline_of(row: &SqlRow, column: usize) -> Result<Timeline, InstanceError> {
    row.text(column).and_then(wal::timeline_of_file).ok_or_else(|| InstanceError::Protocol {
        what: WHAT,
        detail: format!("{:?} is no segment file", row.text(column)),
    })
}

/// Classifies the bytes after the last replayed record. Blocking.
fn tail(pg_wal: &Path, replay: Lsn, receive: Lsn) -> Result<Tail, InstanceError> {
    let segments = segments(pg_wal)?;
    // Received bytes are in the file of the newest timeline that has this segment.
    let start = segments.skip_header(replay);
    let segment = segments.name(Timeline(0), start).split_off(8);
    let newest = newest(pg_wal, |name| wal::is_segment_name(name) && name.ends_with(&segment))?;
    Ok(segments.tail(replay, receive, |at| {
        let name = segments.name(newest?, at);
        let file = super::no_links::open(&pg_wal.join(name)).ok()?;
        let mut bytes = [0; 4];
        file.read_exact_at(&mut bytes, segments.offset(at)).ok()?;
        Some(u32::from_le_bytes(bytes))
    }))
}

/// The highest timeline that a segment or a history file bears. Blocking.
fn highest_timeline(pg_wal: &Path) -> Result<Timeline, InstanceError> {
    newest(pg_wal, |_| true)?
        .ok_or_else(|| InstanceError::Protocol { what: WHAT, detail: "pg_wal holds no segment".to_owned() })
}

pub(super) fn newest(
    pg_wal: &Path,
    counts: impl Fn(&str) -> bool,
) -> Result<Option<Timeline>, InstanceError> {
    let entries = super::no_links::read_dir(pg_wal).map_err(InstanceError::file("listing", pg_wal))?;
    let timeline = |name: &str| wal::timeline_of_file(name).filter(|_| counts(name));
    Ok(entries.flatten().filter_map(|entry| entry.file_name().to_str().and_then(timeline)).max())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_known_before_the_log_was_read_to_its_end() {
        assert_eq!(replay_status(true, None, Some(Lsn(100))), ReplayStatus::NotYet);
        assert_eq!(replay_status(false, Some(Lsn(90)), Some(Lsn(100))), ReplayStatus::NotYet);
        assert_eq!(replay_status(true, Some(Lsn(90)), Some(Lsn(100))), ReplayStatus::End(Lsn(100)));
        assert_eq!(
            replay_status(true, Some(Lsn(110)), Some(Lsn(100))),
            ReplayStatus::More { replay: Lsn(100), receive: Lsn(110) }
        );
    }
}
