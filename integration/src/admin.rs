//! Typed access to the admin port. Columns are read by name, as operators' scripts read them.

use crate::node::Node;
use crate::sql::{Endpoint, TestSession, error_text};
use crate::wait;
use anyhow::{Context, bail, ensure};
use quorate_model::Lsn;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};
use tokio_postgres::SimpleQueryMessage;

const REPORT_LIMIT: Duration = Duration::from_secs(10);

/// One row, each value as text under its column's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdminRow(pub BTreeMap<String, Option<String>>);

impl AdminRow {
    pub fn all_in(answer: &[SimpleQueryMessage]) -> Vec<AdminRow> {
        let rows = answer.iter().filter_map(|message| match message {
            SimpleQueryMessage::Row(row) => Some(AdminRow(
                row.columns()
                    .iter()
                    .enumerate()
                    .map(|(i, column)| (column.name().to_owned(), row.get(i).map(str::to_owned)))
                    .collect(),
            )),
            _ => None,
        });
        rows.collect()
    }

    pub fn text(&self, column: &str) -> anyhow::Result<String> {
        Ok(self.optional(column)?.unwrap_or_default())
    }

    /// None where the value is NULL or empty.
    pub fn optional(&self, column: &str) -> anyhow::Result<Option<String>> {
        let value =
            self.0.get(column).with_context(|| format!("no column {column:?} in {:?}", self.0.keys()))?;
        Ok(value.clone().filter(|v| !v.is_empty()))
    }

    pub fn number<T: std::str::FromStr>(&self, column: &str) -> anyhow::Result<Option<T>> {
        match self.optional(column)? {
            None => Ok(None),
            Some(text) => match text.parse() {
                Ok(number) => Ok(Some(number)),
                Err(_) => bail!("column {column:?} holds {text:?}, not a number"),
            },
        }
    }

