//! Statements beyond the maximum wait, and are refused after the deadline.

use super::{LIMIT, Tenant};
use anyhow::{Context, ensure};
use quorate_integration::sql::expect_sqlstate;
use quorate_integration::throttling::Refusal;
use quorate_integration::{Endpoint, wait};
use tokio_postgres::NoTls;

pub async fn run(tenant: &Tenant<'_>) -> anyhow::Result<()> {
    tenant.set("active_statements = 1").await?;
    for mode in ["transaction", "session"] {
        tenant.pool(mode).await?;
        for port in tenant.each_port() {
            behind_a_lock(tenant, port).await.with_context(|| format!("{mode} mode, port {}", port.port))?;
        }
    }
    // Two statements that ran at once would collide on the lock.
    let alone = "SELECT pg_try_advisory_xact_lock(2) FROM pg_sleep(0.002)";
    let clients = (0..6).map(async |at| {
        let session = tenant.ports[at % 2].session().await?;
        for _ in 0..20 {
            match session.value(alone).await {
                Ok(got) => ensure!(got.as_deref() == Some("t"), "two statements were active"),
                refused => _ = Refusal::expect(refused, "53300", "workers")?,
            }
        }
        Ok(())
    });
    futures::future::try_join_all(clients).await.map(drop)
}

/// The only turn goes to a statement that waits for another session's lock.
async fn behind_a_lock(tenant: &Tenant<'_>, port: &Endpoint) -> anyhow::Result<()> {
    const LOCK: &str = "SELECT pg_advisory_xact_lock(1)";
    let (holder, blocked, late) = (port.session().await?, port.session().await?, port.session().await?);
    let prepared = late.client.prepare("SELECT 7").await?;
    holder.run("BEGIN").await?;
    holder.run(LOCK).await?;
    let others = async {
        let wanted = async |count: &str| {
            tenant.until("workers", |row| row.text("use").is_ok_and(|used| used == count)).await
        };
        wanted("1").await?;
        let refusal = Refusal::expect(late.value("SELECT 1").await, "53300", "workers")?;
        ensure!(refusal.detail["share"] == "1", "{refusal:?}");
        late.run("BEGIN").await?;
        Refusal::expect(late.client.query(&prepared, &[]).await, "53300", "workers")?;
        expect_sqlstate(late.value("SELECT 1").await, "25P02", "a statement of the failed transaction")?;
        late.run("ROLLBACK").await?;
        // A cancel may come before the statement or after its deadline.
        wait::until("a waiting statement is cancelled", LIMIT, async || {
            let cancel = async {
                tokio::time::sleep(4 * wait::POLL).await;
                late.client.cancel_token().cancel_query(NoTls).await
            };
            Ok(expect_sqlstate(tokio::join!(late.value("SELECT 1"), cancel).0, "57014", "cancelling"))
        })
        .await?;
        holder.run("SELECT 'who holds a lock is never refused'").await?;
        holder.run("COMMIT").await
    };
    tokio::try_join!(blocked.run(LOCK), others)?;
    ensure!(late.client.query_one(&prepared, &[]).await?.get::<_, i32>(0) == 7);
    Ok(())
}
