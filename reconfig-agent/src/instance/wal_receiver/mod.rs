//! Receives WAL for a standby whose own walreceiver does not run.
//!
//! PostgreSQL starts a walreceiver only when it has replayed all the WAL that it has. After a base backup, a restart or
//! an election that can take minutes, in which the primary would keep all new WAL and no commit could count on this
//! standby. Meanwhile the daemon streams into `pg_wal` and acknowledges what it has flushed. Replay finds the files
//! there, and the daemon leaves as soon as the walreceiver connects.

mod segment_writer;
mod stream;

use super::error::InstanceError;
use super::files::blocking;
use super::segment_size::segments;
use super::{Inner, PostmasterState, no_links, wal};
use crate::tunnel::WalSource;
use quorate_model::{Lsn, Timeline};
use quorate_tasks::{Task, report_failure, report_success, waiting};
use rustix::process::Signal;
use segment_writer::SegmentWriter;
use std::io;
use std::net::Shutdown;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use stream::NeedsRestart;
use tokio::time::{sleep, timeout};

const WHAT: &str = "receiving WAL";
/// A standby without a backlog connects sooner.
const GRACE: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// A stream may last for hours. After this time it counts as a success.
const ESTABLISHED_AFTER: Duration = Duration::from_secs(5);
const LOCK_DEADLINE: Duration = Duration::from_secs(30);

/// Ends the blocking stream when its future is dropped.
struct ShutdownOnDrop(UnixStream);

impl Drop for ShutdownOnDrop {
    fn drop(&mut self) {
        let _ = self.0.shutdown(Shutdown::Both);
    }
}

impl Inner {
    /// Runs for as long as the postmaster does.
    pub async fn receive_during_replay(self: &Arc<Self>) -> ! {
        let task = Task::new("instance.receive_wal").subject(self.replica).woken_by("tunnel");
        task.critical_until_done(self.clone().replace_walreceiver()).await;
        std::future::pending().await
    }

    async fn replace_walreceiver(self: Arc<Self>) {
        let Some(source) = self.wal_source.get().filter(|_| self.pg.version().locks_control_file()) else {
            return;
        };
        loop {
            if timeout(ESTABLISHED_AFTER, source.until_unused()).await.is_err() {
                // The task is not needed now, so its last failure must not stay on show.
                report_success();
                source.until_unused().await;
            }
            if timeout(GRACE, source.until_taken()).await.is_ok() {
                report_success();
                continue;
            }
            tokio::select! {
                biased;
                () = source.until_taken() => report_success(),
                () = self.receive_or_pause(source) => {}
            }
        }
    }

    async fn receive_or_pause(self: &Arc<Self>, source: &WalSource) {
        let mut receiving = Box::pin(self.receive(source));
        let outcome = match timeout(ESTABLISHED_AFTER, &mut receiving).await {
            Ok(outcome) => outcome,
            Err(_) => {
                report_success();
                waiting("the end of replay", receiving).await
            }
        };
        let Err(error) = outcome else { return report_success() };
        tracing::debug!(database = %self.database, replica = %self.replica, %error, "no WAL is received during replay");
        match error {
            // The standby is not ready for WAL, or its tunnel was cut.
            InstanceError::Inconsistent | InstanceError::NotRunning | InstanceError::Lost { .. } => {
                report_success()
            }
            error => report_failure(error),
        }
        sleep(RETRY_PAUSE).await;
    }

    async fn receive(self: &Arc<Self>, source: &WalSource) -> Result<(), InstanceError> {
        let receiving = self.backlog.receiving.clone().lock_owned().await;
        let (paths, is_starting) = (self.paths.clone(), self.is_starting());
        let (timeline, end) = match is_starting {
            // The WAL of a rewound replica may have gaps, which only the walreceiver finds.
            true if paths.rewinding.exists() => return Err(InstanceError::Inconsistent),
            true => blocking(WHAT, move || last_segment(&paths.wal())).await?,
            false if self.without_sql.is_active() => return Err(InstanceError::NotRunning),
            false => {
                self.scan_from_replay().await.map(|(end, _)| (end.position.timeline, end.position.lsn))?
            }
        };
        let connection = source.connect().map_err(|_| InstanceError::Lost { what: WHAT })?;
        let _shutdown =
            ShutdownOnDrop(connection.try_clone().map_err(|_| InstanceError::Lost { what: WHAT })?);
        tracing::info!(database = %self.database, replica = %self.replica, %end, "receiving WAL while the standby replays");
        let (inner, runtime) = (self.clone(), tokio::runtime::Handle::current());
        // A position is taken only after this has ended.
        blocking(WHAT, move || {
            let (_receiving, directory) = (receiving, inner.paths.wal());
            let mut wait_for_renames =
                || runtime.block_on(inner.wait_for_renames()).map_err(io::Error::other);
            let mut writer = SegmentWriter::new(
                &directory,
                segments(&directory)?,
                &inner.user,
                &inner.backlog.known,
                &mut wait_for_renames,
            );
            let (slot, restarted_for) = (inner.replica.standby_name(), *inner.backlog.restarted_for.lock());
            let streamed = stream::run(connection, &slot, (timeline, end), restarted_for, &mut writer);
            let NeedsRestart(timeline) = writer.flush().and(streamed).map_err(InstanceError::file("receiving WAL into", &directory))?;
            tracing::warn!(replica = %inner.replica, %timeline, "restarting a standby that may follow an abandoned timeline");
            *inner.backlog.restarted_for.lock() = timeline;
            inner.postmaster.lock().iter().for_each(|postmaster| { postmaster.signal(Signal::QUIT); });
            Ok(())
        })
        .await
    }

    fn is_starting(&self) -> bool {
        matches!(*self.process.borrow(), PostmasterState::Starting { .. })
    }

    /// A checkpoint gives a recycled segment a name that it has just found unused, and so could replace a new file. It
    /// holds `ControlFileLock` meanwhile (`InstallXLogFileSegment`), and does none of this before the first walreceiver.
    async fn wait_for_renames(&self) -> Result<(), InstanceError> {
        if self.is_starting() {
            return Ok(());
        }
        self.sessions.rows(WHAT, "SELECT FROM pg_control_system()", LOCK_DEADLINE).await.map(drop)
    }
}

/// The start of the last segment of a base backup, whose WAL has no gaps. Blocking.
fn last_segment(pg_wal: &Path) -> Result<(Timeline, Lsn), InstanceError> {
    const PAGE_ADDRESS_AT: u64 = 8;
    let log = segments(pg_wal)?;
    let entries = no_links::read_dir(pg_wal).map_err(InstanceError::file("listing", pg_wal))?;
    let mut names =
        Vec::from_iter(entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()));
    names.sort_unstable();
    // A recycled or a preallocated file has another address.
    let start = |name: &String| {
        let (number, mut address) = (log.number_of_file(name)?, [0; 8]);
        no_links::open(&pg_wal.join(name)).ok()?.read_exact_at(&mut address, PAGE_ADDRESS_AT).ok()?;
        let start = Some(Lsn(u64::from_ne_bytes(address))).filter(|start| log.number(*start) == number)?;
        Some((wal::timeline_of_file(name)?, start))
    };
    names.iter().rev().find_map(start).ok_or(InstanceError::Inconsistent)
}
