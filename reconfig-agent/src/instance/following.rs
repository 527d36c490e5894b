//! A standby whose primary is in another region: its first data, and how recent its data is.

use super::files::blocking;
use super::lifecycle::StartRole;
use super::{Instance, InstanceError, StopMode, files, process};
use quorate_model::CopyProgress;
use quorate_model::configuration::SENTINEL_SYNC_NAMES;
use std::path::Path;
use std::time::Duration;
use tokio::sync::watch;

const WHAT: &str = "seeding from the other region";
const QUICK: Duration = Duration::from_millis(500);

/// Gets base backups from other regions.
#[async_trait::async_trait]
pub trait RegionSeeder: Send + Sync + 'static {
    /// Fills an empty directory. It waits for the other region, and fails only if this node cannot take the data.
    async fn lay_out(
        &self,
        instance: &Instance,
        data: &Path,
        progress: &watch::Sender<CopyProgress>,
    ) -> Result<(), String>;
}

impl Instance {
    /// Like [`Instance::seed`], but the base backup comes without WAL.
    pub async fn seed_by(&self, seeder: &dyn RegionSeeder) -> Result<(), InstanceError> {
        let _only_one = self.inner.lifecycle.lock().await;
        if self.inner.process.borrow().is_live() {
            return Err(InstanceError::AlreadyRunning);
        }
        process::stop(&self.inner, StopMode::Immediate, Duration::ZERO).await?;
        let (disk, data) = (self.inner.wipe().await?, self.inner.paths.data.clone());
        // It stays the daemon's until it is filled, because the instance's user could plant links.
        blocking(WHAT, move || files::remove_tree(&data).and_then(|()| files::make_directory(&data, 0o700)))
            .await?;
        self.inner.seed.send_replace(CopyProgress::default());
        let laid_out = seeder.lay_out(self, &self.inner.paths.data, &self.inner.seed).await;
        laid_out.map_err(|message| InstanceError::Tool {
            program: WHAT,
            status: "stopped".to_owned(),
            message,
        })?;
        let inner = self.inner.clone();
        blocking(WHAT, move || inner.paths.take_over(&inner.user)).await?;
        *self.inner.sync_names.lock() = SENTINEL_SYNC_NAMES.to_owned();
        self.inner.prepare(StartRole::Standby).await?;
        self.inner.mark_complete("base backup", Some(disk)).await
    }

    /// It has every commit that was acknowledged by this time of its primary's clock: those are in the WAL before any
    /// record that was begun later.
    pub async fn replayed_until_ms(&self) -> Result<u64, InstanceError> {
        const LATEST: &str = "SELECT floor(extract(epoch FROM greatest(pg_last_xact_replay_timestamp(), checkpoint_time)) \
                              * 1000)::int8 FROM pg_control_checkpoint()";
        if self.inner.without_sql.is_active() {
            return Err(InstanceError::NotRunning);
        }
        self.inner.sessions.row("reading the time of the last commit", LATEST, QUICK).await?.get(0)
    }

    /// The highest timeline that its files know.
    pub async fn newest_timeline(&self) -> Result<quorate_model::Timeline, InstanceError> {
        let wal = self.inner.paths.wal();
        let newest = blocking(WHAT, move || super::position::newest(&wal, |_| true)).await?;
        Ok(newest.unwrap_or(quorate_model::Timeline(1)))
    }
}
