//! Restores a throwaway copy beside a replica, and checks it. It has no gate and no tunnel, so no client reaches it.

use super::error::InstanceError;
use super::lifecycle::{START_DEADLINE, StartRole};
use super::paths::Paths;
use super::restore::{ArchivedCopy, set_niceness};
use super::session::{SqlPurpose, SqlSession};
use super::{Inner, Instance, process};
use quorate_model::ReplicaId;
use quorate_model::tenants::{SERVER_DATABASE, maintenance_database};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// Among the replicas' directories, to be on their disk.
pub const PROOF_DIRECTORY: &str = "proof";
/// The map gives no replica this id. A node runs one proof at a time.
const REPLICA: ReplicaId = ReplicaId(0);
const NICENESS: Option<i32> = Some(10);
/// How long PostgreSQL may do nothing during the start and the checks.
const IDLE_LIMIT: Duration = Duration::from_secs(600);
const WHAT: &str = "checking the restored copy";

#[derive(Clone, Copy, Debug)]
pub struct ProvedCopy {
    /// Until the copy answered.
    pub restore: Duration,
    pub relations: usize,
}

impl Instance {
    /// `None` if it was stopped. The copy is deleted in any case, so the future must not be dropped.
    pub async fn prove(
        &self,
        copy: &dyn ArchivedCopy,
        stop: &CancellationToken,
    ) -> Option<Result<ProvedCopy, InstanceError>> {
        let scratch = match self.scratch_instance() {
            Ok(scratch) => scratch,
            Err(error) => return Some(Err(error)),
        };
        let proved = stop.run_until_cancelled(scratch.restore_and_check(copy)).await;
        if let Err(error) = scratch.destroy().await {
            tracing::warn!(%error, "the copy of a proof could not be deleted");
        }
        proved
    }

    fn scratch_instance(&self) -> Result<Instance, InstanceError> {
        let inner = &self.inner;
        let [replicas, run] =
            [&inner.paths.root, &inner.paths.sockets].map(|path| path.parent().unwrap_or(Path::new("/")));
        let directory = replicas.join(PROOF_DIRECTORY);
        super::files::make_directory(&directory, 0o711)?;
        let paths = Paths::new(&directory, run, REPLICA);
        let mut paths =
            paths.map_err(|error| InstanceError::Protocol { what: WHAT, detail: error.to_string() })?;
        if maintenance_database(&inner.paths.sockets) != SERVER_DATABASE {
            paths = paths.of_server_database();
        }
        let (programs, user, limits) = (inner.pg.installations(), inner.user.clone(), inner.limits.clone());
        let scratch = Instance::new(programs, user, inner.database, REPLICA, paths, limits);
        scratch.request_capacity(self.capacity());
        // These workers would run a tenant's code beside the daemon's functions as they were in the backup.
        let no_workers = [("autovacuum", "off"), ("max_logical_replication_workers", "0")];
        scratch
            .request_parameters(no_workers.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
        Ok(scratch)
    }

    async fn restore_and_check(&self, copy: &dyn ArchivedCopy) -> Result<ProvedCopy, InstanceError> {
        let (inner, began) = (&self.inner, Instant::now());
        inner.wipe().await?;
        inner.replay(copy, NICENESS).await?;
        inner.prepare(StartRole::Primary).await?;
        process::launch(inner).await?;
        set_niceness(inner.process.borrow().pid(), NICENESS);
        let start = inner.wait_until_answering(START_DEADLINE);
        inner.while_working("starting the restored copy", IDLE_LIMIT, start).await?;
        let restore = began.elapsed();
        let relations = check(inner).await?;
        Ok(ProvedCopy { restore, relations })
    }
}

/// Reads every table, and with amcheck checks the structure of tables and B-trees. No statement is planned over the
/// tenant's tables, because the planner would run the tenant's functions as a superuser.
async fn check(inner: &Inner) -> Result<usize, InstanceError> {
    const TENANT: &str = "SELECT datname, EXISTS (SELECT FROM pg_available_extensions WHERE name = 'amcheck'), \
            (SELECT count(*) FROM quorate.reigns) \
        FROM pg_database WHERE datname NOT IN (current_database(), 'template0', 'template1') ORDER BY oid LIMIT 1";
    const PREPARE: &str = "SET log_min_messages = panic; \
        SELECT set_config(name, '0', false) FROM pg_show_all_settings() WHERE name LIKE '%\\_timeout' AND context = 'user'";
    const AMCHECK: &str =
        "DROP EXTENSION IF EXISTS amcheck CASCADE; CREATE EXTENSION amcheck SCHEMA pg_catalog";
    // What a prepared transaction has locked cannot be read.
    const RELATIONS: &str = "SELECT c.oid, c.oid::regclass, c.relkind FROM pg_class c \
            JOIN pg_am a ON a.oid = c.relam LEFT JOIN pg_index i ON i.indexrelid = c.oid \
        WHERE c.relpersistence = 'p' AND (a.amname = 'heap' AND c.relkind IN ('r', 'm', 't') \
            OR a.amname = 'btree' AND c.relkind = 'i' AND i.indisvalid AND i.indisready AND i.indislive) \
            AND NOT ARRAY[c.oid, i.indrelid] && ARRAY(SELECT relation FROM pg_locks \
                WHERE pid IS NULL AND mode = 'AccessExclusiveLock')";
    let sockets = &inner.paths.sockets;
    let prepare = async {
        let tenant = SqlSession::open(sockets, SqlPurpose::Local).await?.row(WHAT, TENANT).await?;
        let session = SqlSession::open_in(&tenant.get::<String>(0)?, sockets, SqlPurpose::Local).await?;
        session.rows(WHAT, PREPARE).await?;
        let has_amcheck = tenant.is_true(1)?;
        if has_amcheck {
            session.rows(WHAT, AMCHECK).await?;
        }
        let relations = session.rows(WHAT, RELATIONS).await?;
        Ok::<_, InstanceError>((session, has_amcheck, relations))
    };
    let (session, has_amcheck, relations) = inner.while_working(WHAT, IDLE_LIMIT, prepare).await?;
    for relation in &relations {
        let (oid, name) = (relation.get::<u32>(0)?, relation.get::<String>(1)?);
        let sql = match (relation.text(2), has_amcheck) {
            (Some("i"), true) => format!("SELECT NULL::text FROM bt_index_check({oid}::regclass)"),
            (_, true) => format!("SELECT msg FROM verify_heapam({oid}::regclass) LIMIT 1"),
            (Some("r"), false) => format!("COPY {name} TO '/dev/null' (FORMAT text)"),
            (_, false) => continue,
        };
        quorate_tasks::progress();
        let faults = inner.while_working(WHAT, IDLE_LIMIT, session.rows(WHAT, &sql)).await?;
        if let Some(fault) = faults.first().and_then(|row| row.text(0)) {
            return Err(InstanceError::NotRestored(format!(
                "{name} is corrupt in the restored copy: {fault}"
            )));
        }
    }
    Ok(relations.len())
}
