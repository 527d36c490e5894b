//! CPU groups for each instance.
//!
//! ```text
//! top ─┬─ daemon
//!      ├─ r91-sessions   the tenant's backends: weighted by its promise, and the only group with a quota
//!      └─ r91-system     postmaster, replication and the daemon's sessions: at least the weight of a processor
//! ```
//! A quota on a whole instance starves its postmaster and causes a failover, and so does a small weight that it shares
//! with busy backends. Under version 2, `top` is the group that the daemon was started in, and nothing above it is
//! touched. Under version 1 it is a new group below that.

mod locate;
pub mod weights;

pub use locate::CgroupVersion;

use crate::process;
use quorate_model::ReplicaId;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// Begins the name of a daemon's `top` under version 1. Its pid follows.
const TOP_PREFIX: &str = "quorate-";
const DAEMON: &str = "daemon";
const LEAST_SYSTEM_WEIGHT: u64 = 100;
/// Short, because a backend that has used up its quota waits for the next period with all its locks.
const PERIOD_US: u64 = 20_000;
/// Ancestors that are searched for the daemon.
const MAX_GENERATIONS: usize = 8;

/// What one instance gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CpuShare {
    pub weight: u64,
    pub max_millicores: Option<u64>,
}

#[derive(Debug)]
pub struct CpuGroups {
    version: CgroupVersion,
    /// Where the daemon was started.
    home: PathBuf,
    top: PathBuf,
    is_built: bool,
    instances: BTreeMap<ReplicaId, Placed>,
}

#[derive(Debug, Default)]
struct Placed {
    share: Option<CpuShare>,
    postmaster: Option<u32>,
    sessions: BTreeSet<u32>,
}

impl CpuGroups {
    /// Checks that groups can be made, and moves nothing yet. The error says why not.
    pub fn open() -> Result<CpuGroups, String> {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        let found = locate::own_group(&read("/proc/self/mountinfo"), &read("/proc/self/cgroup"));
        let (version, mut home) = found.ok_or("no cgroup file system is mounted")?;
        // A supervisor stays in the group that an earlier daemon has built, and starts the next one there.
        if version == CgroupVersion::V2 && home.ends_with(DAEMON) && supervisor().is_some() {
            home.pop();
        }
        CpuGroups::at(version, home)
    }

    fn at(version: CgroupVersion, home: PathBuf) -> Result<CpuGroups, String> {
        let own = home.join(format!("{TOP_PREFIX}{}", std::process::id()));
        remove_abandoned(&home);
        let tried = fs::create_dir_all(&own).and_then(|()| fs::remove_dir(&own));
        tried.map_err(|error| format!("the daemon's cgroup cannot be written: {error}"))?;
        if version == CgroupVersion::V2 {
            let controllers = fs::read_to_string(home.join("cgroup.controllers")).unwrap_or_default();
            if !controllers.split_whitespace().any(|name| name == "cpu") {
                return Err("the cpu controller is not delegated to the daemon's cgroup".to_owned());
            }
            let is_gone = |pid| pid > 0 && process::times(pid).is_none();
            if !members(&home)
                .into_iter()
                .all(|pid| is_ours(pid) || Some(pid) == supervisor() || is_gone(pid))
            {
                return Err("the daemon shares its cgroup with other programs".to_owned());
            }
        }
        let top = if version == CgroupVersion::V1 { own } else { home.clone() };
        Ok(CpuGroups { version, home, top, is_built: false, instances: BTreeMap::new() })
    }

    pub fn version(&self) -> CgroupVersion {
        self.version
    }

    /// Moves the daemon into a group of its own, once. Programs that it starts afterwards begin there.
    pub fn build(&mut self, daemon_weight: u64) -> io::Result<()> {
        if self.is_built {
            return Ok(());
        }
        let daemon = self.top.join(DAEMON);
        fs::create_dir_all(&daemon)?;
        join(&daemon, std::process::id())?;
        // Under version 2 a group with controllers for its children holds no process.
        for pid in members(&self.home).into_iter().filter(|pid| is_ours(*pid)) {
            join(&daemon, pid)?;
        }
        if self.version == CgroupVersion::V2 {
            supervisor().into_iter().try_for_each(|pid| join(&daemon, pid))?;
            put(&self.top, "cgroup.subtree_control", "+cpu")?;
        }
        self.set_weight(&daemon, daemon_weight)?;
        self.is_built = true;
        Ok(())
    }

