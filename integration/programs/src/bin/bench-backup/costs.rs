//! What the archive costs commits, and what it lacks when the cluster dies.

use anyhow::Context;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::plain_postgres::PlainCluster;
use quorate_integration::{Cluster, DEMO_DATABASE, backups, pgbench};
use std::cell::Cell;
use std::fmt;
use std::time::{Duration, Instant};

/// Shown as two cells: the median and the range.
pub struct Samples(Vec<f64>);

impl fmt::Display for Samples {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (mut all, digits) = (self.0.clone(), f.precision().unwrap_or(2));
        all.sort_by(f64::total_cmp);
        let [least, median, most] = [0, all.len() / 2, all.len() - 1].map(|at| all[at]);
        write!(f, "{median:.digits$} | {least:.digits$} to {most:.digits$}")
    }
}

/// The time between the last acknowledged commit and the last one that the bucket's script restores.
pub async fn seconds_lost(cluster: &mut Cluster, rounds: usize) -> anyhow::Result<Samples> {
    cluster.nodes()[0].app().session().await?.run("CREATE TABLE beats (at float8)").await?;
    let (began, mut lost) = (Instant::now(), Vec::new());
    for _ in 0..rounds {
        let folder =
            backups::wait_state(&cluster.admin().await?, DEMO_DATABASE, "ok").await?.text("folder")?;
        let (session, last) = (cluster.nodes()[0].app().session().await?, Cell::new(0.0));
        let write = async {
            loop {
                let now = began.elapsed().as_secs_f64();
                if let Err(error) = session.run(&format!("INSERT INTO beats VALUES ({now})")).await {
                    return error;
                }
                last.set(now);
            }
        };
        if let Ok(error) =
            tokio::time::timeout(Duration::from_secs_f64(rand::random_range(3.0..5.0)), write).await
        {
            return Err(error);
        }
        cluster.kill_everything()?;
        let (store, key) = (cluster.demo_dir().join("archive"), cluster.demo_dir().join("recovery.key"));
        let restored =
            PlainCluster::by_script(&store, &folder, &key)?.sql("app", "SELECT max(at) FROM beats")?;
        lost.push((last.get() - restored.trim().parse::<f64>().context("no commit was restored")?).max(0.0));
        eprintln!("lost: {lost:.2?} s");
        cluster.start_demo().await?;
        cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    }
    Ok(Samples(lost))
}

/// The ratios of throughput and of p99. Within each pair, the order alternates.
pub async fn of_commits(cluster: &Cluster, pairs: usize, seconds: u64) -> anyhow::Result<[Samples; 2]> {
    let (admin, url) = (cluster.admin().await?, cluster.nodes()[0].app().url());
    pgbench::fill(&url, 5).await?;
    let run = async |is_archived: bool| {
        let (change, state) =
            if is_archived { ("RESET archive", "ok") } else { ("SET archive = 'none'", "none") };
        admin.rows(&format!("ALTER DATABASE {DEMO_DATABASE} {change}")).await?;
        backups::wait_state(&admin, DEMO_DATABASE, state).await?;
        pgbench::run(&url, &["-N"], 8, 2).await?;
        pgbench::run(&url, &["-N"], 8, seconds).await
    };
    let (mut tps, mut p99) = (Vec::new(), Vec::new());
    for pair in 0..pairs {
        let mut both = [run(pair % 2 == 0).await?, run(pair % 2 == 1).await?];
        both.rotate_left(pair % 2);
        let [with, without] = both;
        eprintln!("commits a second: {:.0} with the archive, {:.0} without", with.tps, without.tps);
        tps.push(with.tps / without.tps);
        p99.push(with.p99_us / without.p99_us);
    }
    Ok([Samples(tps), Samples(p99)])
}
