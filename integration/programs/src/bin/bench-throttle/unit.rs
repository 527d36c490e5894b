//! Starts servers in one CPU group, as a service manager does. Started from a shell, each backend would get a share of
//! its own from the kernel's autogroup, which no real installation has.

use std::path::{Path, PathBuf};

const ROOT: &str = "/sys/fs/cgroup/cpu";

/// Does nothing unless this is the root group of a writable cgroup v1.
pub struct ServiceGroup(Option<PathBuf>);

impl ServiceGroup {
    /// Programs that are started before [`ServiceGroup::leave`] stay in it.
    pub fn enter() -> ServiceGroup {
        let own = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let is_at_root =
            own.lines().any(|line| line.ends_with(":/") && line.split([':', ',']).any(|name| name == "cpu"));
        let group = Path::new(ROOT).join(format!("bench-throttle-{}", std::process::id()));
        ServiceGroup(
            (is_at_root && std::fs::create_dir(&group).and_then(|()| join(&group)).is_ok()).then_some(group),
        )
    }

    pub fn leave(&self) -> std::io::Result<()> {
        self.0.as_ref().map_or(Ok(()), |_| join(Path::new(ROOT)))
    }
}

fn join(group: &Path) -> std::io::Result<()> {
    std::fs::write(group.join("cgroup.procs"), std::process::id().to_string())
}

fn remove(group: &Path) {
    std::fs::read_dir(group)
        .into_iter()
        .flatten()
        .flatten()
        .filter(|entry| entry.path().is_dir())
        .for_each(|entry| remove(&entry.path()));
    // A process that is still ending keeps it.
    let _ = std::fs::remove_dir(group);
}

impl Drop for ServiceGroup {
    fn drop(&mut self) {
        if self.leave().is_ok() {
            self.0.iter().for_each(|group| remove(group));
        }
    }
}
