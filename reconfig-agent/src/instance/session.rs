//! The daemon's superuser connections over an instance's private socket, with a pinned search path. They use
//! simple queries, which need one round trip and no catalog lookups.

use super::error::InstanceError;
use super::paths::SOCKET_NAME;
use super::settings::SUPERUSER;
use futures::future::{BoxFuture, poll_fn};
use parking_lot::Mutex;
use quorate_model::Lsn;
use quorate_model::tenants::maintenance_database;
use quorate_tasks::spawn_once;
use quorate_transport::connect_unlinked;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio_postgres::{AsyncMessage, Client, Config, NoTls, SimpleQueryMessage};

/// Quick statements end on the server too when their caller has given up.
const STATEMENT_TIMEOUT_MS: u32 = 5_000;
const MAX_WARNINGS: usize = 1_000;
const MAX_WARNING_CHARS: usize = 2_000;

/// What a connection is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SqlPurpose {
    /// Short statements with the server's own deadline.
    Quick,
    /// No server timeout: one that fires during a quorum wait makes the commit report success.
    Unbounded,
    /// Commits without waiting for a quorum.
    Local,
}

impl SqlPurpose {
    fn options(self) -> String {
        let rest = match self {
            SqlPurpose::Quick => format!("-c statement_timeout={STATEMENT_TIMEOUT_MS}"),
            SqlPurpose::Unbounded => "-c statement_timeout=0".to_owned(),
            SqlPurpose::Local => "-c statement_timeout=0 -c synchronous_commit=local".to_owned(),
        };
        format!(
            "-c search_path=pg_catalog -c role=none -c idle_in_transaction_session_timeout=0 \
             -c default_transaction_read_only=off -c local_preload_libraries= -c lock_timeout=0 {rest}"
        )
    }
}

/// One connection. Dropping it closes the socket; a statement that waits goes on waiting on the server.
pub struct SqlSession {
    client: Client,
    warnings: Arc<Mutex<Vec<String>>>,
    /// The statements of [`SqlSession::repeated`], each named by its place.
    prepared: tokio::sync::Mutex<Vec<&'static str>>,
    driver: JoinHandle<()>,
}

impl Drop for SqlSession {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

impl SqlSession {
    pub async fn open(sockets: &Path, purpose: SqlPurpose) -> Result<SqlSession, InstanceError> {
        SqlSession::open_as(SUPERUSER, "quorate", sockets, purpose).await
    }

    /// Connects to `database` instead of the maintenance database.
    pub async fn open_in(
        database: &str,
        sockets: &Path,
        purpose: SqlPurpose,
    ) -> Result<SqlSession, InstanceError> {
        SqlSession::connect(SUPERUSER, database, "quorate", sockets, purpose.options()).await
    }

    /// Logs in to `database` and out again. No library or trigger runs, since it could raise any error.
    pub(super) async fn check_login(
        database: &str,
        sockets: &Path,
        has_login_triggers: bool,
    ) -> Result<(), InstanceError> {
        let no_triggers = if has_login_triggers { " -c event_triggers=off" } else { "" };
        let options = SqlPurpose::Local.options() + " -c session_preload_libraries=" + no_triggers;
        SqlSession::connect(SUPERUSER, database, "quorate", sockets, options).await.map(drop)
    }

    pub async fn open_as(
        user: &str,
        application: &str,
        sockets: &Path,
        purpose: SqlPurpose,
    ) -> Result<SqlSession, InstanceError> {
        SqlSession::connect(user, maintenance_database(sockets), application, sockets, purpose.options())
            .await
    }