    pub fn boolean(&self, column: &str) -> anyhow::Result<bool> {
        match self.text(column)?.as_str() {
            "t" | "true" | "yes" | "on" | "1" => Ok(true),
            "f" | "false" | "no" | "off" | "0" | "" => Ok(false),
            other => bail!("column {column:?} holds {other:?}, not true or false"),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRow {
    pub node: String,
    pub address: String,
    pub state: String,
    pub fault_domain: String,
    pub raft: String,
    pub primaries: u64,
    pub secondaries: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseRow {
    pub server: String,
    pub database: String,
    pub phase: String,
    pub epoch: String,
    pub primary: Option<String>,
    pub secondaries: String,
    pub k: u64,
    pub open: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaRow {
    pub server: String,
    pub database: String,
    pub replica: String,
    pub node: String,
    pub role: String,
    pub state: String,
    pub flush_lsn: String,
    pub lag_bytes: Option<u64>,
    pub pid: Option<u32>,
    pub data_directory: PathBuf,
    pub socket: PathBuf,
}

impl ReplicaRow {
    pub fn is_primary(&self) -> bool {
        self.role == "primary"
    }

    /// The last reported flush position; zero before the first report.
    pub fn flushed(&self) -> anyhow::Result<Lsn> {
        if self.flush_lsn.is_empty() {
            return Ok(Lsn(0));
        }
        Ok(self.flush_lsn.parse()?)
    }

    /// Whether the replica runs and counts toward commits.
    pub fn is_healthy(&self) -> bool {
        matches!(self.role.as_str(), "primary" | "secondary") && self.state == "running" && self.pid.is_some()
    }
}

/// One database as the admin port shows it at one time.
#[derive(Clone, Debug)]
pub struct DatabaseView {
    pub row: DatabaseRow,
    pub replicas: Vec<ReplicaRow>,
}

impl DatabaseView {
    pub fn primary(&self) -> anyhow::Result<&ReplicaRow> {
        self.replicas
            .iter()
            .find(|r| r.is_primary())
            .with_context(|| format!("no primary among {:?}", self.replicas))
    }

    pub fn secondaries(&self) -> impl Iterator<Item = &ReplicaRow> {
        self.replicas.iter().filter(|r| r.role == "secondary")
    }

    /// Whether the database is stable and open, with exactly `copies` replicas, all healthy and on different
    /// nodes.
    pub fn is_healthy_with(&self, copies: usize) -> bool {
        let nodes: std::collections::BTreeSet<&str> = self.replicas.iter().map(|r| r.node.as_str()).collect();
        self.row.phase == "stable"
            && self.row.open
            && self.replicas.len() == copies
            && nodes.len() == copies
            && self.replicas.iter().all(ReplicaRow::is_healthy)
            && self.replicas.iter().filter(|r| r.is_primary()).count() == 1
    }
}

/// A session on an admin port.
pub struct AdminClient {
    pub session: TestSession,
}

impl AdminClient {
    pub fn endpoint(port: u16) -> Endpoint {
        Endpoint::new(port, "admin", "admin", "quorate")
    }

    /// Connects to the first of these nodes that answers.
    pub async fn open<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> anyhow::Result<AdminClient> {
        let mut last = anyhow::anyhow!("no node was given");
        for node in nodes {
            match tokio::time::timeout(REPORT_LIMIT, AdminClient::endpoint(node.admin).connect()).await {
                Ok(Ok(session)) => return Ok(AdminClient { session }),
                Ok(Err(error)) => last = anyhow::anyhow!("{}: {}", node.name, error_text(&error)),
                Err(_) => last = anyhow::anyhow!("{}: no answer within {REPORT_LIMIT:?}", node.name),
            }
        }
        Err(last.context("no admin port answers"))
    }

    /// Runs a statement and returns its rows.
    pub async fn rows(&self, order: &str) -> anyhow::Result<Vec<AdminRow>> {
        self.rows_within(order, REPORT_LIMIT).await
    }

    /// For a statement that waits for work to end.
    pub async fn rows_within(&self, order: &str, limit: Duration) -> anyhow::Result<Vec<AdminRow>> {
        let answer = tokio::time::timeout(limit, self.session.client.simple_query(order))
            .await
            .with_context(|| format!("{order}: no answer within {limit:?}"))?
            .map_err(|error| anyhow::anyhow!("{order}: {}", error_text(&error)))?;
        Ok(AdminRow::all_in(&answer))
    }

    /// The sum of a column of `SHOW USAGE SERVER demo`, once every node has recorded its part. The month may have ended
    /// during the test.
    pub async fn usage(&self, column: &str) -> anyhow::Result<f64> {
        let (now, hour) = (SystemTime::now(), Duration::from_secs(3_600));
        let month = |time| humantime::format_rfc3339(time).to_string()[..7].to_owned();
        let months = BTreeSet::from([now - 24 * hour, now + hour].map(month));
        wait::until("the usage of every node", 6 * REPORT_LIMIT, async || {
            let mut sum = 0.0;
            for month in &months {
                for row in self.rows(&format!("SHOW USAGE SERVER demo MONTH '{month}'")).await? {
                    sum += row.number::<f64>(column)?.context("NULL")?;
                }
            }
            let mut notices = self.session.take_notices().into_iter();
            Ok(notices.find(|notice| notice.message().contains("usage is missing")).map_or(Ok(sum), Err))
        })
        .await
    }

    /// Waits until the statement returns a row whose columns contain these texts.
    pub async fn until_row(
        &self,
        order: &str,
        texts: &[(&str, &str)],
        limit: Duration,
    ) -> anyhow::Result<AdminRow> {
        let has = |row: &&AdminRow| {
            texts.iter().all(|(column, text)| row.text(column).is_ok_and(|found| found.contains(text)))
        };
        wait::until(&format!("{order} has {texts:?}"), limit, async || {
            let rows = self.rows(order).await?;
            Ok(rows.iter().find(has).cloned().ok_or(rows))
        })
        .await
    }

    /// The events that tell of a damaged replica.
    pub async fn damage(&self) -> anyhow::Result<Vec<AdminRow>> {
        let mut events = self.rows("SHOW EVENTS").await?;
        events.retain(|row| row.text("event").is_ok_and(|event| event == "damaged"));
        Ok(events)
    }

    pub async fn nodes(&self) -> anyhow::Result<Vec<NodeRow>> {
        let row = |r: &AdminRow| -> anyhow::Result<NodeRow> {
            Ok(NodeRow {
                node: r.text("node")?,
                address: r.text("address")?,
                state: r.text("state")?,
                fault_domain: r.text("fault_domain")?,
                raft: r.text("raft")?,
                primaries: r.number("primaries")?.unwrap_or(0),
                secondaries: r.number("secondaries")?.unwrap_or(0),
            })
        };
        self.rows("SHOW NODES").await?.iter().map(row).collect()
    }

    pub async fn databases(&self) -> anyhow::Result<Vec<DatabaseRow>> {
        let row = |r: &AdminRow| -> anyhow::Result<DatabaseRow> {
            Ok(DatabaseRow {
                server: r.text("server")?,
                database: r.text("database")?,
                phase: r.text("phase")?,
                epoch: r.text("epoch")?,
                primary: r.optional("primary")?,
                secondaries: r.text("secondaries")?,
                k: r.number("k")?.unwrap_or(0),
                open: r.boolean("open")?,
            })
        };
        self.rows("SHOW DATABASES").await?.iter().map(row).collect()
    }

    pub async fn replicas(&self) -> anyhow::Result<Vec<ReplicaRow>> {
        let row = |r: &AdminRow| -> anyhow::Result<ReplicaRow> {
            Ok(ReplicaRow {
                server: r.text("server")?,
                database: r.text("database")?,
                replica: r.text("replica")?,
                node: r.text("node")?,
                role: r.text("role")?,
                state: r.text("state")?,
                flush_lsn: r.text("flush_lsn")?,
                lag_bytes: r.number("lag_bytes")?,
                pid: r.number("pid")?.filter(|pid| *pid != 0),
                data_directory: r.text("data_directory")?.into(),
                socket: r.text("socket")?.into(),
            })
        };
        self.rows("SHOW REPLICAS").await?.iter().map(row).collect()
    }

    /// Waits until every verdict is ok. A node may be held out after its fault has ended, and nothing moves to it then.
    pub async fn wait_verdicts_ok(&self, limit: Duration) -> anyhow::Result<()> {
        wait::until("every verdict is ok", limit, async || {
            let mut rows = self.rows("SHOW NODES").await?;
            // Release 0.9 has no such column.
            rows.retain(|row| row.text("verdict").is_ok_and(|verdict| verdict != "ok"));
            Ok(if rows.is_empty() { Ok(()) } else { Err(rows) })
        })
        .await
    }

    /// A database named `server.database`.
    pub async fn database(&self, name: &str) -> anyhow::Result<DatabaseView> {
        let (server, database) = name.split_once('.').context("a name is server.database")?;
        let row = self.databases().await?.into_iter().find(|d| d.server == server && d.database == database);
        let row = row.with_context(|| format!("{name} is not in SHOW DATABASES"))?;
        let replicas = self
            .replicas()
            .await?
            .into_iter()
            .filter(|r| r.server == server && r.database == database)
            .collect();
        Ok(DatabaseView { row, replicas })
    }

    /// The map without the columns that change by themselves, to check that a statement changed nothing.
    pub async fn map(&self) -> anyhow::Result<Vec<AdminRow>> {
        const MOVING: [&str; 10] = [
            "sessions",
            "size_bytes",
            "flush_lsn",
            "lag_bytes",
            "replay_lag_bytes",
            "replay_lag_ms",
            "state",
            "open",
            "pid",
            "last_heartbeat_ms",
        ];
        let mut map = Vec::new();
        for order in ["SHOW NODES", "SHOW DATABASES", "SHOW REPLICAS", "SHOW OPERATIONS"] {
            for mut row in self.rows(order).await? {
                row.0.retain(|column, _| !MOVING.contains(&column.as_str()));
                map.push(row);
            }
        }
        Ok(map)
    }

    /// Starts an operation and waits for it to succeed.
    pub async fn run_operation(&self, order: &str, limit: Duration) -> anyhow::Result<()> {
        let rows = self.rows_within(order, limit).await?;
        let operation = match rows.first() {
            Some(row) => row.text("operation").or_else(|_| row.text("id"))?,
            None => self.named_in_notices().with_context(|| format!("{order} named no operation"))?,
        };
        self.wait_operation(&operation, limit).await.with_context(|| order.to_owned())
    }

    pub async fn wait_operation(&self, operation: &str, limit: Duration) -> anyhow::Result<()> {
        let order = format!("WAIT OPERATION {operation}");
        let waited = tokio::time::timeout(limit, self.session.client.batch_execute(&order)).await;
        let waited = waited.with_context(|| format!("operation {operation} did not end within {limit:?}"))?;
        waited.map_err(|error| anyhow::anyhow!("operation {operation}: {}", error_text(&error)))
    }

    /// The last `opN` mentioned in a notice.
    fn named_in_notices(&self) -> Option<String> {
        let notices = self.session.take_notices();
        notices.iter().rev().find_map(|n| operation_in(n.message()))
    }

    /// Returns a statement's columns from the extended protocol, without running it.
    pub async fn columns(&self, order: &str) -> anyhow::Result<Vec<String>> {
        let statement = self
            .session
            .client
            .prepare(order)
            .await
            .map_err(|e| anyhow::anyhow!("{order}: {}", error_text(&e)))?;
        Ok(statement.columns().iter().map(|c| c.name().to_owned()).collect())
    }

    /// Expects the statement to fail, and returns the SQLSTATE and the error text.
    pub async fn expect_error(&self, order: &str) -> anyhow::Result<(String, String)> {
        match self.session.client.simple_query(order).await {
            Ok(_) => bail!("{order}: was not refused"),
            Err(error) => {
                let db = error.as_db_error().with_context(|| format!("{order}: {}", error_text(&error)))?;
                ensure!(db.message().len() > 10, "{order}: refused without a reason: {}", error_text(&error));
                Ok((db.code().code().to_owned(), error_text(&error)))
            }
        }
    }
}

fn operation_in(text: &str) -> Option<String> {
    text.split(|c: char| !c.is_ascii_alphanumeric()).find_map(|word| {
        let digits = word.strip_prefix("op")?;
        (!digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit())).then(|| word.to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operation_is_found_in_a_sentence() {
        assert_eq!(operation_in("operation op12 began; WAIT OPERATION op12"), Some("op12".to_owned()));
        assert_eq!(operation_in("stop 3 options"), None);
    }

    #[test]
    fn a_missing_column_is_an_error_and_null_is_none() {
        let row = AdminRow([("pid".to_owned(), None), ("open".to_owned(), Some("t".to_owned()))].into());
        assert_eq!(row.number::<u32>("pid").unwrap(), None);
        assert!(row.boolean("open").unwrap());
        assert!(row.text("nothing").unwrap_err().to_string().contains("no column"));
    }
}