    /// Gives an instance its share, and moves it if its postmaster is new.
    pub fn place(&mut self, replica: ReplicaId, postmaster: u32, share: CpuShare) -> io::Result<()> {
        let [system, sessions] = groups(&self.top, replica);
        if self.instances.get(&replica).and_then(|placed| placed.share) != Some(share) {
            fs::create_dir_all(&system)?;
            fs::create_dir_all(&sessions)?;
            self.set_weight(&system, share.weight.max(LEAST_SYSTEM_WEIGHT))?;
            self.set_weight(&sessions, share.weight)?;
            self.set_quota(&sessions, share.max_millicores)?;
        }
        let placed = self.instances.entry(replica).or_default();
        placed.share = Some(share);
        if placed.postmaster != Some(postmaster) {
            // First, so that later children are born there.
            join(&system, postmaster)?;
            process::children(postmaster).into_iter().try_for_each(|child| join(&system, child))?;
            (placed.postmaster, placed.sessions) = (Some(postmaster), BTreeSet::new());
        }
        Ok(())
    }

    /// The group of the tenant's backends, once the instance is placed.
    pub fn sessions_group(&self, replica: ReplicaId) -> Option<PathBuf> {
        let [_, sessions] = groups(&self.top, replica);
        self.instances.contains_key(&replica).then_some(sessions)
    }

    /// Moves those of the tenant's backends that are new.
    pub fn place_sessions(&mut self, replica: ReplicaId, pids: BTreeSet<u32>) -> io::Result<()> {
        let Some(placed) = self.instances.get_mut(&replica) else { return Ok(()) };
        let [_, sessions] = groups(&self.top, replica);
        pids.difference(&placed.sessions).try_for_each(|pid| join(&sessions, *pid))?;
        placed.sessions = pids;
        Ok(())
    }

    /// Removes the groups of all other replicas, once they are empty.
    pub fn retain(&mut self, stays: impl Fn(ReplicaId) -> bool) {
        self.instances.retain(|replica, placed| {
            if stays(*replica) {
                return true;
            }
            *placed = Placed::default();
            groups(&self.top, *replica).iter().any(|group| group.exists() && remove_tree(group).is_err())
        });
    }

    fn set_weight(&self, group: &Path, weight: u64) -> io::Result<()> {
        match self.version {
            CgroupVersion::V1 => put(group, "cpu.shares", weight * 1024 / 100),
            CgroupVersion::V2 => put(group, "cpu.weight", weight),
        }
    }

    fn set_quota(&self, group: &Path, millicores: Option<u64>) -> io::Result<()> {
        let quota = |unlimited: &str| {
            millicores.map_or(unlimited.to_owned(), |m| (m * PERIOD_US / 1_000).to_string())
        };
        let set = match self.version {
            CgroupVersion::V1 => put(group, "cpu.cfs_period_us", PERIOD_US).and_then(|()| {
                // Version 1 refuses a quota above that of a container around it, which then limits anyway.
                put(group, "cpu.cfs_quota_us", quota("-1")).or_else(|_| put(group, "cpu.cfs_quota_us", "-1"))
            }),
            CgroupVersion::V2 => put(group, "cpu.max", format!("{} {PERIOD_US}", quota("max"))),
        };
        // A kernel without bandwidth control still has weights.
        if millicores.is_some() { set } else { Ok(()) }
    }
}

/// What a killed daemon leaves behind, the next one removes.
impl Drop for CpuGroups {
    fn drop(&mut self) {
        if self.is_built && self.version == CgroupVersion::V1 && join(&self.home, std::process::id()).is_ok()
        {
            let _ = remove_tree(&self.top);
        }
    }
}

fn groups(top: &Path, replica: ReplicaId) -> [PathBuf; 2] {
    ["system", "sessions"].map(|part| top.join(format!("{replica}-{part}")))
}

