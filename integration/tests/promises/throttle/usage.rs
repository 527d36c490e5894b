//! `SHOW USAGE` has all WAL up to the moment of the question, whatever has happened to the primary since.

use super::{LIMIT, Tenant};
use anyhow::{Context, ensure};
use quorate_integration::{AdminClient, Cluster, Endpoint, TestSession, wait};

/// Each base backup ends a WAL segment of 4 MB early, and the daemon writes a little.
const OTHER_BYTES: u64 = 14 << 20;

pub async fn wal_is_counted(tenant: &Tenant<'_>) -> anyhow::Result<()> {
    let (admin, port) = (&tenant.admin, tenant.ports[0].with_database("brief"));
    admin.run_operation("CREATE DATABASE demo.brief", LIMIT).await?;
    tenant.cluster.wait_healthy("demo.brief", 3, LIMIT).await?;
    for order in [None, Some("SWITCHOVER DATABASE demo.brief"), Some("DROP DATABASE demo.brief")] {
        let (before, written) = (billed_wal(admin).await?, write(begin(&port).await?).await?);
        if let Some(order) = order {
            admin.run_operation(order, LIMIT).await?;
        }
        let billed = billed_wal(admin).await? - before;
        ensure!((written..written + OTHER_BYTES).contains(&billed), "{billed} of {written} bytes; {order:?}");
    }
    Ok(())
}

/// No secondary acknowledges the WAL of a single node, so its position is sampled.
pub async fn lone_wal_is_counted(admin: &AdminClient, port: &Endpoint) -> anyhow::Result<()> {
    let written = write(begin(port).await?).await?;
    wait::until("the WAL is counted", LIMIT, async || {
        let billed = billed_wal(admin).await?;
        Ok(if billed >= written { Ok(()) } else { Err((billed, written)) })
    })
    .await
}

/// The handover waits for a transaction, which writes only after the node has begun to stop.
pub async fn handover_is_counted(cluster: &mut Cluster) -> anyhow::Result<()> {
    let session = begin(&Tenant::of(cluster).await?.ports[1]).await?;
    let admin = AdminClient::open([cluster.node("n2")?]).await?;
    let (before, operations) = (billed_wal(&admin).await?, admin.rows("SHOW OPERATIONS").await?.len());
    let writing = async {
        wait::until("the handover", LIMIT, async || {
            let rows = admin.rows("SHOW OPERATIONS").await?;
            Ok(if rows.len() > operations { Ok(()) } else { Err(rows) })
        })
        .await?;
        write(session).await
    };
    let ((), written) = tokio::try_join!(cluster.stop_node("n1"), writing)?;
    cluster.start_node("n1").await?;
    let billed = billed_wal(&admin).await? - before;
    ensure!(billed >= written, "{billed} of {written} bytes");
    Ok(())
}

async fn begin(port: &Endpoint) -> anyhow::Result<TestSession> {
    let session = port.session().await?;
    session.run("BEGIN; CREATE TABLE IF NOT EXISTS billed (pad text)").await?;
    Ok(session)
}

async fn billed_wal(admin: &AdminClient) -> anyhow::Result<u64> {
    Ok(admin.usage("wal_bytes").await? as u64)
}

/// Commits more WAL than [`OTHER_BYTES`], so that counting it twice shows. Returns how much, by PostgreSQL's positions.
async fn write(session: TestSession) -> anyhow::Result<u64> {
    let position = async || {
        let bytes = session.value("SELECT pg_current_wal_insert_lsn() - '0/0'").await?;
        anyhow::Ok(bytes.context("no position")?.parse::<u64>()?)
    };
    let before = position().await?;
    session.run("INSERT INTO billed SELECT repeat('x', 1000) FROM generate_series(1, 15000)").await?;
    let written = position().await? - before;
    session.run("COMMIT").await?;
    Ok(written)
}
