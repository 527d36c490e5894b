//! A base backup of this standby.

use super::{JobRun, SurveyReason};
use crate::context::StoreLane;
use crate::schedule::is_base_damaged;
use quorate_archive::base::{self, BaseProgress, BaseSource};
use quorate_archive::error::ArchiveError;
use quorate_model::disk::Size;
use tokio::sync::watch;

/// A backup of hours must not begin again for a moment's trouble of the store.
const PATIENCE: std::time::Duration = std::time::Duration::from_secs(300);

impl JobRun {
    /// `None` if the standby was stopped or promoted meanwhile, which is no fault of the backup.
    pub(super) async fn take_base(&self) -> Option<Result<bool, String>> {
        let instance = &self.kept.instance;
        let (pid, progress) = (instance.process().borrow().pid(), watch::Sender::<BaseProgress>::default());
        let take = async {
            let open = self
                .node
                .open_for_writing(&self.record, self.data_loss, instance, StoreLane::Patient)
                .await?;
            let session =
                instance.backup_session().await.map_err(|error| ArchiveError::Source(error.to_string()))?;
            let (data, shares_blocks) = (instance.paths().data.clone(), !is_base_damaged(&self.record));
            base::take(
                &open.branch,
                BaseSource {
                    session,
                    data,
                    shares_blocks,
                    settled: self.settled.clone(),
                    patience: PATIENCE,
                    leftovers: self.kept.leftovers.clone(),
                },
                &progress,
            )
            .await
        };
        let mut seen = progress.subscribe();
        let tell = async {
            while seen.changed().await.is_ok() {
                let BaseProgress { total_bytes, read_bytes, stored_bytes } = *seen.borrow_and_update();
                let [total, read, stored] = [total_bytes, read_bytes, stored_bytes].map(Size);
                *self.progress.lock() = format!("base backup: {read} of {total} read, {stored} stored");
                tokio::time::sleep(std::time::Duration::from_millis(200)).await;
            }
            std::future::pending().await
        };
        let taken = match tokio::select! { taken = take => taken, never = tell => never } {
            Ok(taken) => taken,
            Err(error) => {
                let map = self.node.map();
                let is_primary =
                    map.databases.get(&instance.database())?.current.primary == instance.replica();
                let is_same = pid.is_some() && instance.process().borrow().pid() == pid;
                return (is_same && !is_primary).then(|| Err(error.to_string()));
            }
        };
        let BaseProgress { total_bytes, stored_bytes, .. } = *progress.borrow();
        let (database, end, left_out) = (instance.database(), taken.id.end, taken.left_out);
        tracing::info!(%database, %end, total_bytes, stored_bytes, ?left_out, "a base backup is stored");
        // It can be restored once its log is there too, which otherwise happens within the policy's interval.
        let _ = self.node.flush(database).await;
        Some(self.survey(SurveyReason::Doubt, false).await)
    }
}
