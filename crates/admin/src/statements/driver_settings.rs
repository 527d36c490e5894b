//! `SET` and `SHOW` of PostgreSQL settings. Drivers send them; they have no effect here.

use super::StatementSpec;
use crate::language::cursor::{Exposure, TokenCursor};
use crate::result::{Column, StatementResult, text};
use crate::statement::{AdminStatement, SharedStatement, StatementContext};
use quorate_model::SqlError;
use std::sync::Arc;

pub const SET: StatementSpec = StatementSpec::for_drivers(&["SET"], |cursor| {
    let _ = cursor.accept("SESSION") || cursor.accept("LOCAL");
    let is_zone = cursor.accept("TIMEZONE") || cursor.accept("TIME");
    let is_utc = |word: &str| {
        ["utc", "gmt", "default", "local"]
            .iter()
            .any(|zone| word.to_lowercase().trim_end_matches(['\'', '"']).ends_with(zone))
    };
    let at = cursor.at();
    let mut last = "";
    while let Some(lexeme) = cursor.peek() {
        last = &lexeme.raw;
        cursor.skip();
    }
    cursor.classify(at, Exposure::Secret);
    Ok(if is_zone && !is_utc(last) { Arc::new(OtherTimeZone) } else { Arc::new(Ignored("SET")) })
});
pub const RESET: StatementSpec = StatementSpec::for_drivers(&["RESET"], |cursor| ignore(cursor, "RESET"));
pub const DISCARD: StatementSpec =
    StatementSpec::for_drivers(&["DISCARD"], |cursor| ignore(cursor, "DISCARD ALL"));
/// psycopg sends it after a `DROP` or an `ALTER`, and does not use the names again.
pub const DEALLOCATE: StatementSpec =
    StatementSpec::for_drivers(&["DEALLOCATE"], |cursor| ignore(cursor, "DEALLOCATE"));

fn ignore(cursor: &mut TokenCursor<'_>, tag: &'static str) -> Result<SharedStatement, SqlError> {
    while cursor.peek().is_some() {
        cursor.skip();
    }
    Ok(Arc::new(Ignored(tag)))
}

#[derive(Debug)]
struct Ignored(&'static str);

impl AdminStatement for Ignored {
    async fn run(&self, _session: &StatementContext) -> Result<StatementResult, SqlError> {
        Ok(StatementResult::Done(self.0))
    }
}

#[derive(Debug)]
struct OtherTimeZone;

impl AdminStatement for OtherTimeZone {
    async fn run(&self, session: &StatementContext) -> Result<StatementResult, SqlError> {
        session
            .warn(
                "the time zone stays UTC here; give times with their offset, as in '14:02:11+01'".to_owned(),
            )
            .await;
        Ok(StatementResult::Done("SET"))
    }
}

macro_rules! settings {
    ($($name:ident = $value:expr),* $(,)?) => {
        const SETTINGS: &[(&str, &str, &[Column])] =
            &[$((stringify!($name), $value, &[text(stringify!($name), "The value.")])),*];
    };
}

settings! {
    server_version = crate::identity::SERVER_VERSION,
    server_version_num = crate::identity::SERVER_VERSION_NUM,
    server_encoding = "UTF8",
    client_encoding = "UTF8",
    standard_conforming_strings = "on",
    integer_datetimes = "on",
    is_superuser = "off",
    transaction_isolation = "read committed",
    default_transaction_isolation = "read committed",
    transaction_read_only = "off",
    default_transaction_read_only = "off",
    in_hot_standby = "off",
    search_path = "\"$user\", public",
    datestyle = "ISO, MDY",
    intervalstyle = "postgres",
    timezone = "Etc/UTC",
    statement_timeout = "0",
    lock_timeout = "0",
    idle_in_transaction_session_timeout = "0",
    max_identifier_length = "63",
    extra_float_digits = "1",
}

fn find(name: &str) -> Option<&'static (&'static str, &'static str, &'static [Column])> {
    SETTINGS.iter().find(|(known, ..)| known.eq_ignore_ascii_case(name))
}

pub fn is_known(name: &str) -> bool {
    find(name).is_some() || name == "transaction"
}

/// Reads the name that follows `SHOW`.
pub fn parse(cursor: &mut TokenCursor<'_>) -> Result<SharedStatement, SqlError> {
    let mut name = cursor.name("a setting")?;
    if name == "transaction" {
        cursor.keyword("ISOLATION")?;
        cursor.keyword("LEVEL")?;
        name = "transaction_isolation".to_owned();
    }
    cursor.end()?;
    let (_, value, columns) = find(&name).ok_or_else(|| {
        SqlError::unknown_object(format!("unrecognized configuration parameter \"{name}\""))
    })?;
    Ok(Arc::new(ShowSetting { columns, value }))
}

#[derive(Debug)]
struct ShowSetting {
    columns: &'static [Column],
    value: &'static str,
}

impl AdminStatement for ShowSetting {
    fn columns(&self) -> &'static [Column] {
        self.columns
    }

    async fn run(&self, _session: &StatementContext) -> Result<StatementResult, SqlError> {
        Ok(StatementResult::Rows { tag: "SHOW", columns: self.columns, rows: vec![vec![self.value.into()]] })
    }
}
