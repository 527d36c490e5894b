//! Bulk inserts beside quiet tenants, on nodes whose disks are limited, with and without fair shares of those disks.

use crate::noise::{self, Noise, NoiseKind};
use crate::quiet;
use crate::sides::{NODE, TENANTS};
use crate::unit::ServiceGroup;
use anyhow::ensure;
use quorate_integration::density::wait_for_images;
use quorate_integration::disks::WriteLimit;
use quorate_integration::operations::OPERATION_LIMIT;
use quorate_integration::throttling::create_tenant;
use quorate_integration::{Cluster, ClusterOptions, DEMO_DATABASE, TestSession};
use std::time::Duration;

const DISK_BYTES: u64 = 8 << 30;
/// The nodes copy their new images in this time.
const SPARE_COPIES_TIME: Duration = Duration::from_secs(10);
const HEADER: &str = "| Setup | Period | Quiet commits: median, p99 in ms | Quiet errors | The writer's WAL, MB/s |\n|---|---|---|---|---|\n";

/// Each setup is measured twice for `time`: from the start of the load, and then again.
pub async fn table(megabytes: u64, clients: usize, time: Duration) -> anyhow::Result<String> {
    ensure!(WriteLimit::is_possible(), "limiting a disk needs root, and cgroup v1 with blkio");
    let mut table = format!("Disks of {megabytes} MB/s, and {clients} clients that insert.\n\n{HEADER}");
    for (setup, is_fair) in [("Fair disks, the default", true), ("`throttle.cycle = false`", false)] {
        eprintln!("{setup}: starting");
        let options = ClusterOptions {
            nodes: 3,
            disks: true,
            disk_bytes: DISK_BYTES,
            settings: vec![("cycle", is_fair.to_string())],
            ..ClusterOptions::default()
        };
        let unit = ServiceGroup::enter();
        let cluster = Cluster::start(options).await?;
        unit.leave()?;
        for row in measure(&cluster, megabytes, clients, time).await? {
            table += &format!("| {setup} | {row} |\n");
        }
        cluster.stop().await?;
    }
    Ok(table)
}

async fn measure(
    cluster: &Cluster,
    megabytes: u64,
    clients: usize,
    time: Duration,
) -> anyhow::Result<Vec<String>> {
    let admin = cluster.admin().await?;
    admin.run_operation(&format!("DROP DATABASE {DEMO_DATABASE} PURGE"), OPERATION_LIMIT).await?;
    let noisy = create_tenant(cluster, TENANTS[0], NODE).await?;
    let observer = noisy.session().await?;
    observer.run(noise::SCHEMA).await?;
    let mut quiet_tenants = Vec::new();
    for name in &TENANTS[1..] {
        let tenant = create_tenant(cluster, name, NODE).await?;
        tenant.session().await?.run(quiet::SCHEMA).await?;
        quiet_tenants.push(tenant);
    }
    wait_for_images(cluster).await?;
    tokio::time::sleep(SPARE_COPIES_TIME).await;
    let sessions = quiet::connect(&quiet_tenants).await?;
    rustix::fs::sync();
    let limits = cluster.nodes().iter().map(|node| WriteLimit::set(&node.data_dir, megabytes << 20));
    let _limits = anyhow::Result::<Vec<_>>::from_iter(limits)?;

    let mut rows = vec![period("Alone", &sessions, &observer, time / 6).await?];
    let noise = Noise::start(NoiseKind::Inserts, &[noisy], clients)?;
    for name in ["The load's first", "Its next"] {
        rows.push(period(&format!("{name} {} s", time.as_secs()), &sessions, &observer, time).await?);
    }
    noise.stop()?;
    Ok(rows)
}

async fn period(
    name: &str,
    sessions: &[TestSession],
    observer: &TestSession,
    time: Duration,
) -> anyhow::Result<String> {
    let wal_end = async || {
        let row = observer.client.query_one("SELECT (pg_current_wal_lsn() - '0/0')::float8", &[]).await?;
        anyhow::Ok((row.try_get::<_, f64>(0)?, std::time::Instant::now()))
    };
    let (before, began) = wal_end().await?;
    let latencies = quiet::measure(sessions, time).await;
    let (after, ended) = wal_end().await?;
    let rate = (after - before) / f64::from(1 << 20) / (ended - began).as_secs_f64();
    let [median, p99] = [50, 99].map(|percent| latencies.percentile_ms(percent)[1]);
    let row = format!("{name} | {median:.0}, {p99:.0} | {} | {rate:.1}", latencies.errors);
    eprintln!("{row}");
    Ok(row)
}
