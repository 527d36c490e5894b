//! Statements and waits that outlast the restart of the node that answers them.

use super::view::{ShownCluster, ShownRow};
use crate::cli::client::{AdminConnection, ClientArgs};
use crate::cli::exit;
use crate::cli::output::{OutputTable, say};
use crate::failure::{CommandFailure, reason};
use anyhow::{Context, anyhow};
use serde_json::Value;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const POLL: Duration = Duration::from_millis(250);
/// Each look makes a node ask all others, so the pause is at least this many times as long as the look.
const PAUSE_FACTOR: u32 = 2;
const MAX_PAUSE: Duration = Duration::from_secs(5);
const STATEMENT_LIMIT: Duration = Duration::from_secs(30);

/// Each query has a connection of its own.
pub struct UpgradePort<'a>(pub &'a ClientArgs);

impl UpgradePort<'_> {
    pub async fn results(&self, query: &str, limit: Duration) -> anyhow::Result<Vec<Vec<ShownRow>>> {
        let mut results = Vec::new();
        let keep = |OutputTable { columns, rows }| {
            let text = |value: Value| match value {
                Value::Null => String::new(),
                Value::String(text) => text,
                other => other.to_string(),
            };
            let row =
                |row: Vec<Value>| ShownRow(columns.iter().cloned().zip(row.into_iter().map(text)).collect());
            results.push(rows.into_iter().map(row).collect());
            Ok(())
        };
        let outcome =
            timeout(limit, async { AdminConnection::open(self.0).await?.run(query, keep).await }).await;
        match outcome.map_err(|_| exit::with(exit::UNKNOWN_OUTCOME, "the node does not answer"))? {
            Err(error) if error.to_string().is_empty() => {
                Err(exit::with(exit::NO_MAJORITY, "no leader answers"))
            }
            outcome => outcome.map(|()| results),
        }
    }

    pub async fn rows(&self, statement: &str) -> anyhow::Result<Vec<ShownRow>> {
        self.results(statement, STATEMENT_LIMIT).await?.pop().context("the node has sent no result")
    }

    pub async fn cluster(&self) -> anyhow::Result<ShownCluster> {
        let results = self.results("SHOW NODES; SHOW DATABASES; SHOW REPLICAS", STATEMENT_LIMIT).await?;
        let [nodes, databases, replicas] = results.try_into().map_err(|_| anyhow!("a result is missing"))?;
        Ok(ShownCluster::new(nodes, databases, replicas))
    }

    /// The node that answers. It is the one that gets no heartbeat from itself.
    pub async fn own_node(&self) -> anyhow::Result<String> {
        let ring = self.rows("SHOW RING").await?;
        let own =
            ring.iter().find(|row| row.get("state") == "alive" && row.get("last_heartbeat_ms").is_empty());
        Ok(own.map(ShownRow::node).unwrap_or_default().to_owned())
    }
}

/// Whether a node has answered, and said no.
pub fn is_refusal(error: &anyhow::Error) -> bool {
    error.downcast_ref::<CommandFailure>().is_some_and(|failure| failure.status == Some(exit::FAILED))
}

/// Ends a wait before its limit.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Hopeless(pub String);

/// Repeats `look` until it has succeeded for `lasting` without a break, and says what is in the way whenever that
/// changes. Gives up at the first failure after `limit`.
pub async fn wait(
    what: &str,
    limit: Duration,
    lasting: Duration,
    look: impl AsyncFn() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let (began, mut since, mut said) = (Instant::now(), None, String::new());
    loop {
        let asked = Instant::now();
        match look().await {
            Ok(()) if asked - *since.get_or_insert(asked) >= lasting => return Ok(()),
            Ok(()) => said.clear(),
            Err(error) if error.is::<Hopeless>() => return Err(error),
            Err(error) => {
                let why = reason(&error);
                anyhow::ensure!(began.elapsed() < limit, "waited {} s until {what}: {why}", limit.as_secs());
                if why != said {
                    say(&format!("waiting until {what}: {why}"));
                }
                (since, said) = (None, why);
            }
        }
        sleep((asked.elapsed() * PAUSE_FACTOR).clamp(POLL, MAX_PAUSE)).await;
    }
}

/// Like [`wait`], for one success.
pub async fn until(
    what: &str,
    limit: Duration,
    look: impl AsyncFn() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    wait(what, limit, Duration::ZERO, look).await
}
