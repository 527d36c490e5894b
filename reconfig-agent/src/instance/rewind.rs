//! Rewinds a divergent replica with a single run of pg_rewind, which has these pitfalls:
//!
//! * It reads the source's timeline from the control file, which is stale after a promotion. The source
//!   checkpoints first ([`Instance::prepare_source`]), and the target verifies that.
//! * It refuses a target that was not shut down cleanly. The target is recovered in single-user mode, which
//!   requires removing `standby.signal`.
//! * Before PostgreSQL 16 it also takes the target's timeline from the last checkpoint, which is stale if a
//!   primary failed soon after promotion. The single-user recovery writes a new one. That recovery repeats all replay
//!   since the last checkpoint, so it is left out if [`Inner::is_recovered_standby`].
//! * An interrupted run corrupts the directory. The marker `rewinding` exists from before the first change
//!   until the instance runs again ([`Instance::unusable_reason`]).
//! * It copies all of the source's WAL, so that is hidden from it ([`super::rewind_source`]).
//! * It overwrites configuration and signal files, so they are regenerated.
//! * It succeeds without doing anything if it sees no divergence. That counts as a failure here.

use super::error::InstanceError;
use super::files::{self, Durability, FileSystem, blocking};
use super::lifecycle::{START_DEADLINE, StartRole};
use super::position::timeline_of;
use super::rewind_wal::RewindFork;
use super::session::{SqlPurpose, SqlSession, within};
use super::{Inner, Instance, StopMode, process, spawn, tool, wal_scan};
use crate::tunnel::REWIND_USER;
use quorate_model::configuration::SENTINEL_SYNC_NAMES;
use quorate_model::tenants::maintenance_database;
use quorate_model::{Lsn, Timeline};
use quorate_sql::quote::conninfo_value;
use quorate_tasks::waiting;
use rustix::process::Signal;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const WHAT: &str = "the rewind";
const STOP_DEADLINE: Duration = Duration::from_secs(10);
const SOURCE_DEADLINE: Duration = Duration::from_secs(10);
const ROLE_DEADLINE: Duration = Duration::from_secs(10);
/// The checkpoint that ends a single-user recovery must not remove the WAL that pg_rewind reads.
const KEEP_ALL_WAL: &str = "wal_keep_size=1000000000";
/// The only `application_name` that the tunnel accepts for a SQL connection.
const APPLICATION: &str = "pg_rewind";

impl Instance {
    /// Prepares a primary as a rewind source: creates the role and writes the current timeline to the control
    /// file.
    pub async fn prepare_source(&self) -> Result<(), InstanceError> {
        within("preparing the source", ROLE_DEADLINE, self.inner.ensure_role()).await?;
        self.checkpoint().await?;
        let session = self.inner.sessions.fresh(SqlPurpose::Quick, SOURCE_DEADLINE).await?;
        within(WHAT, SOURCE_DEADLINE, check_source(&session)).await
    }

    /// Rewinds from the primary behind `source_dir` and leaves a stopped standby. After an error or
    /// cancellation, [`Instance::unusable_reason`] shows whether the data was modified.
    pub async fn rewind(&self, source_dir: &Path) -> Result<(), InstanceError> {
        self.rewind_from(source_dir, false).await
    }

    /// Like [`Instance::rewind`], but [`Instance::undo_rewind`] can restore the data until the rewind is finished.
    pub(crate) async fn rewind_reversibly(&self, source_dir: &Path) -> Result<(), InstanceError> {
        self.rewind_from(source_dir, true).await
    }

