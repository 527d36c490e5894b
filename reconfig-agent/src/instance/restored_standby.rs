//! Builds a secondary of a restored database from the archive, while the primary's node does the same.
//!
//! Its standby replays to the record at which the primary is promoted, and then follows that primary. Until it has
//! replayed the primary's new epoch rows, it has those of the source, which would outrank them in an election. So the
//! directory is complete, and the instance is started, only after that.

use super::error::InstanceError;
use super::files::{FileSystem, blocking};
use super::lifecycle::StartRole;
use super::polling::pause_poll;
use super::restore::{ArchivedCopy, IDLE_LIMIT, ReplayingServer};
use super::session::within;
use super::{Inner, Instance, identify};
use quorate_model::{CopyProgress, Lsn};
use rustix::process::Signal;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::OwnedMutexGuard;

const WHAT: &str = "catching up with the restored primary";
/// How long the primary may give no answer, or replay may stand still.
const STALL_LIMIT: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const POLL: Duration = Duration::from_millis(5);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// A standby that has replayed the archive, and waits at the tunnel. Dropping it stops PostgreSQL.
pub(crate) struct RestoredStandby {
    inner: Arc<Inner>,
    server: ReplayingServer,
    disk: FileSystem,
    _lifecycle: OwnedMutexGuard<()>,
}

impl Instance {
    /// Replaces the data with a point of an archive. The tunnel must be cut. Safe to cancel and retry.
    pub(crate) async fn restore_as_standby(
        &self,
        copy: &dyn ArchivedCopy,
    ) -> Result<RestoredStandby, InstanceError> {
        let lifecycle = self.inner.lifecycle.clone().lock_owned().await;
        let disk = self.wipe_for_seed().await?;
        let server = tokio::select! {
            replayed = self.inner.replay_to_end(copy, None) => replayed?,
            never = self.inner.publish_progress(copy) => never,
        };
        // This drops the replay's overrides: fsync is on again, and the upstream is the tunnel.
        let inner = self.inner.clone();
        blocking(WHAT, move || inner.write_settings()).await?;
        server.signal(Signal::HUP);
        let disk = blocking(WHAT, move || disk.sync().map(|()| disk)).await?;
        Ok(RestoredStandby { inner: self.inner.clone(), server, disk, _lifecycle: lifecycle })
    }
}

impl RestoredStandby {
    /// Leaves a complete, stopped standby. The tunnel must be attached to the finished primary.
    pub(crate) async fn catch_up(mut self) -> Result<(), InstanceError> {
        let inner = &self.inner;
        tokio::select! {
            followed = inner.follow_restored_primary() => followed?,
            error = inner.until_replay_fails(&mut self.server) => return Err(error),
        }
        // The shutdown makes a restartpoint at the primary's checkpoint, so no later scan finds the source's epoch.
        inner.while_working(WHAT, IDLE_LIMIT, inner.stop_replay(&mut self.server)).await?;
        inner.prepare(StartRole::Standby).await?;
        inner.mark_complete("restore", Some(self.disk)).await
    }
}

impl Inner {
    async fn publish_progress(&self, copy: &dyn ArchivedCopy) -> ! {
        let began = Instant::now();
        self.seed.send_replace(CopyProgress::default());
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            let now = copy.progress();
            // Every update counts as progress for the operation's time limit.
            if now.done_bytes != self.seed.borrow().done_bytes {
                self.seed
                    .send_replace(CopyProgress { elapsed_ms: began.elapsed().as_millis() as u64, ..now });
            }
        }
    }

    /// Returns when the standby has replayed all that the primary has now.
    async fn follow_restored_primary(&self) -> Result<(), InstanceError> {
        let goal = within(WHAT, STALL_LIMIT, self.end_of_primary()).await?;
        let mut replayed = Lsn(0);
        while replayed < goal {
            replayed = within(WHAT, STALL_LIMIT, self.replay_beyond(replayed)).await?;
            self.note_progress();
        }
        Ok(())
    }

    /// A broken connection is retried, because a failure would discard the whole copy.
    async fn end_of_primary(&self) -> Result<Lsn, InstanceError> {
        loop {
            match identify::flushed_lsn(&self.paths.tunnel).await {
                Ok(end) => return Ok(end),
                Err(error) => tracing::debug!(replica = %self.replica, %error, "the primary did not answer"),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn replay_beyond(&self, known: Lsn) -> Result<Lsn, InstanceError> {
        let tunnel = self.tunnel.get().ok_or(InstanceError::Lost { what: WHAT })?;
        let began = Instant::now();
        loop {
            if let Some(replayed) = tunnel.replayed().filter(|replayed| *replayed > known) {
                return Ok(replayed);
            }
            if tunnel.is_wal_gone() {
                let why = "the primary no longer has the WAL of its promotion";
                return Err(InstanceError::NotRestored(why.to_owned()));
            }
            pause_poll(POLL, began.elapsed()).await;
        }
    }
}
