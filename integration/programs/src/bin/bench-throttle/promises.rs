//! How well shares of the processors and quotas hold.

use crate::noise::{Noise, NoiseKind};
use anyhow::Context;
use quorate_integration::throttling::{Refusal, cpu_seconds};
use quorate_integration::{Cluster, Endpoint, wait};
use std::fmt::Write;
use std::time::{Duration, Instant};

/// Of the tenants a, b and c, which all want more.
const SHARES: [(&str, f64); 3] = [("a", 0.1), ("b", 0.4), ("c", 0.8)];
const QUOTAS_MB: [u64; 2] = [128, 512];
const LIMIT: Duration = Duration::from_secs(120);

pub async fn measure(cluster: &Cluster, tenants: &[Endpoint; 4], time: Duration) -> anyhow::Result<String> {
    Ok(format!("{}\n{}", shares(cluster, &tenants[1..], time).await?, quotas(cluster, &tenants[0]).await?))
}

async fn ran(cluster: &Cluster, name: &str) -> anyhow::Result<f64> {
    cpu_seconds(cluster, &[format!("{name}.{name}")]).await
}

async fn shares(cluster: &Cluster, tenants: &[Endpoint], time: Duration) -> anyhow::Result<String> {
    let admin = cluster.admin().await?;
    for (name, cpu) in SHARES {
        admin.rows(&format!("ALTER DATABASE {name}.{name} SET (cpu = {cpu}, cpu_max = unlimited)")).await?;
    }
    // Whoever is promised least has most clients.
    let noises = tenants
        .iter()
        .zip([32, 16, 8])
        .map(|(tenant, clients)| Noise::start(NoiseKind::Cpu, std::slice::from_ref(tenant), clients));
    let noises = noises.collect::<anyhow::Result<Vec<_>>>()?;
    eprintln!("shares, for {time:?}");
    tokio::time::sleep(Duration::from_secs(5)).await;
    let all = || futures::future::try_join_all(SHARES.map(|(name, _)| ran(cluster, name)));
    let (before, began) = (all().await?, Instant::now());
    tokio::time::sleep(time).await;
    let used: Vec<f64> = all()
        .await?
        .iter()
        .zip(before)
        .map(|(now, before)| (now - before) / began.elapsed().as_secs_f64())
        .collect();
    noises.into_iter().try_for_each(|noise| noise.stop().map(drop))?;
    let scale = used.iter().sum::<f64>() / SHARES.iter().map(|(_, cpu)| cpu).sum::<f64>();
    let kind = admin.rows("SHOW NODES").await?[0].text("shares")?;
    let mut table = format!(
        "| Promised `cpu` ({kind}) | Used over {} s | Off its proportion by |\n|---|---|---|\n",
        time.as_secs()
    );
    for ((_, cpu), used) in SHARES.iter().zip(used) {
        writeln!(table, "| {cpu} | {used:.3} | {:+.1} % |", (used / (cpu * scale) - 1.0) * 100.0)?;
    }
    Ok(table)
}

/// Without a limit on the log, so that the database grows as fast as it can.
async fn quotas(cluster: &Cluster, tenant: &Endpoint) -> anyhow::Result<String> {
    let loads = [
        ("one endless INSERT", 1, "INSERT INTO bulk SELECT generate_series(1, 100000000), repeat('x', 200)"),
        (
            "8 clients, 1 MB each time",
            8,
            "INSERT INTO bulk SELECT generate_series(1, 5000), repeat('x', 200)",
        ),
    ];
    let mut table = "| `storage` | Writers | Largest size over the quota |\n|---|---|---|\n".to_owned();
    let (admin, session) = (cluster.admin().await?, tenant.session().await?);
    session.run("ALTER TABLE bulk SET (autovacuum_enabled = off)").await?;
    for (quota, (name, clients, sql)) in
        QUOTAS_MB.into_iter().flat_map(|quota| loads.map(|load| (quota, load)))
    {
        eprintln!("a quota of {quota} MB, {name}");
        admin
            .rows(&format!("ALTER DATABASE noisy.noisy SET (storage = {quota}MB, log_rate = unlimited)"))
            .await?;
        wait::until("room", LIMIT, async || {
            Ok(session.rows("TRUNCATE bulk").await.and(session.rows("INSERT INTO bulk VALUES (0)").await))
        })
        .await?;
        let write = async |_| {
            let session = tenant.session().await?;
            loop {
                // The cycle may stop it on the way, for the disk's sake.
                match session.rows(sql).await.as_ref().map_err(Refusal::of) {
                    Err(Ok(refusal)) if refusal.detail["resource"] == "database-size" => {
                        return anyhow::Ok(());
                    }
                    Err(_) => tokio::time::sleep(wait::POLL).await,
                    Ok(_) => {}
                }
            }
        };
        tokio::time::timeout(5 * LIMIT, futures::future::try_join_all((0..clients).map(write)))
            .await
            .context("the quota")??;
        let size = wait::until("the size", LIMIT, async || {
            Ok(session.value("SELECT pg_database_size(current_database())").await)
        })
        .await?;
        let size: f64 = size.context("no size")?.parse()?;
        writeln!(table, "| {quota} MB | {name} | {:+.2} % |", (size / (quota << 20) as f64 - 1.0) * 100.0)?;
    }
    Ok(table)
}