    async fn rewind_from(&self, source_dir: &Path, is_reversible: bool) -> Result<(), InstanceError> {
        let lock = self.lock_for_rewind().await;
        self.inner.seed.send_replace(Default::default());
        if !self.is_complete() {
            return Err(InstanceError::Incomplete);
        }
        if let Some(reason) = self.unusable_reason() {
            return Err(InstanceError::Unusable(reason));
        }
        process::stop(&self.inner, StopMode::Fast, STOP_DEADLINE).await?;
        let open = SqlSession::open_as(REWIND_USER, APPLICATION, source_dir, SqlPurpose::Quick);
        let source = within(WHAT, SOURCE_DEADLINE, async { check_source(&open.await?).await }).await;
        source.map_err(|e| match e {
            InstanceError::SourceNotReady(_) => e,
            other => InstanceError::SourceNotReady(other.to_string()),
        })?;

        let paths = self.inner.paths.clone();
        lock.blocking(WHAT, move || paths.discard_original()).await?;
        if is_reversible {
            waiting("a copy of the data", Box::pin(self.inner.keep_original(&lock))).await?;
        }
        let (paths, rewinding) = (self.inner.paths.clone(), self.inner.paths.rewinding.clone());
        let disk = lock
            .blocking(WHAT, move || {
                super::orphan::clear(&paths)?;
                files::replace(&rewinding, "", Durability::Durable, None)?;
                files::remove(&paths.data.join("standby.signal"))?;
                files::remove(&paths.data.join("recovery.signal"))?;
                FileSystem::open(&paths.data)
            })
            .await?;
        self.inner.recover_single_user().await?;
        let paths = self.inner.paths.clone();
        lock.blocking(WHAT, move || paths.keep_wal()).await?;
        let (disk, fork) = self.inner.run_rewind(source_dir, disk).await?;
        let paths = self.inner.paths.clone();
        lock.blocking(WHAT, move || {
            files::remove_tree(&paths.archive_sockets())?;
            paths.restore_wal(fork)
        })
        .await?;

        *self.inner.sync_names.lock() = SENTINEL_SYNC_NAMES.to_owned();
        self.inner.prepare(StartRole::Standby).await?;
        let inner = self.inner.clone();
        let flush = lock.blocking(WHAT, move || {
            // The rewind has undone any promotion.
            files::remove(&inner.paths.promoting)?;
            inner.sync_wal_disk()?;
            disk.sync()
        });
        // A flush shows no progress, and the probes of the disk report one that hangs.
        waiting("the disk", flush).await
    }

    /// Starts a rewound instance and marks it usable once it is consistent. The tunnel must be attached to
    /// supply the WAL.
    pub async fn finish_rewind(&self) -> Result<(), InstanceError> {
        let lock = self.lock_for_rewind().await;
        process::launch(&self.inner).await?;
        self.inner.wait_until_answering(START_DEADLINE).await?;
        let paths = self.inner.paths.clone();
        lock.blocking(WHAT, move || {
            std::fs::rename(&paths.rewinding, &paths.rewound)
                .map_err(InstanceError::file("renaming", &paths.rewinding))?;
            files::sync_parent(&paths.rewound)
        })
        .await
    }

    /// Whether it was rewound and is not known to be past its floor: a second rewind would be no better.
    pub fn was_rewound(&self) -> bool {
        self.inner.paths.rewound.exists()
    }

    /// Call this once the replica is past its floor.
    pub async fn forget_rewind(&self) -> Result<(), InstanceError> {
        let paths = self.inner.paths.clone();
        blocking(WHAT, move || {
            paths.discard_original()?;
            files::remove(&paths.rewound)
        })
        .await
    }
}

impl Inner {
    async fn ensure_role(&self) -> Result<(), InstanceError> {
        // Local: nothing that is acknowledged depends on it, and a rewind waits for no quorum.
        make_role(&self.sessions.fresh(SqlPurpose::Local, ROLE_DEADLINE).await?).await
    }

    /// Makes the data acceptable to pg_rewind. Unless it was shut down in order and its control file is current, this
    /// replays all WAL and writes a checkpoint.
    async fn recover_single_user(self: &Arc<Self>) -> Result<(), InstanceError> {
        let control = self.paths.data.join("global/pg_control");
        if blocking(WHAT, move || is_shut_down(&control)).await? {
            return Ok(());
        }
        match self.is_recovered_standby().await {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            // A recovery is always safe, whereas a failed rewind costs a new copy.
            Err(error) => {
                tracing::warn!(replica = %self.replica, %error, "recovering again before the rewind")
            }
        }
        let mut command = spawn::command(&self.pg.bin("postgres"), &self.user, Signal::KILL);
        // Commands come from the standard input, which is empty.
        command
            .args(["--single", "-c", KEEP_ALL_WAL])
            .arg("-D")
            .arg(&self.paths.data)
            .arg(maintenance_database(&self.paths.sockets));
        tool::run("postgres --single", command, START_DEADLINE, |_| ()).await
    }

    /// Whether a standby was shut down in order, and its control file tells pg_rewind all that it relies on:
    ///
    /// * the end of the WAL, up to which it looks for changed pages;
    /// * the timeline;
    /// * the last checkpoint in the WAL. It assumes that all earlier changes are on disk, which holds only if the standby
    ///   made a restartpoint there.
    pub(super) async fn is_recovered_standby(&self) -> Result<bool, InstanceError> {
        let control = self.control_data().await?;
        let is_stopped_standby = control.get::<String>("Database cluster state")? == "shut down in recovery";
        let is_consistent = control.get::<Lsn>("Backup start location")? == Lsn(0);
        let timeline = Timeline(control.get("Latest checkpoint's TimeLineID")?);
        if !is_stopped_standby || !is_consistent || self.timeline_in_files().await? != (timeline, false) {
            return Ok(false);
        }
        let checkpoint = control.get("Latest checkpoint location")?;
        let replayed = control.get("Minimum recovery ending location")?;
        let pg_wal = self.paths.wal();
        let scan = blocking(WHAT, move || wal_scan::end_after_last_checkpoint(pg_wal, checkpoint, timeline));
        Ok(waiting("a scan of the WAL", scan).await? == Some((replayed, timeline)))
    }

