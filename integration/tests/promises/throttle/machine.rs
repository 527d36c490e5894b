//! The throttling cycle on real disks.

use super::{LIMIT, Tenant};
use anyhow::{Context, ensure};
use quorate_integration::admin::AdminRow;
use quorate_integration::disks::DiskFiller;
use quorate_integration::sql::sqlstate;
use quorate_integration::throttling::{Refusal, create_tenant};
use quorate_integration::{Cluster, DEMO_DATABASE, TestSession, driver, wait};

const BULK: &str = "INSERT INTO bulk SELECT repeat('x', 1000) FROM generate_series(1, 1000)";

/// Writes until it is refused, and returns how often it succeeded.
async fn write_until_refused(session: &TestSession) -> anyhow::Result<(u64, Refusal)> {
    for written in 0.. {
        match session.rows(BULK).await {
            // A cancel that meets a commit leaves it committed.
            Err(error) if sqlstate(&error) != Some("40003") => return Ok((written, Refusal::of(&error)?)),
            _ => {}
        }
    }
    unreachable!()
}

/// Nobody has an objective. First the disk of the primary fills, then that of a secondary.
pub async fn filling_disks(tenant: &Tenant<'_>) -> anyhow::Result<()> {
    let quiet = create_tenant(tenant.cluster, "quiet", "n1").await?.session().await?;
    quiet.run("CREATE TABLE notes (id int)").await?;
    let noisy = tenant.ports[1].session().await?;
    noisy.run("CREATE TABLE bulk (pad text)").await?;
    let pids = async || anyhow::Ok(Vec::from_iter(tenant.admin.replicas().await?.iter().map(|row| row.pid)));
    let before = pids().await?;
    for node in ["n1", "n3"] {
        let filler = DiskFiller::leave(&tenant.cluster.node(node)?.data_dir, 190 << 20)?;
        let (written, refusal) = write_until_refused(&noisy).await?;
        ensure!(refusal.code == 257 && refusal.sqlstate == "53100", "{refusal:?}");
        let row = tenant.until_code("data-space", Some(257)).await?;
        ensure!(row.text("node")? == node, "{row:?}");
        let (_, health) = driver::http_get(tenant.cluster.node(node)?.http, "/healthz").await?;
        ensure!(health.contains(r#""status":"ok""#), "{health}");
        wait::until("SHOW NODES tells of the disk", LIMIT, async || {
            let nodes = tenant.admin.rows("SHOW NODES").await?;
            let is_told = |row: &AdminRow| {
                row.text("node").is_ok_and(|name| name == node)
                    && row.text("disk").is_ok_and(|disk| disk != "ok")
            };
            Ok(if nodes.iter().any(is_told) { Ok(()) } else { Err(nodes) })
        })
        .await?;
        quiet.run("INSERT INTO notes VALUES (1)").await?;
        ensure!(
            noisy.value("SELECT count(*) FROM bulk").await? == Some((written * 1000).to_string()),
            "rows are missing"
        );
        drop(filler);
        wait::until("it may write again", LIMIT, async || Ok(noisy.rows(BULK).await)).await?;
        noisy.run("TRUNCATE bulk").await?;
    }
    ensure!(pids().await? == before, "an instance ended");

    // Somebody else has filled the disk beyond its hard threshold. A database that must stop writing there moves on.
    let _filler = DiskFiller::leave(&tenant.cluster.node("n1")?.data_dir, 40 << 20)?;
    let grow = "INSERT INTO notes SELECT generate_series(1, 300)";
    let refused =
        wait::until("a refusal", LIMIT, async || Ok(quiet.rows(grow).await.err().ok_or("it wrote"))).await?;
    ensure!(Refusal::of(&refused)?.code == 514, "{refused:?}");
    wait::until("it writes elsewhere", LIMIT, async || Ok(quiet.rows(grow).await)).await?;
    ensure!(tenant.admin.database("quiet.quiet").await?.primary()?.node != "n1");
    Ok(())
}

/// Nobody has limits, and every flush is beyond the soft threshold.
pub async fn shared_slow_disk(cluster: &mut Cluster) -> anyhow::Result<()> {
    let quiet_port = create_tenant(cluster, "quiet", "n1").await?;
    let noisy_port = cluster.nodes()[0].app();
    quiet_port.session().await?.run("CREATE TABLE notes (id int)").await?;
    noisy_port.session().await?.run("CREATE TABLE bulk (pad text)").await?;
    // No limit helps here, so a node soon gives up. The WAL of the creation must not start that time.
    cluster.configure(&[("flush_soft_ms", "0")]).await?;
    let admin = cluster.admin().await?;
    let quiet = quiet_port.session().await?;
    let noisy = noisy_port.session().await?;
    let write = async {
        loop {
            noisy.run(BULK).await?;
            quiet.run("INSERT INTO notes VALUES (1)").await?;
            tokio::time::sleep(wait::POLL).await;
        }
    };
    let watch = async {
        for node in ["n1", "n2", "n3"] {
            let disk = format!("the disk of {node} is slow");
            let slowed =
                [("reason", "writes of demo.app are slowed"), ("reason", &disk), ("reason", "code=4096")];
            admin.until_row("SHOW EVENTS", &slowed, LIMIT).await?;
        }
        // The gate counts the writes that it has delayed under `log-rate`.
        admin
            .until_row("SHOW THROTTLE", &[("tenant", DEMO_DATABASE), ("resource", "log-rate")], LIMIT)
            .await?;
        let observer = noisy_port.session().await?;
        wait::until("even writes", LIMIT, async || {
            let flush_after = observer.value("SHOW backend_flush_after").await?;
            Ok(if flush_after.as_deref() == Some("256kB") { Ok(()) } else { Err(flush_after) })
        })
        .await
    };
    tokio::select! {
        refused = write => refused,
        watched = watch => watched,
    }
}

/// Every flush is beyond the hard threshold.
async fn writer_is_stopped(tenant: &Tenant<'_>) -> anyhow::Result<()> {
    let session = tenant.ports[0].session().await?;
    tenant.set("log_rate = '8MB/s'").await?;
    let (_, refusal) = write_until_refused(&session).await?;
    ensure!(refusal.detail["resource"] == "log-write-delay" && refusal.sqlstate == "53000", "{refusal:?}");
    ensure!(refusal.code == 8194, "{refusal:?}");
    session.run("SELECT count(*) FROM bulk").await?;
    tenant.admin.rows("ALTER DATABASE demo.app RESET ALL").await?;
    wait::until("it may write again", LIMIT, async || {
        Ok(session.rows("TRUNCATE bulk; INSERT INTO bulk VALUES ('')").await)
    })
    .await
    .map(drop)
}

/// Every flush is beyond the hard threshold, for as long as the node has an objective to protect.
pub async fn busy(tenant: &Tenant<'_>) -> anyhow::Result<()> {
    let http = tenant.cluster.node("n1")?.http;
    let health = async |status: u16, word: &str| {
        wait::until(&format!("/healthz says {word}"), LIMIT, async || {
            let (found, body) = driver::http_get(http, "/healthz").await?;
            Ok(if found == status && body.contains(&format!(r#""status":"{word}""#)) {
                Ok(())
            } else {
                Err(body)
            })
        })
        .await
    };
    health(200, "ok").await?;
    tenant.set("sessions = 99").await?;
    health(503, "busy").await?;
    tenant.admin.rows("SHOW NODES").await?[0].optional("busy")?.context("SHOW NODES does not say it")?;
    let session = tenant.ports[0].session().await?;
    session.run("CREATE TABLE IF NOT EXISTS bulk (pad text); INSERT INTO bulk VALUES ('an idle tenant is exempt')").await?;
    writer_is_stopped(tenant).await?;
    health(200, "ok").await
}
