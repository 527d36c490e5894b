//! Connections to an open gate's instance, for what the daemon does on behalf of a tenant.

use super::Gate;
use super::queries::{GateConnection, GateQueryError, connect_as};
use futures::future::BoxFuture;
use quorate_model::tenants::maintenance_database;

impl Gate {
    /// Without a database it is the daemon's own, and without a user the superuser. The caller bounds all waits.
    pub async fn connect(
        &self,
        database: Option<&str>,
        user: Option<&str>,
    ) -> Result<GateConnection, GateQueryError> {
        let open = self.passing().map_err(|why| GateQueryError::new(why.0))?;
        if user.is_some() {
            self.note_use();
        }
        let database = database.unwrap_or(maintenance_database(&open.socket));
        connect_as(user.unwrap_or("quorate"), open.generation, &open.socket, database).await
    }

    /// Reads one value in the daemon's database, on the connection that logins share. Returns `None` if the row or its
    /// table is missing, or a time cannot be parsed.
    pub fn read_text<'a>(
        &'a self,
        sql: &'a str,
        parameter: &'a str,
    ) -> BoxFuture<'a, Result<Option<String>, String>> {
        Box::pin(async move {
            let open = self.passing().map_err(|why| why.0)?;
            self.queries.text(open.generation, &open.socket, sql, parameter).await.map_err(|error| {
                tracing::info!(database = %self.database(), %error, "a primary did not answer its gate");
                "the server does not answer".to_owned()
            })
        })
    }

    /// Whether what was read on that connection may be acted on (safety:fresh-reads).
    pub async fn vouches_for(&self, connection: &GateConnection) -> bool {
        self.wait_until_releasable(connection.generation, tokio::time::Instant::now()).await
    }
}
