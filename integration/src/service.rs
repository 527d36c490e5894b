//! Starts and removes the servers that Quorate is compared with.

use crate::namespaces::NetworkNamespace;
use crate::{binaries, process};
use anyhow::Context;
use std::fs::File;
use std::path::Path;
use std::process::{Command, Stdio};

/// Servers run as this user when the test runs as root, which PostgreSQL and PgBouncer refuse.
pub const ACCOUNT: &str = "postgres";
/// A supervisor may start a process between a scan and the signal, so scans are repeated.
const KILL_ROUNDS: usize = 10;

/// Starts a server in `directory` and returns its pid. It dies with the calling thread.
pub fn spawn(program: &Path, args: &[String], directory: &Path, log: &Path) -> anyhow::Result<u32> {
    spawn_in(None, program, args, directory, log)
}

/// Like [`spawn`], in a network namespace if one is given.
pub fn spawn_in(
    namespace: Option<&NetworkNamespace>,
    program: &Path,
    args: &[String],
    directory: &Path,
    log: &Path,
) -> anyhow::Result<u32> {
    let out = File::create(log)?;
    let mut command = Command::new("setpriv");
    if let Some(namespace) = namespace {
        namespace.apply_to(&mut command);
    }
    command.args(["--pdeathsig", "KILL"]);
    if binaries::is_root() {
        command.args(["--reuid", ACCOUNT, "--regid", ACCOUNT, "--init-groups"]);
    }
    // libpq gives up TLS if it may not look for a certificate in the home directory.
    command.arg(program).args(args).current_dir(directory).env("HOME", directory);
    command.stdin(Stdio::null()).stderr(out.try_clone()?).stdout(out);
    let mut child = command.spawn().with_context(|| format!("starting {command:?}"))?;
    let pid = child.id();
    std::thread::spawn(move || child.wait());
    Ok(pid)
}

/// Kills the processes that use `directory`, and deletes it.
pub fn remove(directory: &Path) {
    for _ in 0..KILL_ROUNDS {
        let all = process::under(directory);
        if all.is_empty() {
            break;
        }
        if let Err(error) = process::kill(&all) {
            eprintln!("{}: {error:#}", directory.display());
        }
    }
    let _ = std::fs::remove_dir_all(directory);
}