    fn connect<'a>(
        user: &'a str,
        database: &'a str,
        application: &'a str,
        sockets: &'a Path,
        options: String,
    ) -> BoxFuture<'a, Result<SqlSession, InstanceError>> {
        Box::pin(async move {
            const WHAT: &str = "connecting to the instance";
            let stream = connect_unlinked(&sockets.join(SOCKET_NAME)).await;
            let stream = stream.map_err(|_| InstanceError::Lost { what: WHAT })?;
            // A tenant's event triggers must not run as the superuser.
            let no_triggers = if user == SUPERUSER { " -c session_replication_role=replica" } else { "" };
            let (client, mut connection) = Config::new()
                .user(user)
                .dbname(database)
                .application_name(application)
                .options(options + no_triggers)
                .connect_raw(stream, NoTls)
                .await
                .map_err(|e| InstanceError::sql(WHAT, &e))?;
            let warnings = Arc::new(Mutex::new(Vec::new()));
            let heard = warnings.clone();
            // Notices are delivered before the result that follows them, so a caller with the result sees them.
            let driver = spawn_once("instance.sql_connection", async move {
                while let Some(Ok(message)) = poll_fn(|cx| connection.poll_message(cx)).await {
                    if let AsyncMessage::Notice(notice) = message
                        && !matches!(notice.severity(), "NOTICE" | "INFO" | "LOG" | "DEBUG")
                    {
                        // A tenant's function can warn without end.
                        let mut heard = heard.lock();
                        if heard.len() < MAX_WARNINGS {
                            heard.push(notice.message().chars().take(MAX_WARNING_CHARS).collect());
                        }
                    }
                }
            });
            Ok(SqlSession { client, warnings, prepared: Default::default(), driver })
        })
    }

    /// Runs statements and returns the rows of all of them.
    pub async fn rows(&self, what: &'static str, sql: &str) -> Result<Vec<SqlRow>, InstanceError> {
        let messages = self.client.simple_query(sql).await.map_err(|e| InstanceError::sql(what, &e))?;
        let rows = messages.into_iter().filter_map(|message| match message {
            SimpleQueryMessage::Row(row) => {
                let values = (0..row.len()).map(|i| row.get(i).map(str::to_owned)).collect();
                Some(SqlRow { what, values })
            }
            _ => None,
        });
        Ok(rows.collect())
    }

    pub async fn row(&self, what: &'static str, sql: &str) -> Result<SqlRow, InstanceError> {
        last_row(what, self.rows(what, sql).await?)
    }

    /// For a query that is asked all the time: planning it would cost more than running it. A session whose first
    /// run of a query fails or is dropped must not be used again.
    pub async fn repeated(
        &self,
        what: &'static str,
        sql: &'static str,
    ) -> Result<Vec<SqlRow>, InstanceError> {
        let mut prepared = self.prepared.lock().await;
        if let Some(at) = prepared.iter().position(|known| *known == sql) {
            return self.rows(what, &format!("EXECUTE q{at}")).await;
        }
        let at = prepared.len();
        let rows = self.rows(what, &format!("PREPARE q{at} AS {sql}; EXECUTE q{at}")).await?;
        prepared.push(sql);
        Ok(rows)
    }

    pub async fn repeated_row(&self, what: &'static str, sql: &'static str) -> Result<SqlRow, InstanceError> {
        last_row(what, self.repeated(what, sql).await?)
    }

    /// Hands a secret over as a parameter, so that no log of statements on either side shows it.
    pub async fn set_secret(&self, name: &str, value: &str) -> Result<(), InstanceError> {
        use tokio_postgres::types::Type;
        self.client
            .query_typed(
                "SELECT pg_catalog.set_config($1, $2, false)",
                &[(&name, Type::TEXT), (&value, Type::TEXT)],
            )
            .await
            .map(|_| ())
            .map_err(|e| InstanceError::sql("handing over a secret", &e))
    }

    /// Warnings received since the last call.
    pub fn take_warnings(&self) -> Vec<String> {
        std::mem::take(&mut *self.warnings.lock())
    }

    pub fn is_closed(&self) -> bool {
        self.client.is_closed()
    }
}

/// A row of text values.
pub struct SqlRow {
    what: &'static str,
    values: Vec<Option<String>>,
}

impl SqlRow {
    pub fn text(&self, column: usize) -> Option<&str> {
        self.values.get(column)?.as_deref()
    }

    /// A value that may be null.
    pub fn maybe<T: std::str::FromStr>(&self, column: usize) -> Result<Option<T>, InstanceError> {
        let Some(text) = self.text(column) else { return Ok(None) };
        text.parse().map(Some).map_err(|_| self.unexpected(column))
    }

    pub fn get<T: std::str::FromStr>(&self, column: usize) -> Result<T, InstanceError> {
        self.maybe(column)?.ok_or_else(|| self.unexpected(column))
    }

    pub fn lsn(&self, column: usize) -> Result<Lsn, InstanceError> {
        self.get(column)
    }

    pub fn is_true(&self, column: usize) -> Result<bool, InstanceError> {
        match self.text(column) {
            Some("t") => Ok(true),
            Some("f") => Ok(false),
            _ => Err(self.unexpected(column)),
        }
    }

    fn unexpected(&self, column: usize) -> InstanceError {
        let detail = format!("column {column} is {:?}", self.text(column));
        InstanceError::Protocol { what: self.what, detail }
    }
}

pub fn last_row(what: &'static str, mut rows: Vec<SqlRow>) -> Result<SqlRow, InstanceError> {
    rows.pop().ok_or_else(|| InstanceError::Protocol { what, detail: "no row".to_owned() })
}

/// Bounds a step in time.
pub async fn within<T>(
    what: &'static str,
    deadline: Duration,
    work: impl Future<Output = Result<T, InstanceError>>,
) -> Result<T, InstanceError> {
    match tokio::time::timeout(deadline, work).await {
        Ok(result) => result,
        Err(_) => Err(InstanceError::Timeout { what, after: deadline }),
    }
}
