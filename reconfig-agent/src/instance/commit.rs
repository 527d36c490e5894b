//! Commits that are confirmed by a quorum.
//!
//! PostgreSQL ends the wait for synchronous standbys early on a cancel or termination, and reports success
//! with a warning. So these sessions have no server timeout, any warning is an error, and
//! `pg_stat_replication` must confirm the result.
//!
//! The epoch row is first committed locally, so that it is visible as soon as it is in the WAL and the
//! replica's position never hides an epoch. A second transaction then waits for the quorum, whose
//! acknowledgement covers the row too.

use super::error::InstanceError;
use super::files::blocking;
use super::log_filter;
use super::polling::pause_poll;
use super::position::{EPOCH_ROW, EPOCH_WRITER, epoch_of};
use super::session::{SqlPurpose, SqlSession, within};
use super::sync_names::SyncStandbyNames;
use super::{Inner, Instance};
use crate::controls;
use quorate_model::configuration::{SINGLE_SYNC_NAMES, sync_names_setting};
use quorate_model::{Epoch, Lsn};
use quorate_tasks::spawn_once_on;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use uuid::Uuid;

const SYNC_NAMES_DEADLINE: Duration = Duration::from_secs(5);
const RELOAD_POLL: Duration = Duration::from_millis(1);
const TERMINATE_DEADLINE: Duration = Duration::from_secs(5);
/// The number of epoch rows kept, one per term. Every attach order carries them all. A replica that missed
/// more terms is rebuilt.
pub(super) const MAX_TERMS: usize = 512;
const BARRIER: &str = "the barrier";
const EPOCH: &str = "the epoch row";

/// The `application_name` by which an abandoned barrier's backend is found.
const WAITER: &str = "quorate_barrier";
const FLUSHED: &str = "SELECT application_name, flush_lsn FROM pg_stat_replication \
    WHERE flush_lsn IS NOT NULL AND usename = current_user";

impl Instance {
    /// Changes `synchronous_standby_names` and returns once new sessions use it. Existing sessions and
    /// walsenders pick it up later (safety:cut-before-uncount).
    pub async fn set_sync_names(&self, names: &str) -> Result<(), InstanceError> {
        SyncStandbyNames::parse(names)?;
        let names = if controls::is_off("quorum") { SINGLE_SYNC_NAMES } else { names };
        within("setting the sync names", SYNC_NAMES_DEADLINE, self.inner.set_sync_names(names)).await
    }

    /// Writes the epoch row and passes a barrier, as required before a gate opens
    /// (safety:open-after-barrier). Returns an LSN after the row that the quorum has flushed. Idempotent; the
    /// epoch never decreases.
    pub async fn write_epoch(
        &self,
        epoch: Epoch,
        uuid: Uuid,
        deadline: Duration,
    ) -> Result<Lsn, InstanceError> {
        within(EPOCH, deadline, async {
            self.inner.promotion_is_logged_if_primary().await?;
            let waiter = async {
                let waiter = Waiter::open(&self.inner, deadline).await?;
                // Run the query once while the standbys connect, so that its catalog lookups do not delay the barrier.
                waiter.session.rows(EPOCH, FLUSHED).await.map(|_| waiter)
            };
            let row = self.inner.write_epoch_row(epoch, uuid, deadline);
            let (waiter, row) = tokio::join!(waiter, row);
            row?;
            waiter?.pass(EPOCH).await
        })
        .await
    }

    /// Writes the epoch row without waiting for a quorum, for a primary that has no standbys attached.
    /// Returns the flush LSN.
    pub async fn write_epoch_alone(
        &self,
        epoch: Epoch,
        uuid: Uuid,
        deadline: Duration,
    ) -> Result<Lsn, InstanceError> {
        within(EPOCH, deadline, async {
            self.inner.promotion_is_logged_if_primary().await?;
            self.inner.write_epoch_row(epoch, uuid, deadline).await?;
            let row = self.inner.sessions.row(EPOCH, "SELECT pg_current_wal_flush_lsn()", deadline).await?;
            row.lsn(0)
        })
        .await
    }

    /// Returns a position that the quorum holds: every commit that returned before this call is before it.
    pub async fn barrier(&self, deadline: Duration) -> Result<Lsn, InstanceError> {
        within(BARRIER, deadline, async { Waiter::open(&self.inner, deadline).await?.pass(BARRIER).await })
            .await
    }
}

impl Inner {
    async fn set_sync_names(self: &Arc<Self>, names: &str) -> Result<(), InstanceError> {
        const WHAT: &str = "setting the sync names";
        let _in_order = self.reconfiguring.lock().await;
        let Some(pid) = self.process.borrow().pid() else { return Err(InstanceError::NotRunning) };
        let in_force = (pid, names.to_owned());
        if self.sync_names_in_force.lock().as_ref() == Some(&in_force) {
            return Ok(());
        }
        let (inner, wanted) = (self.clone(), names.to_owned());
        *self.sync_names_in_force.lock() = None;
        *self.sync_names.lock() = names.to_owned();
        blocking(WHAT, move || inner.settings(&wanted).write_daemon_file(&inner.user)).await?;
        self.reload();
        // No session can begin before a promotion, and `promote` checks the names when it can.
        if self.without_sql.is_active() {
            return Ok(());
        }
        // The postmaster reloads before it signals its children, so new sessions have any value that an
        // existing one shows.
        let session = self.sessions.quick(SYNC_NAMES_DEADLINE).await?;
        let began = Instant::now();
        while session.row(WHAT, "SHOW synchronous_standby_names").await?.text(0)
            != Some(sync_names_setting(names))
        {
            pause_poll(RELOAD_POLL, began.elapsed()).await;
        }
        self.sessions.keep(session);
        *self.sync_names_in_force.lock() = Some(in_force);
        Ok(())
    }

