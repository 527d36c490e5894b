//! Keeps the file from which `pg_cancel_backend` learns the present pid of a session that has moved.

use super::Gate;
use crate::pipe::simulated::{instances, run_blocking};
use quorate_model::tenants::MOVED_PIDS_FILE;
use quorate_tasks::spawn_once_on;
use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

#[derive(Debug, Default)]
pub(super) struct MovedPids {
    /// By the pid of the login.
    pids: BTreeMap<i32, i32>,
    is_changed: bool,
    is_writing: bool,
}

impl Gate {
    /// `None`: the session has left.
    pub(super) fn note_moved_pid(self: &Arc<Self>, at_login: i32, now: Option<i32>) {
        let (None, Ok(runtime)) = (instances(), tokio::runtime::Handle::try_current()) else { return };
        let mut moved = self.moved_pids.lock();
        match now {
            Some(pid) => moved.pids.insert(at_login, pid),
            None => moved.pids.remove(&at_login),
        };
        moved.is_changed = true;
        if !std::mem::replace(&mut moved.is_writing, true) {
            spawn_once_on("proxy.write_moved_pids", &runtime, Arc::clone(self).write_moved_pids());
        }
    }

    async fn write_moved_pids(self: Arc<Self>) {
        loop {
            let text = {
                let mut moved = self.moved_pids.lock();
                moved.is_writing = std::mem::take(&mut moved.is_changed);
                if !moved.is_writing {
                    return;
                }
                Vec::from_iter(moved.pids.iter().map(|(at_login, now)| format!("\"{at_login}\":{now}")))
                    .join(",")
            };
            let directory = self.inner.lock().socket.clone();
            if let Some(Err(error)) = run_blocking(move || replace(&directory, &format!("{{{text}}}"))).await
            {
                tracing::debug!(database = %self.database(), %error, "the pids of moved sessions were not written");
            }
        }
    }
}

/// The directory is the instance's, so no link in it is followed.
fn replace(directory: &Path, text: &str) -> std::io::Result<()> {
    let draft = directory.join(format!("{MOVED_PIDS_FILE}.new"));
    let _ = fs::remove_file(&draft);
    let mut file = File::create_new(&draft)?;
    file.set_permissions(Permissions::from_mode(0o644))?;
    file.write_all(text.as_bytes())?;
    fs::rename(draft, directory.join(MOVED_PIDS_FILE))
}
