//! PostgreSQL's programs read what a tenant has written, so they run without root.

use crate::failure::hinted;
use anyhow::Context;
use quorate_reconfig_agent::instance::OsUser;
use std::fs::{File, Permissions};
use std::io::Write;
use std::ops::RangeInclusive;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Processes of one user can read each other's passwords and files, so each command adds its process id to this.
/// Neither systemd nor SSSD assigns the resulting ids.
const FIRST_OWN_ID: u32 = 2_100_000_000;
/// A user namespace may have only 65,536 ids. Debian and systemd assign none of these.
const SPARE_IDS: RangeInclusive<u32> = 65_520..=65_530;

/// Returns the user id, which is the group id too, or `None` if the command is not root.
fn program_user() -> anyhow::Result<Option<u32>> {
    if !rustix::process::geteuid().is_root() {
        return Ok(None);
    }
    let has_all_ids =
        std::fs::read_to_string("/proc/self/uid_map").is_ok_and(|map| map.contains(&u32::MAX.to_string()));
    let own = has_all_ids.then(|| FIRST_OWN_ID + std::process::id());
    let free = own.into_iter().chain(SPARE_IDS).find(|id| OsUser::name_of(*id).is_none());
    free.map(Some)
        .ok_or_else(|| hinted("no user id is free for PostgreSQL's programs", "run the command without root"))
}

pub fn command(program: &Path) -> anyhow::Result<Command> {
    let mut command = Command::new(std::path::absolute(program)?);
    // The command reads the program's messages. Its own environment may hold an operator's password.
    command.env_clear().env("LC_ALL", "C").current_dir("/").stdin(Stdio::null());
    for name in ["PATH", "LD_LIBRARY_PATH", "TZ", "PGCLUSTER"] {
        command.envs(std::env::var_os(name).map(|value| (name, value)));
    }
    if let Some(id) = program_user()? {
        command.uid(id).gid(id);
    } else {
        // The wrappers of version managers look for the real program there.
        command.envs(std::env::var_os("HOME").map(|home| ("HOME", home)));
    }
    // SAFETY: both are plain system calls, which neither allocate nor lock.
    unsafe {
        command.pre_exec(|| {
            // A process could type into its controlling terminal.
            rustix::process::setsid()?;
            Ok(rustix::thread::set_no_new_privs(true)?)
        });
    }
    Ok(command)
}

/// A temporary directory that belongs to the programs, inside one that only the command can enter.
pub struct WorkDirectory {
    inner: PathBuf,
    _outer: tempfile::TempDir,
}

impl WorkDirectory {
    pub fn create_in(parent: &Path) -> anyhow::Result<WorkDirectory> {
        let private = Permissions::from_mode(0o700);
        let outer =
            tempfile::Builder::new().prefix("quorate-import-").permissions(private).tempdir_in(parent)?;
        let inner = outer.path().join("files");
        std::fs::create_dir(&inner)?;
        let user = program_user()?;
        std::os::unix::fs::chown(&inner, user, user).with_context(|| inner.display().to_string())?;
        Ok(WorkDirectory { inner, _outer: outer })
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.inner.join(name)
    }

    /// Returns a file's path for the program, which gets the open directory as its standard input. It then needs no
    /// right to the directories above.
    pub fn path_for(&self, command: &mut tokio::process::Command, name: &str) -> std::io::Result<String> {
        command.stdin(File::open(&self.inner)?);
        Ok(format!("/proc/self/fd/0/{name}"))
    }

    /// Does not follow a link that a program has left under that name.
    pub fn write(&self, name: &str, text: &str) -> std::io::Result<()> {
        let mut file = tempfile::NamedTempFile::new_in(&self.inner)?;
        file.write_all(text.as_bytes())?;
        file.as_file().set_permissions(Permissions::from_mode(0o644))?;
        file.persist(self.path(name))?;
        Ok(())
    }
}
