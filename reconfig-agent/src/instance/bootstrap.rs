//! Creates a database's first replica.
//!
//! All commits here are local. That is safe because no client can connect yet, and the other replicas are
//! ready only when they have the result.

use super::base_backup::SEED_DEADLINE;
use super::error::InstanceError;
use super::files::{self, Durability, FileSystem, blocking};
use super::first_data::{self, FIRST_EPOCH};
use super::image::BLANK_DATABASE;
use super::lifecycle::{START_DEADLINE, StartRole};
use super::process;
use super::restore::{self, RestoreSource};
use super::session::{SqlPurpose, SqlSession};
use super::settings::SUPERUSER;
use super::write_watch::until_unwritten;
use super::{Inner, Instance, StopMode, tool};
use crate::tunnel::REWIND_USER;
use quorate_model::Epoch;
use quorate_model::configuration::{CLOSE_SETTINGS_VIEW, SENTINEL_SYNC_NAMES};
use quorate_model::imports::SUBSCRIPTION;
use quorate_model::tenants::{DEFAULT_CTYPE, SERVER_DATABASE, maintenance_database, unlist};
use quorate_sql::quote::{identifier, literal};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use uuid::Uuid;

/// How long initdb may write nothing.
const INITDB_DEADLINE: Duration = Duration::from_secs(120);
/// How long PostgreSQL may do nothing during the first start and the statements.
const IDLE_LIMIT: Duration = Duration::from_secs(60);
const STOP_DEADLINE: Duration = Duration::from_secs(2);

/// The parameters of a new database.
#[derive(Clone)]
pub struct Bootstrap {
    pub database_name: String,
    /// The tenant's login, owner of the database.
    pub login: String,
    /// The SCRAM verifier of the login's password.
    pub verifier: String,
    pub epoch: Epoch,
    pub uuid: Uuid,
    /// In force from the end of the bootstrap on.
    pub sync_names: String,
    /// Of `CREATE DATABASE`, with their values.
    pub options: Vec<(&'static str, String)>,
    /// The upper half of its first 64-bit transaction id.
    pub xid_epoch: u32,
    /// Every role may connect, as in PostgreSQL.
    pub is_public: bool,
    /// The socket directory of a primary on this node, whose database this one begins as a copy of.
    pub template: Option<PathBuf>,
    /// The template is a standby, of which it keeps everything but the name.
    pub is_drill: bool,
    pub restore: Option<RestoreSource>,
}

impl fmt::Debug for Bootstrap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bootstrap")
            .field("database_name", &self.database_name)
            .field("login", &self.login)
            .field("epoch", &self.epoch)
            .field("uuid", &self.uuid)
            .field("sync_names", &self.sync_names)
            .finish_non_exhaustive()
    }
}

impl Bootstrap {
    /// Whether it begins with another database's data.
    pub fn is_copy(&self) -> bool {
        self.template.is_some() || self.restore.is_some()
    }

    fn fits_image(&self) -> bool {
        let has_special_name = [SERVER_DATABASE, BLANK_DATABASE].contains(&self.database_name.as_str());
        let has_first_epochs = self.epoch == FIRST_EPOCH && self.xid_epoch == 0;
        !self.is_copy() && self.options.is_empty() && has_first_epochs && !has_special_name
    }

    fn check(&self, maintenance_database: &str) -> Result<(), InstanceError> {
        let reserved_databases = [maintenance_database, "template0", "template1"];
        if reserved_databases.contains(&self.database_name.as_str()) {
            let name = self.database_name.clone();
            return Err(InstanceError::Reserved { kind: "database", name });
        }
        let reserved_login = matches!(self.login.as_str(), SUPERUSER | REWIND_USER | "public" | "none");
        if reserved_login || self.login.starts_with("pg_") {
            return Err(InstanceError::Reserved { kind: "login", name: self.login.clone() });
        }
        Ok(())
    }
}

