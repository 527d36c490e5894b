//! Starts and cancels operations, and runs them through the death of their coordinator.

use crate::admin::{AdminClient, AdminRow};
use crate::cluster::{Cluster, Node};
use crate::sql::expect_sqlstate;
use crate::{failpoints, wait};
use anyhow::{Context, ensure};
use std::time::{Duration, Instant};

/// Limit for an operation, including the loss of its coordinator.
pub const OPERATION_LIMIT: Duration = Duration::from_secs(90);
/// Limit for starting an operation, including an election of the map's leader.
const BEGIN_LIMIT: Duration = Duration::from_secs(40);

/// Returns an operation's row of SHOW OPERATIONS.
pub async fn row(admin: &AdminClient, id: &str) -> anyhow::Result<AdminRow> {
    let rows = admin.rows("SHOW OPERATIONS").await?;
    let row = rows.into_iter().find(|r| r.text("operation").is_ok_and(|o| o == id));
    row.ok_or_else(|| anyhow::anyhow!("{id} is not in SHOW OPERATIONS"))
}

/// Starts an operation through any of these nodes and returns its id. `key` makes the retries idempotent.
pub async fn begin(nodes: &[Node], order: &str, key: &str) -> anyhow::Result<String> {
    let order = format!("{order} KEY '{key}'");
    wait::until(&order, BEGIN_LIMIT, async || {
        let begun = AdminClient::open(nodes).await?.rows(&order).await?;
        Ok(begun.first().map(|row| row.text("operation")).transpose()?.ok_or("no operation"))
    })
    .await
}

/// Gives a job's statement to the leader, which dies at `point` and takes the client's session with it.
///
/// Returns that node and the job's id, once another leader has claimed the job.
pub async fn interrupt_job(
    nodes: &[Node],
    order: &str,
    key: &str,
    point: &str,
) -> anyhow::Result<(Node, String)> {
    let leader = failpoints::leader_of(nodes).await?;
    failpoints::arm(&leader, point).await?;
    let client = AdminClient::open([&leader]).await?;
    let reply = client.rows_within(&format!("{order} KEY '{key}'"), OPERATION_LIMIT).await;
    ensure!(reply.is_err(), "the job ended before {point}");
    wait::until_true(&format!("the session's end after {reply:?}"), BEGIN_LIMIT, || {
        client.session.client.is_closed()
    })
    .await?;
    let admin = AdminClient::open(nodes.iter().filter(|node| node.name != leader.name)).await?;
    let id = admin.until_row("SHOW OPERATIONS", &[("key", key)], BEGIN_LIMIT).await?.text("operation")?;
    wait::until("another leader claims the job", BEGIN_LIMIT, async || {
        let row = row(&admin, &id).await?;
        Ok(if row.text("owner")? == leader.name { Err(row) } else { Ok(()) })
    })
    .await?;
    Ok((leader, id))
}

/// Cancels an operation and waits for its rollback.
pub async fn cancel(admin: &AdminClient, operation: &str, limit: Duration) -> anyhow::Result<()> {
    admin.rows(&format!("CANCEL OPERATION {operation}")).await?;
    wait_cancelled(admin, operation, limit).await
}

/// Waits for the end of an operation that was cancelled.
pub async fn wait_cancelled(admin: &AdminClient, operation: &str, limit: Duration) -> anyhow::Result<()> {
    let wait = format!("WAIT OPERATION {operation}");
    let waited = tokio::time::timeout(limit, admin.session.client.simple_query(&wait)).await;
    let waited = waited.with_context(|| format!("{operation} does not end"))?;
    expect_sqlstate(waited, "57014", &wait).map(drop)
}

/// Starts an operation, kills the leader at failpoint `point`, and returns the operation's row once it has
/// succeeded.
///
/// The leader restarts after another is elected. If the nodes in `lost` are down too, the rest may lack a
/// majority, so it restarts at once.
pub async fn run_with_crash(
    cluster: &mut Cluster,
    lost: &[String],
    order: &str,
    point: &str,
) -> anyhow::Result<AdminRow> {
    let began = Instant::now();
    let alive: Vec<Node> = cluster.nodes().iter().filter(|n| !lost.contains(&n.name)).cloned().collect();
    let leader = failpoints::leader_of(&alive).await?;
    let others: Vec<Node> = alive.into_iter().filter(|n| n.name != leader.name).collect();
    failpoints::arm(&leader, point).await?;
    // The same statement may be used with other failpoints, so the key must be unique.
    let key = format!("{order} {point} {}", leader.pid);
    // Concurrently, because the statement may get no reply until the leader is back.
    let (operation, died) = tokio::try_join!(begin(&others, order, &key), async {
        failpoints::wait_dead(cluster, &leader, point).await.with_context(|| order.to_owned())?;
        let died = Instant::now();
        if lost.is_empty() {
            failpoints::leader_of(&others).await?;
        }
        cluster.start_node(&leader.name).await?;
        anyhow::Ok(died)
    })?;
    let admin = AdminClient::open(&others).await?;
    let ended = admin.wait_operation(&operation, OPERATION_LIMIT).await;
    let row = row(&admin, &operation).await?;
    ended.with_context(|| format!("{order}, lost at {point}: {row:?}"))?;
    let attempts = row.number::<u32>("attempt")?.unwrap_or(0);
    eprintln!(
        "{point}: {} died after {:.1} s; {order}: done {:.1} s later, in attempt {attempts}, by {}",
        leader.name,
        died.duration_since(began).as_secs_f64(),
        died.elapsed().as_secs_f64(),
        row.text("owner")?
    );
    let is_claimed_once = point.ends_with("before_claim") || point.ends_with("after_end");
    ensure!(
        attempts >= if is_claimed_once { 1 } else { 2 },
        "no other coordinator resumed the operation: {row:?}"
    );
    Ok(row)
}
