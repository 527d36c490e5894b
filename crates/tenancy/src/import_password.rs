//! Keeps the source's password out of an import's subscription, whose URL a tenant's function could read.
//!
//! The password is stored in the daemon's own database, so that it survives a failover. The worker reads it from a file.

use crate::errors::from_driver;
use quorate_model::SqlError;
use quorate_proxy::sql::quote::literal;
use tokio_postgres::Client;

/// `quorate_subscribe` writes the password here, as it stood in the URL. Backups and rebuilds skip the directory.
pub const HANDOVER_FILE: &str = "pg_stat_tmp/import_password";
/// This file has the format of `.pgpass`.
pub const PASSWORD_FILE: &str = "pg_stat_tmp/import_passfile";
/// A session runs this before any statement that has the password.
pub const UNRECORDED: &str = "SET log_statement = none; SET log_min_duration_statement = -1; \
    SET log_min_duration_sample = -1; SET log_transaction_sample_rate = 0; SET log_min_error_statement = panic; \
    SET pg_stat_statements.track = 'none'; SET pgaudit.log = 'none'";

/// Returns the URL for the worker. `client` is in the daemon's database.
///
/// Unless `may_hide`, the password stays in the URL, where a primary of release 0.9 needs it.
pub async fn worker_url(client: &Client, url: &str, may_hide: bool) -> Result<String, SqlError> {
    const CREATE: &str = "CREATE TABLE IF NOT EXISTS quorate.import_password (password text PRIMARY KEY)";
    const FIND: &str = "SELECT coalesce($1, (TABLE quorate.import_password), \
        rtrim(nullif(pg_read_file($2, 0, 65536, true), ''), chr(10)))";
    const STORE: &str = "WITH former AS (DELETE FROM quorate.import_password WHERE password <> $1) \
        INSERT INTO quorate.import_password VALUES ($1) ON CONFLICT DO NOTHING";
    let in_url = url.rsplit('&').find_map(|part| part.strip_prefix("password="));
    let bare = Vec::from_iter(url.split('&').filter(|part| !part.starts_with("password="))).join("&");
    client.batch_execute(&format!("{UNRECORDED}; {CREATE}")).await.map_err(from_driver)?;
    let found = client.query_one(FIND, &[&in_url, &HANDOVER_FILE]).await.map_err(from_driver)?;
    let Some(encoded) = found.get::<_, Option<&str>>(0) else {
        return Err(SqlError::unavailable(
            "a failover has lost the source's password; repeat the import's command",
        ));
    };
    client.execute(STORE, &[&encoded]).await.map_err(from_driver)?;
    let password = literal(&percent_encoding::percent_decode_str(encoded).decode_utf8_lossy());
    // libpq ignores a file with the mode that COPY would give it.
    let write = format!(
        "COPY (SELECT '*', '*', '*', '*', {password}) \
         TO PROGRAM 'rm -f {HANDOVER_FILE} {PASSWORD_FILE} && umask 077 && cat >{PASSWORD_FILE}' (DELIMITER ':', ENCODING 'UTF8')"
    );
    client.batch_execute(&write).await.map_err(from_driver)?;
    Ok(if may_hide { bare } else { format!("{bare}&password={encoded}") })
}

/// `client` is in the daemon's database.
pub async fn forget(client: &Client) -> Result<(), SqlError> {
    client.batch_execute("DROP TABLE IF EXISTS quorate.import_password").await.map_err(from_driver)
}