impl Instance {
    /// Creates the database and leaves the instance running as its primary. Wipes an unfinished attempt, but
    /// refuses a complete directory.
    pub async fn bootstrap(&self, wanted: &Bootstrap) -> Result<(), InstanceError> {
        wanted.check(maintenance_database(&self.inner.paths.sockets))?;
        let _only_one = self.inner.lifecycle.lock().await;
        if self.is_complete() {
            return Err(InstanceError::AlreadyComplete);
        }
        process::stop(&self.inner, StopMode::Immediate, STOP_DEADLINE).await?;
        let disk = self.inner.wipe().await?;
        self.inner.pg.select()?;
        if let Some(warning) = quorate_model::postgres::untested(self.inner.pg.version().major) {
            return Err(InstanceError::UntestedMajor(warning));
        }
        let is_from_image = wanted.fits_image() && self.inner.create_from_image().await?;
        match (&wanted.restore, &wanted.template) {
            (Some(source), _) => self.inner.replay(source.copy.as_ref(), None).await?,
            (None, Some(sockets)) => {
                let command = self.base_backup(sockets, None);
                tool::run("pg_basebackup", command, SEED_DEADLINE, |_| self.inner.note_progress()).await?
            }
            (None, None) if is_from_image => {}
            (None, None) => {
                self.inner.initdb().await?;
                self.inner.set_xid_epoch(wanted.xid_epoch).await?;
            }
        }
        if wanted.database_name == SERVER_DATABASE && wanted.restore.is_none() {
            self.inner.rename_maintenance_database().await?;
        }
        *self.inner.sync_names.lock() = SENTINEL_SYNC_NAMES.to_owned();
        self.inner.prepare(StartRole::Primary).await?;
        process::launch(&self.inner).await?;
        let filled = async {
            // A copy of a standby replays all WAL since that one's last restartpoint.
            let start = self.inner.wait_until_answering(START_DEADLINE);
            self.inner.while_working("starting the instance", IDLE_LIMIT, start).await?;
            self.inner
                .while_working("making the database", IDLE_LIMIT, self.inner.fill(wanted, is_from_image))
                .await
        };
        if let Err(error) = filled.await {
            // It must not pass for a primary that is ready.
            process::stop(&self.inner, StopMode::Immediate, STOP_DEADLINE).await?;
            // Another attempt would fetch the same data, for as long again.
            return Err(if wanted.restore.is_some() {
                InstanceError::NotRestored(error.to_string())
            } else {
                error
            });
        }
        self.set_sync_names(&wanted.sync_names).await?;
        match is_from_image {
            true => self.inner.mark_complete("image", None).await,
            false => self.inner.mark_complete("bootstrap", Some(disk)).await,
        }
    }
}

impl Inner {
    /// Durably removes the `complete` marker, then empties the data directory. Returns the file system for
    /// [`Inner::mark_complete`], opened before any new data is written.
    pub async fn wipe(self: &Arc<Self>) -> Result<FileSystem, InstanceError> {
        let inner = self.clone();
        blocking("wiping the data directory", move || {
            inner.paths.prepare(&inner.user)?;
            super::orphan::clear(&inner.paths)?;
            files::remove_durably(&inner.paths.complete)?;
            files::remove(&inner.paths.promoting)?;
            files::remove_tree(&inner.paths.data)?;
            inner.paths.remove_wal_home()?;
            *inner.storage_failure.lock() = None;
            *inner.image_origin.lock() = None;
            inner.paths.forget_faults()?;
            inner.paths.prepare(&inner.user)?;
            FileSystem::open(&inner.paths.data)
        })
        .await
    }

    /// Writes the `complete` marker, after flushing the disk that has unflushed data.
    pub async fn mark_complete(
        self: &Arc<Self>,
        how: &'static str,
        unflushed: Option<FileSystem>,
    ) -> Result<(), InstanceError> {
        let inner = self.clone();
        blocking("marking the data complete", move || {
            if let Some(disk) = unflushed {
                disk.sync()?;
                inner.sync_wal_disk()?;
            }
            let text = format!("{how} by PostgreSQL {}\n", inner.pg.version());
            files::replace(&inner.paths.complete, &text, Durability::Durable, None)
        })
        .await
    }

    async fn initdb(&self) -> Result<(), InstanceError> {
        let command =
            first_data::initdb(&self.pg.bin("initdb"), self.pg.version(), &self.user, &self.paths.data);
        tokio::select! {
            ended = tool::run("initdb", command, SEED_DEADLINE, |_| ()) => ended,
            () = until_unwritten(&self.paths.data, INITDB_DEADLINE, || self.note_progress()) => {
                Err(InstanceError::Timeout { what: "the next write of initdb", after: INITDB_DEADLINE })
            }
        }
    }

