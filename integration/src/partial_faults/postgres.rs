//! Finds the PostgreSQL processes of a machine, and disturbs them without killing them.

use crate::namespaces::NetworkNamespace;
use crate::process::{self, OsProcess};
use crate::wait;
use anyhow::ensure;
use rustix::process::Signal;
use std::fs::{File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

const SHUTDOWN_LIMIT: Duration = Duration::from_secs(30);
/// The templates and the maintenance database have lower oids.
const FIRST_USER_OID: u32 = 16_384;
/// Every new backend opens this file of `pg_am`, and nothing writes to it.
const CATALOG_FILE: &str = "2601";

pub fn has_title(process: &OsProcess, words: &[&str]) -> bool {
    let title = process.command.strip_prefix("postgres: ").unwrap_or_default();
    words.iter().any(|word| title.contains(word))
}

/// Returns the processes whose title has one of these words.
pub fn titled(machine: &NetworkNamespace, words: &[&str]) -> anyhow::Result<Vec<OsProcess>> {
    let mut found = process::all();
    found.retain(|process| has_title(process, words) && machine.contains(process.pid));
    ensure!(!found.is_empty(), "the machine has none of {words:?}");
    Ok(found)
}

pub fn postmasters(machine: &NetworkNamespace) -> anyhow::Result<Vec<OsProcess>> {
    let children = titled(machine, &["checkpointer"])?;
    let mut parents = Vec::from_iter(children.iter().filter_map(|child| OsProcess::of(child.parent)));
    // The parent of an orphan is no postmaster.
    parents.retain(|parent| machine.contains(parent.pid) && parent.command.contains("postgres"));
    ensure!(!parents.is_empty(), "the machine has no postmaster");
    Ok(parents)
}

/// Begins a smart shutdown, which waits for the open sessions. Returns the number of instances.
pub async fn shut_down(machine: &NetworkNamespace) -> anyhow::Result<usize> {
    let postmasters = postmasters(machine)?;
    for postmaster in &postmasters {
        let file = format!("/proc/{}/cwd/postmaster.pid", postmaster.pid);
        ensure!(std::fs::exists(&file)?, "{postmaster:?} has no pid file");
        process::signal(postmaster.pid, Signal::TERM)?;
        let has_begun = || std::fs::read_to_string(&file).ok().is_none_or(|text| text.contains("stopping"));
        wait::until_true("the shutdown begins", SHUTDOWN_LIMIT, has_begun).await?;
    }
    Ok(postmasters.len())
}

/// Deletes the segments that this machine's instances have mapped, and returns their number.
pub fn delete_shared_memory(machine: &NetworkNamespace) -> anyhow::Result<usize> {
    let mut processes = postmasters(machine)?;
    processes.extend(titled(machine, &["checkpointer", "startup", "launcher"])?);
    let mut deleted = 0;
    for OsProcess { pid, .. } in processes {
        let maps = std::fs::read_to_string(format!("/proc/{pid}/maps")).unwrap_or_default();
        let paths = maps.lines().filter_map(|line| line.rsplit(' ').next());
        for path in paths.filter(|path| path.starts_with("/dev/shm/PostgreSQL.")) {
            deleted += usize::from(std::fs::remove_file(format!("/proc/{pid}/root{path}")).is_ok());
        }
    }
    ensure!(deleted > 0, "the machine's instances have no file in /dev/shm");
    Ok(deleted)
}

/// Whether this reason of a `damaged` event is the work of [`UnreadableFiles`].
pub fn is_injected_damage(reason: &str) -> bool {
    reason.contains("permissions of base/") && reason.contains(&format!("/{CATALOG_FILE} "))
}

/// The files stay open, so that the undo works after a rebuild has deleted them, and leaves their successors alone.
pub struct UnreadableFiles(Vec<(File, Permissions)>);

impl UnreadableFiles {
    /// Takes all permissions from one catalog file of each tenant's database on this machine.
    pub fn of_catalogs(machine: &NetworkNamespace) -> anyhow::Result<UnreadableFiles> {
        let mut files = Vec::new();
        for OsProcess { pid, .. } in postmasters(machine)? {
            for entry in std::fs::read_dir(format!("/proc/{pid}/cwd/base"))? {
                let entry = entry?;
                if entry.file_name().to_string_lossy().parse::<u32>().is_ok_and(|oid| oid >= FIRST_USER_OID) {
                    let file = File::open(entry.path().join(CATALOG_FILE))?;
                    let permissions = file.metadata()?.permissions();
                    files.push((file, permissions));
                }
            }
        }
        ensure!(!files.is_empty(), "the machine has no tenant's database");
        for (file, _) in &files {
            file.set_permissions(Permissions::from_mode(0o000))?;
        }
        Ok(UnreadableFiles(files))
    }

    pub fn count(&self) -> u64 {
        self.0.len() as u64
    }

    pub fn restore(self) -> std::io::Result<()> {
        self.0.into_iter().try_for_each(|(file, permissions)| file.set_permissions(permissions))
    }
}
