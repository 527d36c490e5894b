//! Builds a replica with pg_basebackup through its tunnel, streaming WAL alongside.

use super::error::InstanceError;
use super::files::{FileSystem, blocking};
use super::lifecycle::StartRole;
use super::settings::SUPERUSER;
use super::{DiskSpace, Inner, Instance, process, spawn, tool};
use quorate_model::CopyProgress;
use quorate_model::configuration::SENTINEL_SYNC_NAMES;
use quorate_sql::quote::conninfo_value;
use rustix::process::Signal;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// A copy that reports no progress for this long is given up and tried again.
pub(super) const SEED_DEADLINE: Duration = Duration::from_secs(7 * 24 * 3600);

/// A copy is flushed as it grows. One flush at its end would stall the disk, and every commit on it.
pub(super) const FLUSH_BYTES: u64 = 64 << 20;

#[derive(Clone, Copy, Debug, Default)]
pub struct SeedOptions {
    /// Bytes a second.
    pub rate: Option<u64>,
    /// The source has this replica's slot, which then keeps no WAL that the copy has.
    pub has_slot: bool,
}

impl Instance {
    /// Replaces the data with a base backup taken through `tunnel_dir`, without starting the instance. Safe
    /// to cancel and retry.
    pub async fn seed(&self, tunnel_dir: &Path, options: SeedOptions) -> Result<(), InstanceError> {
        let _only_one = self.inner.lifecycle.lock().await;
        let disk = self.wipe_for_seed().await?;
        let user = self.inner.user.clone();
        let from = tunnel_dir.to_owned();
        blocking("checking the tunnel's directory", move || user.check_reaches(&from)).await?;

        // Counts as a failed copy, so that another node is tried.
        self.inner.pg.select().map_err(|missing| InstanceError::Tool {
            program: "pg_basebackup",
            status: "not started".to_owned(),
            message: missing.to_string(),
        })?;
        let mut command = self.base_backup(tunnel_dir, options.rate);
        if options.has_slot {
            command.args(["--slot", &self.inner.replica.standby_name()]);
        }
        let inner = self.inner.clone();
        let wal_home = blocking("making pg_wal", move || {
            Ok(inner.paths.make_wal_home(&inner.user)?.map(Path::to_owned))
        });
        if let Some(home) = wal_home.await? {
            command.arg("--waldir").arg(home);
        }
        let disk = self.inner.copy("pg_basebackup", command, disk, |_| ()).await?;

        self.inner.prepare(StartRole::Standby).await?;
        self.inner.mark_complete("base backup", Some(disk)).await
    }

    pub(super) async fn wipe_for_seed(&self) -> Result<FileSystem, InstanceError> {
        if self.inner.process.borrow().is_live() {
            return Err(InstanceError::AlreadyRunning);
        }
        process::stop(&self.inner, super::StopMode::Immediate, Duration::ZERO).await?;
        *self.inner.sync_names.lock() = SENTINEL_SYNC_NAMES.to_owned();
        self.inner.wipe().await
    }

    pub(super) fn base_backup(&self, tunnel_dir: &Path, rate: Option<u64>) -> tokio::process::Command {
        let inner = &self.inner;
        let mut command = spawn::command(&inner.pg.bin("pg_basebackup"), &inner.user, Signal::KILL);
        let connection = format!(
            "host={} port=5432 user={SUPERUSER} application_name=pg_basebackup sslmode=disable gssencmode=disable",
            conninfo_value(&tunnel_dir.to_string_lossy()),
        );
        command
            .arg("-D")
            .arg(&inner.paths.data)
            .arg("-d")
            .arg(connection)
            .args(["--checkpoint=fast", "-X", "stream", "--no-password", "--no-manifest"])
            // The daemon flushes it before the marker is set.
            .args(["--no-sync", "--progress"]);
        command.args(rate.map(|rate| format!("--max-rate={}k", rate >> 10)));
        command
    }
}

impl Inner {
    /// Runs a tool that copies onto `disk` and prints its progress.
    pub(super) async fn copy(
        &self,
        program: &'static str,
        command: tokio::process::Command,
        disk: FileSystem,
        mut on_message: impl FnMut(&str),
    ) -> Result<FileSystem, InstanceError> {
        self.seed.send_replace(CopyProgress::default());
        let (began, mut line, mut progress) = (Instant::now(), String::new(), self.seed.subscribe());
        let ended = CancellationToken::new();
        let copy = async {
            let _ended = ended.clone().drop_guard();
            tool::run(program, command, SEED_DEADLINE, |text| {
                on_message(text);
                if let Some(now) = last_progress(&mut line, text) {
                    self.seed
                        .send_replace(CopyProgress { elapsed_ms: began.elapsed().as_millis() as u64, ..now });
                }
            })
            .await
        };
        // Never cancelled after a success: only one flush learns of a write error.
        let flush = async {
            let (mut disk, mut flushed) = (disk, 0);
            loop {
                let grown = async {
                    progress
                        .wait_for(|now| now.done_bytes >= flushed + FLUSH_BYTES)
                        .await
                        .map(|now| now.done_bytes)
                };
                let Some(Ok(done)) = ended.run_until_cancelled(grown).await else { return Ok(disk) };
                disk = blocking(program, move || disk.sync().map(|()| disk)).await?;
                flushed = done;
                let wal = self.paths.wal();
                if program == "pg_basebackup" {
                    let room = blocking(program, move || Ok(DiskSpace::check_room_for_wal(&wal))).await?;
                    if room.is_err_and(|error| error.kind() == std::io::ErrorKind::StorageFull) {
                        let message = "the disk has no room for the WAL of this copy; hint: free space, or raise copy_rate".to_owned();
                        return Err(InstanceError::Tool { program, status: "stopped".to_owned(), message });
                    }
                }
            }
        };
        tokio::try_join!(copy, flush).map(|((), disk)| disk)
    }
}

/// Reads lines such as `  12345/67890 kB (18%), 0/1 tablespace`, which end in a carriage return or a newline and
/// may come in pieces, and returns the last one that is whole.
fn last_progress(pending: &mut String, text: &str) -> Option<CopyProgress> {
    /// No line of progress is longer; a message may be.
    const LINE_LIMIT_BYTES: usize = 4096;
    pending.push_str(text);
    let end = pending.rfind(['\r', '\n'])?;
    let found = pending[..end].rsplit(['\r', '\n']).find_map(parse_progress);
    pending.drain(..=end);
    if pending.len() > LINE_LIMIT_BYTES {
        pending.clear();
    }
    found
}

fn parse_progress(line: &str) -> Option<CopyProgress> {
    let (done, rest) = line.trim_start().split_once('/')?;
    let (total, _) = rest.split_once(" kB")?;
    let bytes = |kib: &str| kib.trim().parse::<u64>().ok().map(|n| n.saturating_mul(1024));
    Some(CopyProgress { done_bytes: bytes(done)?, total_bytes: bytes(total)?, elapsed_ms: 0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_comes_in_pieces() {
        let mut pending = String::new();
        assert_eq!(last_progress(&mut pending, "waiting for checkpoint\n    0/307"), None);
        assert_eq!(
            last_progress(&mut pending, "20 kB (0%), 0/1 tablespace\r 15360/30720 kB (50%), 0/1 t"),
            Some(CopyProgress { done_bytes: 0, total_bytes: 30720 * 1024, elapsed_ms: 0 })
        );
        assert_eq!(
            last_progress(&mut pending, "ablespace\r"),
            Some(CopyProgress { done_bytes: 15360 * 1024, total_bytes: 30720 * 1024, elapsed_ms: 0 })
        );
    }
}
