//! Keeps the node's keys from other users of the machine.

use crate::config::Config;
use quorate_transport::KEY_FILE;
use quorate_transport::authority::CA_KEY_FILE;
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};

/// Earlier releases took keys of any mode, so they are closed rather than refused.
pub(super) fn close(config: &Config) {
    let daemon = rustix::process::geteuid().as_raw();
    for path in
        [config.tls_dir.join(KEY_FILE), config.tls_dir.join(CA_KEY_FILE), config.cluster_key_file.clone()]
    {
        let Ok(found) = path.metadata() else { continue };
        let (shown, is_open) = (path.display(), found.mode() & 0o077 != 0);
        if is_open && fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).is_ok() {
            tracing::warn!("{shown} could be read by other users, and has the mode 600 now");
        } else if is_open {
            tracing::warn!("{shown} can be read by other users; hint: chmod 600 {shown}");
        }
        if ![0, daemon].contains(&found.uid()) {
            tracing::warn!("{shown} belongs to another user than the daemon's; hint: chown {daemon} {shown}");
        }
    }
    // It is somebody else's to manage, often with a group.
    if let Some(key) =
        config.tls.key.as_ref().filter(|key| key.metadata().is_ok_and(|found| found.mode() & 0o004 != 0))
    {
        tracing::warn!("{0} can be read by every user; hint: chmod o-r {0}", key.display());
    }
}
