//! Faults during an operation. Each kind begins one, verifies that the fault struck before its end, sees it through, and
//! removes what it has made.
//!
//! The fault's "primary" is the node on which the operation depends most.

mod command;
mod drain;
mod major_upgrade;
mod restore;
mod upgrade;

use super::Strike;
use super::active::ActiveFault;
use crate::admin::AdminRow;
use crate::containers::{HEAL_LIMIT, NODES};
use crate::ledger::LedgerPlan;
use crate::{AdminClient, Endpoint, Ledger, wait};
use anyhow::{Context, ensure};
use std::cell::Cell;
use std::ops::Range;
use std::time::{Duration, SystemTime};

/// The copy of even an empty database then takes longer than a fault needs to strike.
const SLOW_COPIES: &str = "ALTER CLUSTER SET copy_rate = '3MB/s'";
const USUAL_COPIES: &str = "ALTER CLUSTER RESET copy_rate";
/// Polling must leave the processors to the nodes.
const REST: Duration = Duration::from_millis(200);
const SCRATCH_PACE: Duration = Duration::from_millis(40);

/// A fault that has struck and was undone.
struct Interruption<'a> {
    /// It struck at some time in between: verifying a kill takes longer than a client needs to notice it.
    between: Range<SystemTime>,
    told: String,
    is_late: &'a Cell<bool>,
}

impl Interruption<'_> {
    /// For an operation that had begun before the fault, and has succeeded.
    fn note_success(&self, end: SystemTime) {
        self.is_late.set(end <= self.between.end);
    }

    fn may_have_caused(&self, failure: SystemTime) -> bool {
        self.between.start < failure
    }
}

impl Strike<'_> {
    /// `spares_quorum` tells from the victims whether commits must go on.
    async fn interrupt(
        &self,
        focus: &str,
        spares_quorum: impl Fn(&[&str]) -> bool,
    ) -> anyhow::Result<Interruption<'_>> {
        let part = self.fault.parts.first().context("no part")?;
        let victims = part.victims(focus);
        let began = SystemTime::now();
        let active = ActiveFault::begin(self.cluster, part, &victims).await?;
        let between = began..SystemTime::now() - active.since.elapsed();
        self.hold(active.since, part.hold, spares_quorum(&victims))
            .await
            .with_context(|| active.told.clone())?;
        Ok(Interruption { between, told: active.end().await?, is_late: &self.is_late })
    }

    async fn admin(&self) -> anyhow::Result<AdminClient> {
        self.cluster.admin(self.fault.order[0]).await
    }

    /// Repeats a statement until it succeeds and `find` finds something. The nodes may be recovering from the fault.
    async fn until<T>(
        &self,
        statement: &str,
        find: impl Fn(&[AdminRow]) -> anyhow::Result<Option<T>>,
    ) -> anyhow::Result<T> {
        // Logins are not cheap, so a session is kept while it works.
        let mut kept = None;
        wait::until(statement, HEAL_LIMIT, async || {
            let rows = async {
                let admin = match kept.take() {
                    Some(admin) => admin,
                    None => self.admin().await?,
                };
                admin.rows(statement).await.inspect(|_| kept = Some(admin))
            };
            let rows = rows.await;
            if let Some(found) = rows.as_deref().ok().map(&find).transpose()?.flatten() {
                return Ok(Ok(found));
            }
            tokio::time::sleep(REST).await;
            rows.map(Err)
        })
        .await
    }

    /// For a statement that may be given twice.
    async fn order(&self, statement: &str) -> anyhow::Result<()> {
        self.until(statement, |_| Ok(Some(()))).await
    }

    /// Begins an operation, and returns its id.
    async fn begin(&self, statement: &str) -> anyhow::Result<String> {
        let once = format!("{statement} KEY 'chaos-{:016x}'", rand::random::<u64>());
        self.until(&once, |rows| rows.first().map(|row| row.text("operation")).transpose()).await
    }

    /// An operation's row of `SHOW OPERATIONS`, once it has ended.
    async fn ended(&self, operation: &str) -> anyhow::Result<AdminRow> {
        let is_it = |row: &&AdminRow| has(row, "operation", operation) && !is_running(row);
        let row = self.until("SHOW OPERATIONS", |rows| Ok(rows.iter().find(is_it).cloned())).await;
        row.with_context(|| format!("the end of {operation}"))
    }

    async fn operate(&self, statement: &str) -> anyhow::Result<()> {
        let row = self.ended(&self.begin(statement).await?).await?;
        ensure!(has(&row, "state", "done"), "{statement}: {row:?}");
        Ok(())
    }

    /// Waits until the cluster is whole and no operation runs. Returns the node of the ledger's primary.
    async fn settle(&self) -> anyhow::Result<String> {
        self.until("SHOW OPERATIONS", |rows| Ok((!rows.iter().any(is_running)).then_some(()))).await?;
        let is_calm = |row: &AdminRow| has(row, "phase", "stable") || has(row, "phase", "asleep");
        self.until("SHOW DATABASES", |rows| Ok(rows.iter().all(is_calm).then_some(()))).await?;
        Ok(self.cluster.wait_whole(&NODES).await?.primary()?.node.clone())
    }

    /// The node of a database's primary, once it has one.
    async fn primary_of(&self, database: &str) -> anyhow::Result<String> {
        let is_it = |row: &&AdminRow| {
            has(row, "server", "demo") && has(row, "database", database) && has(row, "role", "primary")
        };
        self.until("SHOW REPLICAS", |rows| rows.iter().find(is_it).map(|row| row.text("node")).transpose())
            .await
    }

    fn port_of(&self, database: &str) -> Endpoint {
        self.cluster.app(self.fault.order[0]).with_database(database)
    }

    /// Creates a database of the server `demo`, under a small ledger of its own.
    async fn scratch(&self, database: &str) -> anyhow::Result<Ledger> {
        self.operate(&format!("CREATE DATABASE demo.{database}")).await?;
        let ports = self.fault.order.map(|node| self.cluster.app(node).with_database(database));
        Ledger::begin(LedgerPlan::over(&ports[..2], 2).paced(SCRATCH_PACE)).await
    }
}

fn has(row: &AdminRow, column: &str, value: &str) -> bool {
    row.text(column).is_ok_and(|found| found == value)
}

/// Of an operation.
fn is_running(row: &AdminRow) -> bool {
    has(row, "state", "running") || has(row, "state", "cancelling")
}

fn time_in(row: &AdminRow, column: &str) -> anyhow::Result<SystemTime> {
    Ok(humantime::parse_rfc3339(&row.text(column)?)?)
}
