//! Makes a data directory from an archive: a base backup, replayed by a standby whose upstream is the archive.
//!
//! That standby is not the instance's postmaster. It takes no sessions, so it needs none of its former primaries'
//! settings, and the agent never sees the source's epoch. It replays without fsync, because the directory is not
//! complete.

use super::base_backup::FLUSH_BYTES;
use super::error::InstanceError;
use super::files::{self, Durability, FileSystem, blocking};
use super::paths::SOCKET_NAME;
use super::server_log::ServerLog;
use super::session::SqlSession;
use super::settings::{OVERRIDES_FILE, SUPERUSER};
use super::{Inner, no_links, process, spawn};
use quorate_model::{ClusterSetting, CopyProgress};
use quorate_sql::quote::{config_value, conninfo_value, literal};
use rustix::process::{Pid, Signal};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixListener;
use tokio::process::Child;

const WHAT: &str = "restoring";
/// How long PostgreSQL may do nothing during the promotion and the checkpoint of the stop.
pub(super) const IDLE_LIMIT: Duration = Duration::from_secs(1_800);
const POLL: Duration = Duration::from_millis(10);
const FLUSH_POLL: Duration = Duration::from_millis(200);
const BUFFERS_MIB: u32 = 256;
/// Replay needs a place for each transaction that was prepared at one time.
const PREPARED_TRANSACTIONS: u32 = 1_024;
/// Secondaries begin to stream in the segment of the promotion, so the primary's shutdown checkpoint must not remove it.
const KEPT_WAL_MIB: u32 = 64;
const LOG_BYTES: u64 = 64 << 10;

/// One point of an archive. Its errors are final, in words for an operator.
#[async_trait::async_trait]
pub trait ArchivedCopy: Send + Sync + 'static {
    /// Fills an empty directory.
    async fn lay_out(&self, data: &Path) -> Result<(), String>;
    /// Is the standby's primary, until that has replayed the last record.
    async fn feed(&self, listener: UnixListener) -> Result<(), String>;
    /// Counts the base backup's files and the WAL.
    fn progress(&self) -> CopyProgress {
        CopyProgress::default()
    }
}

#[derive(Clone)]
pub struct RestoreSource {
    pub copy: Arc<dyn ArchivedCopy>,
    /// See [`quorate_model::backups::RestoreSpec`].
    pub is_same_server: bool,
}

/// Ends a standby that is given up.
pub(super) struct ReplayingServer(Child, Arc<ServerLog>);

impl ReplayingServer {
    /// Has no effect once the child is reaped.
    pub(super) fn signal(&self, signal: Signal) {
        if let Some(pid) = process_of(self.0.id()) {
            let _ = rustix::process::kill_process(pid, signal);
        }
    }
}

impl Drop for ReplayingServer {
    fn drop(&mut self) {
        self.signal(Signal::QUIT);
    }
}

fn process_of(pid: Option<u32>) -> Option<Pid> {
    Pid::from_raw(i32::try_from(pid?).ok()?)
}

/// Its later children inherit it. Only a courtesy to other work, so a refusal does not count.
pub(super) fn set_niceness(pid: Option<u32>, niceness: Option<i32>) {
    if let Some((pid, niceness)) = process_of(pid).zip(niceness) {
        let _ = rustix::process::setpriority_process(Some(pid), niceness);
    }
}

impl Inner {
    /// Like initdb, it leaves a wiped directory as that of a primary that was shut down.
    pub(super) async fn replay(
        self: &Arc<Self>,
        copy: &dyn ArchivedCopy,
        niceness: Option<i32>,
    ) -> Result<(), InstanceError> {
        let mut server = self.replay_to_end(copy, niceness).await?;
        self.while_working(WHAT, IDLE_LIMIT, self.end_replay(&mut server)).await
    }

