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
use quorate_model::CopyProgress;
use rustix::process::Signal;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::OwnedMutexGuard;

const WHAT: &str = "catching up with the restored primary";
/// The primary has written only a few records since its promotion.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(120);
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
        // From here on it flushes the WAL that it acknowledges, like any standby.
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
            followed = within(WHAT, CATCH_UP_LIMIT, inner.follow_restored_primary()) => followed?,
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
        let tunnel = self.tunnel.get().ok_or(InstanceError::Lost { what: WHAT })?;
        let goal = identify::flushed_lsn(&self.paths.tunnel).await?;
        let began = Instant::now();
        while tunnel.replayed() < Some(goal) {
            if tunnel.is_wal_gone() {
                let why = "the primary no longer has the WAL of its promotion";
                return Err(InstanceError::NotRestored(why.to_owned()));
            }
            pause_poll(POLL, began.elapsed()).await;
        }
        Ok(())
    }
}
