//! Waits for observable conditions, so that tests do not depend on the machine's speed.

use super::{Cluster, Postgres, SECOND, number};
use quorate_model::GateReport;
use std::time::{Duration, Instant};
use tokio_postgres::Client;

/// Generous, but below the 30 s after which the proxy's own timeouts would hide a hang.
const LIMIT: Duration = SECOND.saturating_mul(25);

/// Makes an empty round trip, after which the proxy has the reply to any query of its own.
pub async fn round_trip(client: &Client) {
    soon(client.simple_query("")).await.unwrap();
}

/// Fails the test if the future hangs.
pub async fn soon<T>(what: impl Future<Output = T>) -> T {
    tokio::time::timeout(LIMIT, what).await.expect("in time")
}

/// Waits until exactly `sessions` backends are idle after a state query. Follow with [`round_trip`] to ensure
/// that the proxy has processed the reply.
pub async fn until_state_queried(postgres: &Postgres, sessions: i64) {
    until_backends(
        postgres,
        sessions,
        "wait_event = 'ClientRead' and query like '%what this session holds%'",
    )
    .await;
}

/// Polls until the condition holds, or fails the test.
pub async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let limit = Instant::now() + LIMIT;
    while !condition().await {
        assert!(Instant::now() < limit, "in time: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Awaits the futures in sequence.
pub async fn soon_all<T>(all: Vec<impl Future<Output = T>>) -> Vec<T> {
    let mut done = Vec::new();
    for one in all {
        done.push(soon(one).await);
    }
    done
}

/// Waits until exactly `count` client backends match a condition on `pg_stat_activity`.
pub async fn until_backends(postgres: &Postgres, count: i64, condition: &str) {
    let admin = postgres.admin().await;
    let sql = format!("select count(*) from pg_stat_activity where usename = 'demo' and {condition}");
    until(&format!("{count} backends with {condition}"), async || {
        number(&admin, &sql).await.unwrap() == count
    })
    .await;
}

/// Waits until exactly `count` client backends are in that wait event.
pub async fn until_waiting(postgres: &Postgres, count: i64, event: &str) {
    until_backends(postgres, count, &format!("wait_event = '{event}'")).await;
}

impl Cluster {
    /// Waits until the primary's gate, if open, has read its catalog. A session waits only briefly for that, and
    /// then treats all statements as having unknown effects.
    pub async fn until_catalog_read(&self) {
        for gate in [self.gate(1), self.gate(2)] {
            if gate.report() == GateReport::Open(self.epoch()) {
                let generation = (1..1_000).find(|generation| gate.is_generation(*generation)).unwrap();
                soon(gate.catalog.until_read(generation, 2 * LIMIT)).await;
            }
        }
    }

    pub async fn until_gate_empty(&self, node: usize) {
        until("all sessions have left the gate", async || self.gate(node).sessions() == 0).await;
    }
}

/// Returns 6 as soon as no [`Blocker`] exists.
/// `for share` makes a statement count as a write, which the next primary does not repeat.
pub const BLOCKABLE: &str = "select 6 from pg_advisory_xact_lock_shared(1) for share";

/// Holds advisory lock 1, to keep a statement running while the test acts.
pub struct Blocker<'a>(&'a Postgres, Client);

impl Blocker<'_> {
    pub async fn new(postgres: &Postgres) -> Blocker<'_> {
        let admin = postgres.admin().await;
        soon(admin.batch_execute("select pg_advisory_lock(1)")).await.unwrap();
        Blocker(postgres, admin)
    }

    /// Waits until a statement is blocked, runs `action`, and lets the statement continue.
    pub async fn release_after(self, action: impl FnOnce()) {
        until_waiting(self.0, 1, "advisory").await;
        action();
        self.1.batch_execute("select pg_advisory_unlock(1)").await.unwrap();
    }
}