    /// Fills a wiped directory. Returns its standby, which has replayed the last record and has no upstream any more.
    pub(super) async fn replay_to_end(
        self: &Arc<Self>,
        copy: &dyn ArchivedCopy,
        niceness: Option<i32>,
    ) -> Result<ReplayingServer, InstanceError> {
        let (inner, sockets) = (self.clone(), self.paths.archive_sockets());
        // It stays the daemon's until it is filled, because the instance's user could plant links.
        blocking(WHAT, move || {
            files::remove_tree(&inner.paths.data)?;
            files::make_directory(&inner.paths.data, 0o700)
        })
        .await?;
        copy.lay_out(&self.paths.data).await.map_err(InstanceError::NotRestored)?;
        let listener = self.listen_as_upstream(WHAT).await?;
        let inner = self.clone();
        blocking(WHAT, move || {
            inner.paths.take_over(&inner.user)?;
            inner.pg.select()?;
            inner.write_settings()?;
            inner.write_replay_overrides()
        })
        .await?;
        let mut server = self.start_replay().await?;
        set_niceness(server.0.id(), niceness);
        tokio::select! {
            fed = copy.feed(listener) => fed.map_err(InstanceError::NotRestored)?,
            error = self.until_replay_fails(&mut server) => return Err(error),
            Err(error) = self.flush_during_replay(copy) => return Err(error),
        }
        blocking(WHAT, move || files::remove_tree(&sockets)).await?;
        Ok(server)
    }

    /// A socket of the daemon that the instance's programs take for a PostgreSQL server.
    pub(super) async fn listen_as_upstream(
        self: &Arc<Self>,
        what: &'static str,
    ) -> Result<UnixListener, InstanceError> {
        let inner = self.clone();
        blocking(what, move || {
            let sockets = inner.paths.archive_sockets();
            let socket = sockets.join(SOCKET_NAME);
            // The directory stays the daemon's until the socket exists, because the instance's user could plant links.
            files::remove_tree(&sockets)?;
            files::make_directory(&sockets, 0o700)?;
            let listener =
                UnixListener::bind(&socket).map_err(InstanceError::file("listening at", &socket))?;
            inner.user.own(&socket)?;
            inner.user.own(&sockets)?;
            Ok(listener)
        })
        .await
    }

    /// One flush at the end would stall the disks of all replicas at once, and every commit on them.
    async fn flush_during_replay(&self, copy: &dyn ArchivedCopy) -> Result<!, InstanceError> {
        loop {
            let due = copy.progress().done_bytes + FLUSH_BYTES;
            while copy.progress().done_bytes < due {
                tokio::time::sleep(FLUSH_POLL).await;
            }
            let data = self.paths.data.clone();
            blocking(WHAT, move || FileSystem::open(&data)?.sync()).await?;
        }
    }

    /// Points the standby at the archive. These settings are in a file, and not on the command line, so that the next
    /// [`Inner::write_settings`] and a reload remove them. Blocking.
    fn write_replay_overrides(&self) -> Result<(), InstanceError> {
        let host = conninfo_value(&self.paths.archive_sockets().to_string_lossy());
        let upstream = format!("host={host} port=5432 user={SUPERUSER} sslmode=disable gssencmode=disable");
        let text =
            format!("primary_conninfo = {}\nprimary_slot_name = ''\nfsync = off\n", config_value(&upstream));
        files::replace(&self.paths.data.join(OVERRIDES_FILE), &text, Durability::Volatile, Some(&self.user))
    }

    async fn start_replay(&self) -> Result<ReplayingServer, InstanceError> {
        let mut command = spawn::command(&self.pg.bin("postgres"), &self.user, Signal::QUIT);
        let prepared =
            self.requested_capacity()[ClusterSetting::PreparedTransactions].max(PREPARED_TRANSACTIONS);
        let settings = [
            format!("shared_buffers={}MB", self.limits.shared_buffers_mib.max(BUFFERS_MIB)),
            format!("max_prepared_transactions={prepared}"),
            format!("wal_keep_size={KEPT_WAL_MIB}MB"),
        ];
        let fixed = ["hot_standby=off", "autovacuum=off", "max_logical_replication_workers=0"];
        command.arg("-D").arg(&self.paths.data);
        for setting in settings.iter().map(String::as_str).chain(fixed) {
            command.args(["-c", setting]);
        }
        let log = ServerLog::attach(self, &mut command)?;
        Ok(ReplayingServer(spawn::spawn(command).await?, log))
    }

