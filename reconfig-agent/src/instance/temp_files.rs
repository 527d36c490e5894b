//! Changes `temp_file_limit` while the instance runs. Tenants cannot raise it, because that takes a superuser.

use super::error::InstanceError;
use super::files::blocking;
use super::{Instance, PostmasterState};

impl Instance {
    /// Does nothing unless the instance runs and is not being reconfigured, so the caller repeats it.
    pub async fn limit_temp_files(&self, bytes: Option<u64>) -> Result<(), InstanceError> {
        let inner = &self.inner;
        let before = *inner.temp_file_bytes.lock();
        if before == bytes {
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
        *inner.temp_file_bytes.lock() = bytes;
        let (writer, names) = (inner.clone(), inner.sync_names.lock().clone());
        let written = blocking("limiting temporary files", move || {
            writer.settings(&names).write_daemon_file(&writer.user)
        });
        written.await.inspect_err(|_| *inner.temp_file_bytes.lock() = before)?;
        inner.reload();
        Ok(())
    }
}