fn put(group: &Path, file: &str, value: impl ToString) -> io::Result<()> {
    // Only made-up hierarchies lack the file. The kernel takes a value by one write.
    let mut opened = fs::OpenOptions::new().append(true).create(cfg!(test)).open(group.join(file));
    let written = opened
        .as_mut()
        .map_err(|e| e.kind().into())
        .and_then(|f| f.write_all(format!("{}\n", value.to_string()).as_bytes()));
    written.map_err(|error| io::Error::new(error.kind(), format!("{file}: {error}")))
}

/// A process that has ended needs no group.
pub fn join(group: &Path, pid: u32) -> io::Result<()> {
    put(group, "cgroup.procs", pid)
        .or_else(|error| if process::times(pid).is_none() { Ok(()) } else { Err(error) })
}

fn members(group: &Path) -> Vec<u32> {
    let text = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
    text.lines().filter_map(|pid| pid.parse().ok()).collect()
}

/// Whether it is the daemon or was started by it.
fn is_ours(pid: u32) -> bool {
    let ancestors = std::iter::successors(Some(pid), |pid| Some(process::times(*pid)?.parent));
    ancestors.take(MAX_GENERATIONS).any(|pid| pid == std::process::id())
}

/// After an upgrade, the daemon's parent is its supervisor, which has the same command line.
fn supervisor() -> Option<u32> {
    let parent = std::os::unix::process::parent_id();
    (fs::read(format!("/proc/{parent}/cmdline")).ok()? == fs::read("/proc/self/cmdline").ok()?)
        .then_some(parent)
}

/// The kernel refuses to remove a group that holds a process.
fn remove_tree(group: &Path) -> io::Result<()> {
    for entry in
        fs::read_dir(group)?.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
    {
        remove_tree(&entry.path())?;
    }
    fs::remove_dir(group)
}

fn remove_abandoned(home: &Path) {
    for entry in fs::read_dir(home).into_iter().flatten().flatten() {
        let pid = entry.file_name().to_str().and_then(|name| name.strip_prefix(TOP_PREFIX)?.parse().ok());
        if pid.is_some_and(|pid| pid == std::process::id() || process::times(pid).is_none()) {
            let _ = remove_tree(&entry.path());
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn made_up(controllers: &str, pids: &str) -> (tempfile::TempDir, Result<CpuGroups, String>) {
        let home = tempfile::tempdir().unwrap();
        fs::write(home.path().join("cgroup.controllers"), controllers).unwrap();
        fs::write(home.path().join("cgroup.procs"), pids).unwrap();
        let groups = CpuGroups::at(CgroupVersion::V2, home.path().to_owned());
        (home, groups)
    }

    #[test]
    fn under_version_2_only_sessions_get_a_quota() {
        let me = format!("{}\n", std::process::id());
        let (home, groups) = made_up("cpuset cpu io", &me);
        let mut groups = groups.unwrap();
        groups.build(800).unwrap();
        let share = CpuShare { weight: 25, max_millicores: Some(500) };
        for share in [share, share, CpuShare { max_millicores: None, ..share }] {
            groups.place(ReplicaId(9), 4_000_000, share).unwrap();
        }
        groups.place_sessions(ReplicaId(9), [7].into()).unwrap();
        groups.place_sessions(ReplicaId(9), [7, 8].into()).unwrap();
        let written = |file: &str| fs::read_to_string(home.path().join(file)).unwrap_or_default();
        assert!(written("daemon/cgroup.procs").starts_with(&me));
        assert_eq!(["cgroup.subtree_control", "daemon/cpu.weight"].map(written), ["+cpu\n", "800\n"]);
        assert_eq!(
            ["r9-system/cpu.weight", "r9-sessions/cpu.weight"].map(written),
            ["100\n100\n", "25\n25\n"]
        );
        assert_eq!(
            ["r9-system/cpu.max", "r9-sessions/cpu.max"].map(written),
            ["", "10000 20000\nmax 20000\n"]
        );
        assert_eq!(
            ["r9-system/cgroup.procs", "r9-sessions/cgroup.procs"].map(written),
            ["4000000\n", "7\n8\n"]
        );
    }

    #[test]
    fn a_group_that_is_not_the_daemons_own_is_left_alone() {
        assert!(made_up("cpuset io", "").1.unwrap_err().contains("not delegated"));
        assert!(made_up("cpu", "0\n").1.unwrap_err().contains("other programs"));
    }
}
