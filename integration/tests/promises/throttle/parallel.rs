//! A parallel query stays within the limits of its session.

use super::Tenant;
use anyhow::ensure;
use quorate_integration::throttling::{Refusal, cpu_seconds};
use quorate_integration::{DEMO_DATABASE, TestSession};
use std::time::{Duration, Instant};

async fn session(tenant: &Tenant<'_>) -> anyhow::Result<TestSession> {
    let session = tenant.ports[1].session().await?;
    let table = "CREATE UNLOGGED TABLE IF NOT EXISTS wide AS SELECT n, repeat('x', 1000) AS pad FROM generate_series(1, 8000) n";
    let settings = "SET jit = off; SET enable_mergejoin = off; SET enable_nestloop = off; SET parallel_setup_cost = 0; \
        SET parallel_tuple_cost = 0; SET min_parallel_table_scan_size = 0; SET max_parallel_workers_per_gather = 4";
    for sql in [table, "ANALYZE wide", settings] {
        session.run(sql).await?;
    }
    Ok(session)
}

/// The hash table would take a gigabyte, in shared memory or in the files of five processes.
pub async fn memory_and_files(tenant: &Tenant<'_>) -> anyhow::Result<()> {
    let (session, many) = (session(tenant).await?, ["TABLE wide"; 128].join(" UNION ALL "));
    let join = format!(
        "SELECT max(length(a.pad) + length(b.pad)) FROM ({many}) a JOIN ({many}) b ON a.n = b.n + 7999"
    );
    tenant.set("session_memory = '96MB'").await?;
    session.run("SET work_mem = '4GB'").await?;
    // Without workers the leader builds the table in shared memory too.
    for workers in [8, 0] {
        session.run(&format!("SET max_parallel_workers = {workers}")).await?;
        let refusal = Refusal::expect(session.value(&join).await, "53200", "session-memory")?;
        ensure!(
            refusal.detail["used"] != refusal.detail["share"],
            "the kernel refused private memory: {refusal:?}"
        );
    }
    tenant.set("temp_files = '400MB'").await?;
    session.run("RESET work_mem; RESET max_parallel_workers").await?;
    Refusal::expect(session.value(&join).await, "53400", "temp-files")?;
    session.run("DROP TABLE wide").await
}

/// Each worker ends before it is found.
pub async fn short_workers(tenant: &Tenant<'_>) -> anyhow::Result<()> {
    let session = session(tenant).await?;
    session.run("SET parallel_leader_participation = off").await?;
    tenant.set("cpu_max = 0.2").await?;
    let work = async |time| {
        let (before, began) = (cpu_seconds(tenant.cluster, &[DEMO_DATABASE.into()]).await?, Instant::now());
        while began.elapsed() < time {
            session.run("SELECT max(md5(pad)) FROM wide").await?;
        }
        anyhow::Ok(
            (cpu_seconds(tenant.cluster, &[DEMO_DATABASE.into()]).await? - before)
                / began.elapsed().as_secs_f64(),
        )
    };
    work(Duration::from_secs(10)).await?;
    let cores = work(Duration::from_secs(10)).await?;
    eprintln!("short parallel queries used {cores:.3} CPUs of 0.2");
    ensure!(cores < 0.26, "they used {cores} CPUs");
    Ok(())
}