    /// An abandoned promotion may have finished since.
    async fn promotion_is_logged_if_primary(&self) -> Result<(), InstanceError> {
        if self.paths.promoting.exists() && !self.is_in_recovery(TERMINATE_DEADLINE).await? {
            self.promotion_is_logged().await?;
        }
        Ok(())
    }

    async fn write_epoch_row(
        &self,
        epoch: Epoch,
        uuid: Uuid,
        deadline: Duration,
    ) -> Result<(), InstanceError> {
        let known = self.sessions.row(EPOCH, EPOCH_ROW, deadline).await?;
        if epoch_of(&known, 0)? == epoch {
            return Ok(());
        }
        let Epoch { data_loss, primary, config } = epoch;
        // Updates the current epoch and records the term with its timeline. A timeline's first row also
        // stores the transaction id horizon (see `super::promote`).
        let horizon = self.horizon.lock().unwrap_or(-1);
        let update = format!(
            "WITH now AS ( \
                 UPDATE quorate.epoch SET data_loss = {data_loss}, primary_epoch = {primary}, \
                     config = {config}, uuid = '{uuid}' \
                 WHERE (data_loss, primary_epoch, config) <= ({data_loss}, {primary}, {config}) \
                 RETURNING the_row \
             ), ever AS ( \
                 INSERT INTO quorate.reigns \
                 SELECT {data_loss}, {primary}, line, CASE \
                     WHEN EXISTS (SELECT FROM quorate.reigns WHERE timeline = line) THEN NULL \
                     ELSE {horizon} END \
                 FROM now, CAST(('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32) AS int8) line \
                 ON CONFLICT DO NOTHING \
             ), old AS ( \
                 DELETE FROM quorate.reigns WHERE (data_loss, primary_epoch) < ( \
                     SELECT data_loss, primary_epoch FROM quorate.reigns \
                     ORDER BY data_loss DESC, primary_epoch DESC OFFSET {MAX_TERMS} - 1 LIMIT 1) \
             ) SELECT the_row FROM now"
        );
        let _only_writer = self.epoch_writer.lock().await;
        let session = self.sessions.fresh(SqlPurpose::Local, deadline).await?;
        // A scan of the WAL must be able to read the row.
        session
            .rows(EPOCH, &format!("SET application_name = {EPOCH_WRITER}; SET wal_compression = off"))
            .await?;
        if !session.rows(EPOCH, &update).await?.is_empty() {
            return Ok(());
        }
        let found = epoch_of(&session.row(EPOCH, EPOCH_ROW).await?, 0)?;
        Err(InstanceError::EpochWentBack { found, wanted: epoch })
    }
}

/// A session for one synchronous commit. Dropping it terminates the backend, which would otherwise occupy a
/// connection until a quorum responds. Such a commit is never reported as successful.
struct Waiter {
    inner: Arc<Inner>,
    session: SqlSession,
    backend: u32,
    waiting: bool,
}

impl Waiter {
    async fn open(inner: &Arc<Inner>, deadline: Duration) -> Result<Waiter, InstanceError> {
        let session = inner.sessions.fresh(SqlPurpose::Unbounded, deadline).await?;
        let name = format!("SET application_name = {WAITER}; SELECT pg_backend_pid()");
        let backend = session.row(BARRIER, &name).await?.get(0)?;
        Ok(Waiter { inner: inner.clone(), session, backend, waiting: false })
    }

    async fn pass(mut self, what: &'static str) -> Result<Lsn, InstanceError> {
        const COMMIT: &str = "BEGIN; SET LOCAL synchronous_commit = on; \
            SELECT pg_logical_emit_message(true, 'quorate', 'barrier'); COMMIT";
        let names = SyncStandbyNames::parse(&self.inner.sync_names.lock().clone())?;
        self.waiting = true;
        let outcome = self.session.row(what, COMMIT).await;
        self.waiting = false;
        // The end of the message, which is before the end of its commit.
        let lsn = outcome?.lsn(0)?;
        // Near wraparound, every transaction is warned of that.
        if let Some(warning) =
            self.session.take_warnings().into_iter().rfind(|warning| !log_filter::is_of_wraparound(warning))
        {
            return Err(InstanceError::Unconfirmed { what, detail: warning });
        }
        let mut flushed = Vec::new();
        for row in self.session.rows(what, FLUSHED).await? {
            flushed.push((row.text(0).unwrap_or_default().to_owned(), row.lsn(1)?));
        }
        if !names.is_met(&flushed, lsn) {
            let detail = format!("too few of the named standbys say that they have {lsn}");
            return Err(InstanceError::Unconfirmed { what, detail });
        }
        Ok(lsn)
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        if !self.waiting {
            return;
        }
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let (inner, backend) = (self.inner.clone(), self.backend);
        spawn_once_on("instance.end_barrier", &runtime, async move {
            let end = format!(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
                 WHERE pid = {backend} AND application_name = '{WAITER}' AND usename = current_user"
            );
            // If this fails, the instance has stopped or is about to be stopped.
            let _ = inner.sessions.rows("ending a barrier", &end, TERMINATE_DEADLINE).await;
        });
    }
}
