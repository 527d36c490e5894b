//! A client of the checks: it reconnects, pauses between statements so that transactions overlap, and says what became of
//! each commit.

use crate::ledger::{ANSWER_LIMIT, LedgerShared, WriteOutcome};
use crate::{Endpoint, TestSession};
use rand::RngExt;
use rand::rngs::StdRng;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Rows as text, with NULL as an empty one.
pub(super) type TextRows = Vec<Vec<String>>;

pub(super) struct CheckClient {
    pub number: u32,
    pub endpoint: Endpoint,
    pub shared: Arc<LedgerShared>,
    /// The mean.
    pub pause: Duration,
    pub random: StdRng,
    pub session: Option<TestSession>,
}

impl CheckClient {
    /// Waits for a session on which `setup` has run. False once the workload is over.
    pub async fn is_ready(&mut self, setup: &str) -> bool {
        while !self.shared.is_over() {
            self.rest().await;
            if self.session.is_some() {
                return true;
            }
            self.session = self.endpoint.session().await.ok();
            if self.send(setup).await.is_err() {
                self.session = None;
            }
        }
        false
    }

    /// After `None` the transaction is over, and has not committed.
    pub async fn query(&mut self, sql: &str) -> Option<TextRows> {
        let rows = self.send(sql).await.ok()?;
        self.rest().await;
        Some(rows)
    }

    pub async fn commit(&mut self) -> WriteOutcome {
        if let Err(outcome) = self.send("COMMIT").await {
            return outcome;
        }
        self.shared.acknowledge(self.number, self.shared.acknowledged(self.number) + 1);
        WriteOutcome::Acknowledged
    }

    /// After an error it rolls back, or else gives the session up.
    async fn send(&mut self, sql: &str) -> Result<TextRows, WriteOutcome> {
        let session = self.session.take().ok_or(WriteOutcome::Failed("no session".to_owned()))?;
        let answer = timeout(ANSWER_LIMIT, session.rows(sql)).await;
        let answer = answer.map_err(|_| WriteOutcome::Unknown("no answer".to_owned()))?;
        if answer.is_ok() || matches!(timeout(ANSWER_LIMIT, session.rows("ROLLBACK")).await, Ok(Ok(_))) {
            self.session = Some(session);
        }
        answer.map(text_rows).map_err(|error| WriteOutcome::of(&error))
    }

    async fn rest(&mut self) {
        tokio::time::sleep(self.pause.mul_f64(self.random.random_range(0.0..2.0))).await;
    }
}

pub(super) fn text_rows(rows: Vec<Vec<Option<String>>>) -> TextRows {
    rows.into_iter().map(|row| row.into_iter().map(Option::unwrap_or_default).collect()).collect()
}