    async fn end_replay(self: &Arc<Self>, server: &mut ReplayingServer) -> Result<(), InstanceError> {
        let inner = self.clone();
        let order = move || {
            files::replace(&inner.paths.data.join("promote"), "", Durability::Volatile, Some(&inner.user))
        };
        blocking(WHAT, order).await?;
        server.signal(Signal::USR1);
        loop {
            let path = self.paths.data.join("postmaster.pid");
            let status = blocking(WHAT, move || Ok(no_links::read_text(&path).unwrap_or_default())).await?;
            if status.lines().any(|line| line.trim() == "ready") {
                break;
            }
            if tokio::time::timeout(POLL, server.0.wait()).await.is_ok() {
                return Err(self.replay_failure(server).await);
            }
        }
        self.stop_replay(server).await
    }

    pub(super) async fn stop_replay(&self, server: &mut ReplayingServer) -> Result<(), InstanceError> {
        server.signal(Signal::INT);
        match server.0.wait().await {
            Ok(status) if status.success() => Ok(()),
            _ => Err(self.replay_failure(server).await),
        }
    }

    pub(super) async fn until_replay_fails(&self, server: &mut ReplayingServer) -> InstanceError {
        let _ = server.0.wait().await;
        self.replay_failure(server).await
    }

    async fn replay_failure(&self, server: &mut ReplayingServer) -> InstanceError {
        // A killed postmaster logs nothing, so its last line is no cause.
        if let Ok(Some(status)) = server.0.try_wait()
            && status.signal().is_some()
        {
            return InstanceError::NotRestored(format!(
                "PostgreSQL was ended while it replayed the archive ({status}); look for the OOM killer in the kernel's log"
            ));
        }
        server.1.flush().await;
        let log = process::end_of_log(&self.paths.log, 0, LOG_BYTES).unwrap_or_default();
        // The walreceiver's end is only a consequence.
        let causes = log.lines().filter(|line| !line.contains("walreceiver") && !line.contains("WAL stream"));
        let cause =
            causes.filter_map(|line| line.split_once("FATAL:  ").or(line.split_once("PANIC:  "))).next_back();
        let cause = cause.map(|(_, cause)| cause).or(log.lines().last()).unwrap_or("it gave no reason");
        InstanceError::NotRestored(format!("PostgreSQL ended while it replayed the archive: {cause}"))
    }
}

/// Gives the restored data its name, and its admin login the server's password of today. All else stays as it was.
pub(super) async fn take_over(
    session: &SqlSession,
    is_same_server: bool,
    name: &str,
    (login, verifier): (&str, &str),
) -> Result<(), InstanceError> {
    const WHAT: &str = "taking the restored data over";
    session.set_secret("quorate.verifier", verifier).await?;
    // ALTER DATABASE would refuse while a transaction is prepared.
    let mut sql = format!(
        "UPDATE pg_database SET datname = {} WHERE oid = (SELECT min(oid) FROM pg_database
             WHERE datname NOT IN (current_database(), 'template0', 'template1'));
         DO $do$ BEGIN EXECUTE format('ALTER ROLE %I PASSWORD %L', {}, current_setting('quorate.verifier')); END $do$",
        literal(name),
        literal(login)
    );
    if !is_same_server {
        // Its roles would be dropped, as ones that the server has no more. Now they are the database's own.
        sql += "; DROP TABLE IF EXISTS quorate.roles";
    }
    session.rows(WHAT, &sql).await?;
    // A scan of the files or of the log must not find the source's epoch.
    session.rows(WHAT, "CHECKPOINT").await.map(drop)
}