    /// Rows hold only the lower half of a transaction id, so those of initdb stay visible.
    async fn set_xid_epoch(&self, epoch: u32) -> Result<(), InstanceError> {
        if epoch == 0 {
            return Ok(());
        }
        let program = self.pg.bin("pg_resetwal");
        let command = first_data::set_xid_epoch(&program, &self.user, &self.paths.data, epoch);
        let resetting = tool::run("pg_resetwal", command, START_DEADLINE, |_| ());
        self.while_working("pg_resetwal", INITDB_DEADLINE, resetting).await
    }

    /// Tells the watchers of [`Instance::seed_progress`] that work without a known size has advanced.
    pub(super) fn note_progress(&self) {
        self.seed.send_modify(|_| ());
    }

    /// Before the first start, because the probe connects to it at once.
    async fn rename_maintenance_database(&self) -> Result<(), InstanceError> {
        let rename =
            format!("ALTER DATABASE postgres RENAME TO {}", maintenance_database(&self.paths.sockets));
        let mut command =
            first_data::single_user(&self.pg.bin("postgres"), &self.user, &self.paths.data, &[rename]);
        command.arg("template1");
        let renaming = tool::run("postgres --single", command, START_DEADLINE, |_| ());
        self.while_working("postgres --single", INITDB_DEADLINE, renaming).await
    }

    async fn fill(self: &Arc<Self>, wanted: &Bootstrap, is_from_image: bool) -> Result<(), InstanceError> {
        let session = SqlSession::open(&self.paths.sockets, SqlPurpose::Local).await?;
        let maintenance = maintenance_database(&self.paths.sockets);
        if !is_from_image {
            let tables = first_data::daemon_tables(wanted.epoch, wanted.uuid, maintenance);
            session.rows("making the daemon's table", &tables).await?;
        }
        super::rewind::make_role(&session).await?;
        if wanted.is_copy() {
            // One of them may have the name that this database gets.
            session.rows("forgetting the source's list of databases", &unlist("true")).await?;
            // A copy must not take the changes that are meant for an import. Until now, no commit of its worker could end.
            let stop = format!(
                "BEGIN; UPDATE pg_subscription SET subenabled = false WHERE subname = '{SUBSCRIPTION}'; COMMIT; \
                 SELECT pg_terminate_backend(pid) FROM pg_stat_subscription WHERE subname = '{SUBSCRIPTION}'"
            );
            session.rows("stopping the source's import", &stop).await?;
        }
        if wanted.template.is_some() {
            session.rows("forgetting the template's slots", "DROP TABLE IF EXISTS quorate.slots").await?;
        }

        if wanted.restore.is_some() || wanted.is_drill {
            let is_same_server = wanted.restore.as_ref().is_none_or(|source| source.is_same_server);
            restore::take_over(
                &session,
                is_same_server,
                &wanted.database_name,
                (&wanted.login, &wanted.verifier),
            )
            .await?;
        } else if wanted.template.is_some() {
            take_over_copy(&session, &self.paths.sockets, wanted).await?;
        } else {
            self.create_tenant(&session, wanted, is_from_image).await?;
        }
        if wanted.restore.is_none() && !wanted.is_drill {
            let inside =
                SqlSession::open_in(&wanted.database_name, &self.paths.sockets, SqlPurpose::Local).await?;
            inside.rows("closing the view pg_settings", CLOSE_SETTINGS_VIEW).await?;
        }
        if is_from_image {
            // The image's checkpoint has the time of its build, and points back to WAL that no replica has.
            session.rows("the first checkpoint", "CHECKPOINT").await?;
        }
        self.admit_roles(&session).await
    }