    async fn run_rewind(
        self: &Arc<Self>,
        source_dir: &Path,
        disk: FileSystem,
    ) -> Result<(FileSystem, RewindFork), InstanceError> {
        const NOTHING_DONE: &str = "no rewind required";
        let filtered = self.filtered_source().await?;
        // The primary's end of the tunnel chooses the database.
        let source = format!(
            "host={} port=5432 user={REWIND_USER} dbname=postgres \
             application_name={APPLICATION} sslmode=disable gssencmode=disable",
            conninfo_value(&filtered.sockets.to_string_lossy()),
        );
        let mut command = spawn::command(&self.pg.bin("pg_rewind"), &self.user, Signal::KILL);
        command.arg("-D").arg(&self.paths.data).arg(format!("--source-server={source}"));
        // It was recovered above, and the daemon flushes it.
        command.args(["--no-ensure-shutdown", "--no-sync", "--progress"]);
        let mut said = String::new();
        let keep_start = |text: &str| said.push_str(if said.len() < 4096 { text } else { "" });
        let relay = async {
            let end = filtered.relay(source_dir).await;
            tracing::debug!(replica = %self.replica, ?end, "the connection of pg_rewind has ended");
            // pg_rewind's exit status tells whether that was too early.
            std::future::pending().await
        };
        let disk = tokio::select! {
            copied = self.copy("pg_rewind", command, disk, keep_start) => copied?,
            never = relay => never,
        };
        if said.contains(NOTHING_DONE) {
            return Err(InstanceError::NotRewound(NOTHING_DONE.to_owned()));
        }
        let fork = RewindFork::parse(&said)
            .ok_or_else(|| InstanceError::NotRewound("pg_rewind did not name the fork".to_owned()))?;
        tracing::info!(database = %self.database, replica = %self.replica, "rewound");
        Ok((disk, fork))
    }
}

/// Creates the role for rewinds, with the privileges that pg_rewind documents. It has no password, so clients
/// cannot log in with it; only the tunnel and the daemon reach the socket.
///
/// It avoids PL/pgSQL, whose library a running server may fail to load after its package is upgraded.
pub async fn make_role(session: &SqlSession) -> Result<(), InstanceError> {
    const MAKING: &str = "making the role of rewinds";
    let find = format!("SELECT to_regrole('{REWIND_USER}') IS NOT NULL, quote_ident(current_database())");
    let found = session.row(MAKING, &find).await?;
    if found.is_true(0)? {
        return Ok(());
    }
    let database: String = found.get(1)?;
    // The statements of one query are one transaction, so the role never lacks its privileges.
    let make = format!(
        "CREATE ROLE {REWIND_USER} LOGIN NOSUPERUSER NOCREATEDB NOCREATEROLE NOREPLICATION NOBYPASSRLS;
         GRANT CONNECT ON DATABASE {database} TO {REWIND_USER};
         GRANT EXECUTE ON FUNCTION pg_ls_dir(text, boolean, boolean), pg_stat_file(text, boolean),
             pg_read_binary_file(text), pg_read_binary_file(text, bigint, bigint, boolean)
             TO {REWIND_USER}"
    );
    session.rows(MAKING, &make).await.map(|_| ())
}

/// Fails unless the source's last checkpoint is on its current timeline.
async fn check_source(session: &SqlSession) -> Result<(), InstanceError> {
    const TIMELINES: &str = "SELECT (SELECT timeline_id FROM pg_control_checkpoint()), \
        pg_walfile_name(pg_current_wal_lsn())";
    let row = session.row(WHAT, TIMELINES).await?;
    let (checkpoint, present) = (Timeline(row.get(0)?), timeline_of(&row, 1)?);
    if checkpoint == present {
        return Ok(());
    }
    let detail = format!("its checkpoint is on timeline {checkpoint} and its log on {present}");
    Err(InstanceError::SourceNotReady(detail))
}

/// Whether a primary ended in order, so that its WAL ends with a checkpoint. The state is the fifth word of the control file since 9.0
/// (`src/include/catalog/pg_control.h`: system_identifier u64, two versions u32, state). Blocking.
fn is_shut_down(control: &Path) -> Result<bool, InstanceError> {
    const STATE_AT: u64 = 16;
    const SHUT_DOWN: u32 = 1;
    let mut state = [0; 4];
    super::no_links::open(control)
        .and_then(|file| file.read_exact_at(&mut state, STATE_AT))
        .map_err(InstanceError::file("reading", control))?;
    Ok(u32::from_le_bytes(state) == SHUT_DOWN)
}
