//! Without any setting, servers get equal shares of a node's CPUs.

use super::{LIMIT, Tenant};
use anyhow::{Context, ensure};
use futures::future::try_join_all;
use quorate_integration::operations::OPERATION_LIMIT;
use quorate_integration::throttling::{cpu_seconds, create_tenant};
use quorate_integration::{DEMO_DATABASE, Endpoint, process, wait};
use std::time::Duration;

/// Short statements, so that nothing runs on for long after the future is dropped.
const HOG: &str = "DO $$ BEGIN WHILE clock_timestamp() < now() + interval '200 ms' LOOP END LOOP; END $$";

/// Ends only with an error.
pub async fn hogs(ports: &[&Endpoint], each: usize) -> anyhow::Result<()> {
    let hog = async |port: &Endpoint| -> anyhow::Result<()> {
        let session = port.session().await?;
        loop {
            session.run(HOG).await?;
        }
    };
    try_join_all(ports.iter().flat_map(|port| std::iter::repeat_n(*port, each)).map(hog)).await.map(drop)
}

/// The demo's server has two databases, and six times the sessions of the other one.
pub async fn equal_shares(tenant: &Tenant<'_>, more: &Endpoint) -> anyhow::Result<()> {
    let other = create_tenant(tenant.cluster, "other", "n1").await?;
    let cpus = std::thread::available_parallelism()?.get().min(16);
    let both = async || {
        let of_demo = cpu_seconds(tenant.cluster, &[DEMO_DATABASE.into(), "demo.more".into()]).await?;
        anyhow::Ok([of_demo, cpu_seconds(tenant.cluster, &["other.other".into()]).await?])
    };
    let measure = async {
        tokio::time::sleep(Duration::from_secs(3)).await;
        let before = both().await?;
        tokio::time::sleep(Duration::from_secs(3)).await;
        let now = both().await?;
        let ratio = (now[0] - before[0]) / (now[1] - before[1]);
        eprintln!("the server with six times the sessions got {ratio:.2} times the CPU time");
        // It would be 6. Shares are exact only on each CPU, so the exact figure is checked in a guest with one.
        ensure!(ratio < 3.0, "it got {ratio} times the CPU time");
        Ok(())
    };
    let (of_demo, of_other) = ([&tenant.ports[0], more], [&other]);
    tokio::select! {
        failed = hogs(&of_demo, 6 * cpus) => failed,
        failed = hogs(&of_other, 2 * cpus) => failed,
        measured = measure => measured,
    }
}

/// No statement fails, though they wait for longer than `queue_wait_ms`.
pub async fn crowd_takes_turns(tenant: &Tenant<'_>) -> anyhow::Result<()> {
    let waits = async {
        tenant
            .until("workers", |row| row.optional("incident").is_ok_and(|incident| incident.is_some()))
            .await?;
        let sleeper = async |_| tenant.ports[0].session().await?.run("SELECT pg_sleep(3)").await;
        try_join_all((0..40).map(sleeper)).await.map(drop)
    };
    let ports = [&tenant.ports[0]];
    tokio::select! {
        failed = hogs(&ports, 60) => failed,
        waited = waits => waited,
    }
}

pub async fn copies_run_in_the_background(tenant: &Tenant<'_>) -> anyhow::Result<()> {
    let view = tenant.admin.database(DEMO_DATABASE).await?;
    let from = &view.secondaries().next().context("no secondary")?.node;
    let mut nodes = tenant.cluster.nodes().iter();
    let to =
        nodes.find(|node| view.replicas.iter().all(|row| row.node != node.name)).context("no free node")?;
    tenant.admin.rows("ALTER DATABASE demo.app SET copy_rate = '8MB/s'").await?;
    let order = format!("MOVE REPLICA {DEMO_DATABASE} FROM {from} TO {}", to.name);
    let is_in = |program: &str, group: &str| {
        let mut all =
            process::under(&to.data_dir).into_iter().filter(|process| process.command.contains(program));
        all.any(|process| {
            std::fs::read_to_string(format!("/proc/{}/cgroup", process.pid))
                .is_ok_and(|groups| groups.contains(group))
        })
    };
    let copying =
        wait::until_true("the copy runs in the background", LIMIT, || is_in("pg_basebackup", "/background"));
    tokio::try_join!(tenant.admin.run_operation(&order, OPERATION_LIMIT), copying)?;
    wait::until_true("the new voter has left the background", LIMIT, || is_in("postgres", "-system")).await
}