    async fn create_tenant(
        &self,
        session: &SqlSession,
        wanted: &Bootstrap,
        is_from_image: bool,
    ) -> Result<(), InstanceError> {
        session.set_secret("quorate.verifier", &wanted.verifier).await?;
        let login = literal(&wanted.login);
        let attributes = self.pg.version().tenant_role_attributes();
        let role = format!(
            "DO $do$ BEGIN
                 EXECUTE pg_catalog.format('CREATE ROLE %I {attributes} PASSWORD %L',
                     {login}, pg_catalog.current_setting('quorate.verifier'));
             END $do$"
        );
        session.rows("making the tenant's login", &role).await?;

        let name = identifier(&wanted.database_name);
        let owner = identifier(&wanted.login);
        let create = async |options: &[(&str, String)]| {
            let options = options.iter().map(|(option, value)| format!(" {option} {}", literal(value)));
            let sql = format!(
                "CREATE DATABASE {name} OWNER {owner} TEMPLATE template0{}",
                String::from_iter(options)
            );
            session.rows("making the tenant's database", &sql).await
        };
        let created = match wanted.options.is_empty() {
            _ if is_from_image => {
                let rename = format!(
                    "ALTER DATABASE {BLANK_DATABASE} RENAME TO {name}; ALTER DATABASE {name} OWNER TO {owner}"
                );
                session.rows("naming the tenant's database", &rename).await
            }
            true => match create(&[("lc_ctype", DEFAULT_CTYPE.to_owned())]).await {
                Err(error) if is_refusal(&error) => {
                    tracing::warn!(%error, "without the locale {DEFAULT_CTYPE}, the database knows only ASCII's letters");
                    create(&[]).await
                }
                created => created,
            },
            false => create(&wanted.options).await,
        };
        created.map_err(|error| match &error {
            InstanceError::Sql { message, .. } if is_refusal(&error) => {
                InstanceError::NotCreated(message.clone())
            }
            _ => error,
        })?;
        if !wanted.is_public {
            let revoke = format!("REVOKE CONNECT, TEMPORARY ON DATABASE {name} FROM PUBLIC");
            session.rows("closing the tenant's database", &revoke).await?;
        }
        Ok(())
    }
}

/// Whether PostgreSQL objects to the statement itself.
fn is_refusal(error: &InstanceError) -> bool {
    matches!(error, InstanceError::Sql { sqlstate, .. } if ["22", "42", "0A"].iter().any(|class| sqlstate.starts_with(class)))
}

/// Leaves of the template what `CREATE DATABASE` copies: the content, but no owner, privileges or settings.
async fn take_over_copy(
    session: &SqlSession,
    sockets: &Path,
    wanted: &Bootstrap,
) -> Result<(), InstanceError> {
    const WHAT: &str = "taking the template's copy over";
    const FORMER: &str = "SELECT datname, oid FROM pg_database \
        WHERE datname NOT IN (current_database(), 'template0', 'template1') ORDER BY oid LIMIT 1";
    let found = session.row(WHAT, FORMER).await?;
    let (former, oid) = (found.get::<String>(0)?, found.get::<u32>(1)?);
    // They had not committed when the copy was made, and their coordinator knows only the template.
    let inside = SqlSession::open_in(&former, sockets, SqlPurpose::Local).await?;
    for prepared in inside.rows(WHAT, "SELECT gid FROM pg_prepared_xacts").await? {
        inside.rows(WHAT, &format!("ROLLBACK PREPARED {}", literal(&prepared.get::<String>(0)?))).await?;
    }
    drop(inside);
    let former = identifier(&former);
    let name = identifier(&wanted.database_name);
    let owner = identifier(&wanted.login);
    session.set_secret("quorate.verifier", &wanted.verifier).await?;
    let sql = format!(
        "ALTER DATABASE {former} RENAME TO {name};
         ALTER DATABASE {name} OWNER TO {owner};
         ALTER DATABASE {name} CONNECTION LIMIT -1 IS_TEMPLATE false;
         COMMENT ON DATABASE {name} IS NULL;
         UPDATE pg_database SET datacl = NULL WHERE oid = {oid};
         DELETE FROM pg_shdepend WHERE (classid, objid, deptype) = ('pg_database'::regclass, {oid}, 'a');
         DELETE FROM pg_db_role_setting WHERE setdatabase = {oid};
         DO $do$ BEGIN EXECUTE format('ALTER ROLE %I PASSWORD %L', {}, current_setting('quorate.verifier')); END $do$",
        literal(&wanted.login)
    );
    session.rows(WHAT, &sql).await?;
    // A scan of the files or of the log must not find the template's epoch.
    session.rows(WHAT, "CHECKPOINT").await.map(drop)
}
