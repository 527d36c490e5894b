//! Runs the SQL files that a database lacks.
//!
//! A file's row in `quorate_unit.scripts` is the first write of its own transaction. So it takes effect once, whatever is
//! killed, and a second run waits at that row.

use super::failure::{StepFailure, Stepped};
use super::replies::{cell, rows};
use crate::failure::hinted;
use anyhow::anyhow;
use futures::SinkExt;
use quorate_proxy::sql::quote::{identifier, literal, standard_literal};
use quorate_units::{DatabaseGoal, ScriptFile, UnitInstance};
use std::collections::BTreeMap;
use tokio_postgres::{Client, SimpleQueryMessage};

const TABLE: &str = "quorate_unit.scripts";
/// The row of the first data. No file has such a name.
const DATA: &str = "/data";
const COPY_PIECE_BYTES: usize = 64 << 10;

struct ScriptRun<'a> {
    client: &'a Client,
    instance: &'a UnitInstance,
    database: &'a str,
}

pub async fn run(client: &Client, instance: &UnitInstance, goal: &DatabaseGoal) -> Stepped<()> {
    let (run, scripts) = (ScriptRun { client, instance, database: &goal.name }, &goal.scripts);
    let applied = run.applied().await?;
    for file in lacking(&scripts.migrations, &applied)
        .map_err(|why| StepFailure::lasting(why.context(format!("in {}", goal.name))))?
    {
        run.once(&file.name, &file.checksum, std::slice::from_ref(file)).await?;
    }
    // Also without files, so that data which a later version adds is for new tenants only.
    if !applied.contains_key(DATA) {
        run.once(DATA, "", &scripts.data).await?;
    }
    for (verb, preposition, roles) in [("GRANT", "TO", &goal.connect), ("REVOKE", "FROM", &goal.barred)] {
        let Some(roles) =
            roles.iter().map(|role| identifier(role)).reduce(|all, next| format!("{all}, {next}"))
        else {
            continue;
        };
        client
            .batch_execute(&format!(
                "{verb} CONNECT, TEMPORARY ON DATABASE {} {preposition} {roles}",
                identifier(&goal.name)
            ))
            .await?;
    }
    for file in &scripts.check {
        client.batch_execute("BEGIN").await?;
        run.file(file, true).await?;
        client.batch_execute("ROLLBACK").await?;
    }
    Ok(())
}

/// `applied` has each script's checksum, and whether it has ended.
fn lacking<'f>(
    files: &'f [ScriptFile],
    applied: &BTreeMap<String, (String, bool)>,
) -> anyhow::Result<&'f [ScriptFile]> {
    for (name, (checksum, has_ended)) in applied.iter().filter(|(name, _)| *name != DATA) {
        let row = format!("WHERE name = {}", standard_literal(name));
        match files.iter().find(|file| file.name == *name) {
            _ if !has_ended => {
                return Err(hinted(
                    format!("{name} was begun without a transaction, and has not ended"),
                    format!(
                        "if no other run is at it, undo what it did and \
                     DELETE FROM {TABLE} {row}, or finish it and UPDATE {TABLE} SET ended_at = now() {row}"
                    ),
                ));
            }
            None => {
                return Err(hinted(
                    format!("{name} has run, and the unit no longer has it"),
                    format!(
                        "put the file back. If it was renamed, \
                     UPDATE {TABLE} SET name = 'NEW NAME' {row}. If it should never have run, \
                     repair what it did and DELETE FROM {TABLE} {row}"
                    ),
                ));
            }
            Some(file) if file.checksum != *checksum => {
                return Err(hinted(
                    format!("{name} has changed since it ran"),
                    format!(
                        "put the former text back, and add a new file. If the \
                     database already matches the new text, UPDATE {TABLE} SET checksum = '{}' {row}",
                        file.checksum
                    ),
                ));
            }
            Some(_) => {}
        }
    }
    let rest = &files[files.iter().take_while(|file| applied.contains_key(&file.name)).count()..];
    match rest.iter().find(|file| applied.contains_key(&file.name)) {
        Some(later) => Err(hinted(
            format!("{} comes before {}, which has run", rest[0].name, later.name),
            "give it a higher number",
        )),
        None => Ok(rest),
    }
}

