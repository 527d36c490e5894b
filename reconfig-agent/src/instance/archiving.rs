//! What an archiver needs of an instance: which log it has, a slot that keeps that log, and a session for base backups.

use super::Instance;
use super::error::InstanceError;
use super::paths::SOCKET_NAME;
use super::session::within;
use super::settings::SUPERUSER;
use super::wal::Segments;
use futures::future::BoxFuture;
use quorate_model::tenants::maintenance_database;
use quorate_model::{Epoch, Lsn};
use quorate_sql::quote::literal;
use quorate_tasks::spawn_once;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedRwLockReadGuard;
use tokio_postgres::{Client, Config, NoTls};

/// No replica has such a name, so [`Instance::ensure_slots`] leaves it alone.
const SLOT: &str = "quorate_archive";
const DEADLINE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
pub struct LogIdentity {
    pub major: u32,
    pub system: u64,
    pub segments: Segments,
    /// Where replay would begin after a crash.
    pub redo: Lsn,
}

impl Instance {
    /// A replica that is taken back after a drop has its id again, but another instance.
    pub fn is_same(&self, other: &Instance) -> bool {
        Arc::ptr_eq(&self.inner, &other.inner)
    }

    /// See [`crate::tunnel::StandbyStatus::flushed_in_term`]. It costs no query, and outlasts the postmaster.
    pub fn flushed_in_term(&self) -> Option<(Epoch, Lsn)> {
        self.inner.tunnel.get()?.flushed_in_term()
    }

    /// [`Instance::destroy`] waits some seconds for the guard.
    pub async fn hold_data(&self) -> OwnedRwLockReadGuard<()> {
        self.inner.readers.clone().read_owned().await
    }

    pub async fn log_identity(&self) -> Result<LogIdentity, InstanceError> {
        let control = self.inner.control_data().await?;
        let unknown =
            || InstanceError::Protocol { what: "pg_controldata", detail: "no such segments".to_owned() };
        Ok(LogIdentity {
            major: self.inner.pg.version().major,
            system: control.get("Database system identifier")?,
            segments: Segments::of(control.get("Bytes per WAL segment")?).ok_or_else(unknown)?,
            redo: control.get("Latest checkpoint's REDO location")?,
        })
    }

    /// Keeps the log from `from` on, as far as the instance has it and `max_slot_wal_keep_size` allows.
    pub async fn keep_log(&self, from: Lsn) -> Result<(), InstanceError> {
        let slot = format!("FROM pg_replication_slots WHERE slot_name = '{SLOT}'");
        self.arrange_archive_slot(format!(
            "SELECT pg_drop_replication_slot(slot_name) {slot} AND (wal_status = 'lost' OR restart_lsn IS NULL);
             SELECT pg_create_physical_replication_slot('{SLOT}', true) WHERE NOT EXISTS (SELECT {slot});
             SELECT pg_replication_slot_advance(slot_name, '{from}') {slot} AND restart_lsn < '{from}'"
        ))
        .await
    }

    pub async fn release_log(&self) -> Result<(), InstanceError> {
        let drop = format!(
            "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = '{SLOT}'"
        );
        self.arrange_archive_slot(drop).await
    }

    async fn arrange_archive_slot(&self, sql: String) -> Result<(), InstanceError> {
        // Each refused connection would be a line of its log.
        if self.inner.without_sql.is_active() {
            return Err(InstanceError::NotRunning);
        }
        self.inner.sessions.rows("arranging the archive's slot", &sql, DEADLINE).await.map(drop)
    }

    /// On a primary. Returns once a quorum has the point, which ends at the result.
    pub async fn create_restore_point(&self, name: &str) -> Result<Lsn, InstanceError> {
        let sql = format!("SELECT pg_create_restore_point({})", literal(name));
        let lsn = self.inner.sessions.row("creating a restore point", &sql, DEADLINE).await?.lsn(0)?;
        self.barrier(DEADLINE).await.map(|_| lsn)
    }

    /// A superuser's session, which ends with the client.
    pub fn backup_session(&self) -> BoxFuture<'_, Result<Client, InstanceError>> {
        Box::pin(async move {
            const WHAT: &str = "connecting for a base backup";
            let sockets = &self.inner.paths.sockets;
            within(WHAT, DEADLINE, async {
                let stream = quorate_transport::connect_unlinked(&sockets.join(SOCKET_NAME)).await;
                let stream = stream.map_err(|_| InstanceError::Lost { what: WHAT })?;
                let mut config = Config::new();
                config
                    .user(SUPERUSER)
                    .dbname(maintenance_database(sockets))
                    .application_name("quorate_backup");
                let connected = config
                    .options("-c search_path=pg_catalog -c statement_timeout=0 -c lock_timeout=0")
                    .connect_raw(stream, NoTls)
                    .await;
                let (client, connection) = connected.map_err(|error| InstanceError::sql(WHAT, &error))?;
                spawn_once("instance.sql_connection", connection);
                Ok(client)
            })
            .await
        })
    }
}
