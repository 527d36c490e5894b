//! How equally servers share the CPUs, what sharing costs a tenant that is alone, and how well a budget holds.

use crate::noise::{Noise, NoiseKind};
use crate::sides::{NODE, Setup, Side};
use anyhow::Context;
use quorate_integration::throttling::{cpu_seconds, move_primary};
use quorate_integration::{Cluster, wait};
use std::fmt::Write;
use std::time::{Duration, Instant};
use tokio::time::sleep;

pub const FAIRNESS_HEADER: &str = "| Setup | CPUs for 60 sessions | CPUs for another server's 4 | A tenant alone: statements a second, with 8 sessions |\n|---|---|---|---|\n";
const WARM_UP: Duration = Duration::from_secs(4);
const MB: f64 = 1_048_576.0;
const LIMIT: Duration = Duration::from_secs(120);

/// By how much each value grows in a second.
async fn rates<const N: usize>(
    time: Duration,
    read: impl AsyncFn() -> anyhow::Result<[f64; N]>,
) -> anyhow::Result<[f64; N]> {
    sleep(WARM_UP).await;
    let (before, began) = (read().await?, Instant::now());
    sleep(time).await;
    let now = read().await?;
    Ok(std::array::from_fn(|at| (now[at] - before[at]) / began.elapsed().as_secs_f64()))
}

/// A row of [`FAIRNESS_HEADER`].
pub async fn fairness(
    side: Side,
    cluster: &Cluster,
    setup: &Setup,
    time: Duration,
) -> anyhow::Result<String> {
    eprintln!("{}: a tenant alone, and two busy ones", side.name());
    let alone = Noise::start(NoiseKind::Cpu, &setup.noisy, 8)?;
    sleep(time).await;
    let alone = alone.stop()?.done_per_second;
    let noises = [
        Noise::start(NoiseKind::Cpu, &setup.noisy, 60)?,
        Noise::start(NoiseKind::Cpu, &setup.tenants[1..2], 4)?,
    ];
    let both = async || {
        Ok([cpu_seconds(cluster, &setup.noisy_names()).await?, cpu_seconds(cluster, &["a.a".into()]).await?])
    };
    let [many, few] = rates(time, both).await?;
    noises.into_iter().try_for_each(|noise| noise.stop().map(drop))?;
    Ok(format!("| {} | {many:.2} | {few:.2} | {alone:.1} |\n", side.name()))
}

/// The sum of a number over the noisy tenant's databases, in MB.
async fn total_mb(setup: &Setup, sql: &str) -> anyhow::Result<f64> {
    let mut total = 0.0;
    for database in &setup.noisy {
        total += database.session().await?.value(sql).await?.context("no value")?.parse::<f64>()? / MB;
    }
    Ok(total)
}

pub async fn measure(cluster: &Cluster, setup: &Setup, time: Duration) -> anyhow::Result<String> {
    let (admin, names) = (cluster.admin().await?, setup.noisy_names());
    let mut table = "\n| Budget of ten databases, 40 clients | Used | Off by |\n|---|---|---|\n".to_owned();
    let mut row = |budget: &str, limit: f64, used: f64| {
        writeln!(table, "| `{budget}` | {used:.2} | {:+.1} % |", (used / limit - 1.0) * 100.0)
    };
    let begin = async |budget: &str, kind| {
        eprintln!("a budget of {budget}");
        admin
            .rows(&format!("ALTER SERVER noisy RESET BUDGET; ALTER SERVER noisy SET BUDGET ({budget})"))
            .await?;
        sleep(WARM_UP).await;
        Noise::start(kind, &setup.noisy, 40)
    };

    let (budget, limit) = ("cpu_max = 0.5", 0.5);
    let noise = begin(budget, NoiseKind::Cpu).await?;
    row(budget, limit, rates(time, async || Ok([cpu_seconds(cluster, &names).await?])).await?[0])?;
    noise.stop()?;

    for (name, node) in names.iter().zip([NODE, "n2", "n3"].into_iter().cycle()) {
        move_primary(cluster, name, node).await?;
    }
    let (budget, limit) = ("log_rate = 10MB/s", 10.0);
    let noise = begin(budget, NoiseKind::Inserts).await?;
    // Forty writers go in bursts of four seconds.
    row(
        budget,
        limit,
        rates(3 * time, async || Ok([total_mb(setup, "SELECT pg_current_wal_lsn() - '0/0'").await?])).await?
            [0],
    )?;
    noise.stop()?;

    let (budget, limit) = ("storage = 2GB", 2_048.0);
    let noise = begin(budget, NoiseKind::Inserts).await?;
    wait::until("the budget is used up", 5 * LIMIT, async || {
        let mut rows = admin.rows("SHOW THROTTLE").await?;
        rows.retain(|row| {
            row.text("resource").is_ok_and(|name| name == "budget-storage")
                && row.text("mode").is_ok_and(|mode| mode == "no-insert-update")
        });
        Ok(if rows.len() == names.len() { Ok(()) } else { Err(rows.len()) })
    })
    .await?;
    row(budget, limit, total_mb(setup, "SELECT pg_database_size(current_database())").await?)?;
    noise.stop()?;
    Ok(table)
}