impl ScriptRun<'_> {
    async fn applied(&self) -> Stepped<BTreeMap<String, (String, bool)>> {
        let exists = rows(
            self.client
                .simple_query(&format!("SELECT 1 WHERE pg_catalog.to_regclass('{TABLE}') IS NOT NULL"))
                .await?,
        );
        if exists.is_empty() {
            let create = format!(
                "CREATE SCHEMA IF NOT EXISTS quorate_unit; CREATE TABLE {TABLE} (name pg_catalog.text PRIMARY KEY, \
                 checksum pg_catalog.text NOT NULL, version bigint NOT NULL, \
                 began_at pg_catalog.timestamptz NOT NULL DEFAULT pg_catalog.now(), ended_at pg_catalog.timestamptz)"
            );
            self.client.batch_execute(&create).await?;
        }
        let all =
            rows(self.client.simple_query(&format!("SELECT name, checksum, ended_at FROM {TABLE}")).await?);
        Ok(all
            .iter()
            .map(|row| {
                (
                    cell(row, "name").to_owned(),
                    (cell(row, "checksum").to_owned(), !cell(row, "ended_at").is_empty()),
                )
            })
            .collect())
    }

    async fn once(&self, name: &str, checksum: &str, files: &[ScriptFile]) -> Stepped<()> {
        let (name, has_transaction) = (literal(name), files.iter().all(|file| file.has_transaction));
        let claim = format!(
            "{}INSERT INTO {TABLE} VALUES ({name}, {}, {}) ON CONFLICT DO NOTHING RETURNING 1",
            if has_transaction { "BEGIN; " } else { "" },
            literal(checksum),
            self.instance.version
        );
        if rows(self.client.simple_query(&claim).await?).is_empty() {
            return Err(StepFailure::passing(anyhow!("another run is applying the same migrations")));
        }
        for file in files {
            self.file(file, false).await?;
        }
        self.client
            .batch_execute(&format!(
                "RESET ROLE; UPDATE {TABLE} SET ended_at = pg_catalog.clock_timestamp() WHERE name OPERATOR(pg_catalog.=) {name}"
            ))
            .await?;
        if has_transaction {
            let place = format!(
                "in {}, at the commit of {}",
                self.database,
                files.last().map_or("", |file| &file.name)
            );
            self.client
                .batch_execute("COMMIT")
                .await
                .map_err(|error| StepFailure::of_script(&error, &place))?;
        }
        // What a file has set is not meant for the next.
        Ok(self.client.batch_execute("RESET ALL; SET statement_timeout = 0").await?)
    }

    /// A check also fails if a row begins with false.
    async fn file(&self, file: &ScriptFile, is_check: bool) -> Stepped<()> {
        for statement in &file.statements {
            let (text, place) = (
                statement.text(&self.instance.values),
                format!("in {}, {} line {}", self.database, file.name, statement.line),
            );
            let answer = match &statement.rows {
                Some(rows) => self.copy(&text, rows).await.map(|()| Vec::new()),
                None => self.client.simple_query(&text).await,
            };
            let is_false = |message: &SimpleQueryMessage| matches!(message, SimpleQueryMessage::Row(row) if matches!(row.try_get(0), Ok(Some("f"))));
            if answer.map_err(|error| StepFailure::of_script(&error, &place))?.iter().any(is_false)
                && is_check
            {
                return Err(StepFailure::lasting(anyhow!("{place}: the check gives false")));
            }
        }
        Ok(())
    }

    async fn copy(&self, statement: &str, rows: &str) -> Result<(), tokio_postgres::Error> {
        let mut sink = std::pin::pin!(self.client.copy_in(statement).await?);
        for piece in rows.as_bytes().chunks(COPY_PIECE_BYTES) {
            sink.send(bytes::Bytes::copy_from_slice(piece)).await?;
        }
        sink.finish().await.map(drop)
    }
}
