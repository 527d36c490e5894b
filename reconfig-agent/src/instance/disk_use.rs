//! Changes how an instance may use its disk, while it runs.

use super::error::InstanceError;
use super::files::blocking;
use super::settings::DiskUse;
use super::{Instance, PostmasterState};

impl Instance {
    /// Does nothing unless the instance runs and is not being reconfigured, so the caller repeats it.
    pub async fn limit_disk_use(&self, limits: DiskUse) -> Result<(), InstanceError> {
        let inner = &self.inner;
        let before = *inner.disk_use.lock();
        if before == limits {
            return Ok(());
        }
        // The same file holds the sync names, which must not be overwritten with older ones.
        let (Ok(_lifecycle), Ok(_in_order)) = (inner.lifecycle.try_lock(), inner.reconfiguring.try_lock())
        else {
            return Ok(());
        };
        if !matches!(*inner.process.borrow(), PostmasterState::Running { .. }) {
            return Ok(());
        }
        *inner.disk_use.lock() = limits;
        let (writer, names) = (inner.clone(), inner.sync_names.lock().clone());
        let written = blocking("limiting the use of the disk", move || {
            writer.settings(&names).write_daemon_file(&writer.user)
        });
        written.await.inspect_err(|_| *inner.disk_use.lock() = before)?;
        inner.reload();
        Ok(())
    }
}
