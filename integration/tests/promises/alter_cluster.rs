//! Promise: the cluster's settings go up and down without an error at a client, a value with which PostgreSQL cannot start
//! touches no instance, and a paused replay is reported and ends by itself.

use anyhow::{Context, ensure};
use quorate_integration::admin::DatabaseView;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::ledger::{LedgerPlan, Style};
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, Ledger, cluster_settings, copies, size, wait, with_cluster,
};

#[test]
fn settings_change_under_load() {
    with_cluster(ClusterOptions::default(), async |cluster| {
        let before = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let admin = cluster.admin().await?;
        let (code, _) = admin.expect_error("ALTER CLUSTER SET max_connections = 5").await?;
        ensure!(code == "22023", "refused with {code}");

        // With the background workers, this exceeds PostgreSQL's limit on backends.
        let after = alter(cluster, 262_143, "failed", 120).await?;
        let pids = |view: &DatabaseView| view.replicas.iter().map(|r| r.pid).collect::<Vec<_>>();
        ensure!(pids(&before) == pids(&after), "an instance was restarted: {before:?} {after:?}");

        let ports: Vec<_> = cluster.nodes().iter().map(|n| n.app()).collect();
        let ledger = Ledger::begin(LedgerPlan::over(&ports, 4).styled(&Style::STATELESS)).await?;
        for value in size::select(&[200, 80], &[200]) {
            alter(cluster, value, "applied", value).await?;
            ledger.progress(50, HEAL_LIMIT).await?;
        }
        let verdict = copies::close(cluster, ledger).await?;
        let errors = [
            verdict.failed_count(),
            verdict.unknown_count(),
            verdict.dropped.len(),
            verdict.read_errors.len(),
        ];
        ensure!(errors == [0; 4], "clients noticed: {verdict}");
        let ignored = admin.rows("SHOW NODES").await?[0].text("settings")?;
        ensure!(ignored.contains("max_connections = 120 in its file is not applied"), "{ignored}");
        if size::is_full() { pause_replay(cluster).await } else { Ok(()) }
    });
}

/// Sets `max_connections`, waits for `state`, and checks what the instances themselves run with.
async fn alter(cluster: &Cluster, value: u64, state: &str, running: u64) -> anyhow::Result<DatabaseView> {
    cluster.admin().await?.rows(&format!("ALTER CLUSTER SET max_connections = {value}")).await?;
    cluster_settings::wait_for(cluster, "max_connections", value, state).await?;
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let found = copies::agree(&view, "SHOW max_connections").await?;
    ensure!(found == running.to_string(), "instances run with {found}, not {running}");
    Ok(view)
}

async fn pause_replay(cluster: &Cluster) -> anyhow::Result<()> {
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let admin = cluster.admin().await?;
    let standby = view.secondaries().next().context("no secondary")?;
    copies::execute(standby, "postgres", "SELECT pg_wal_replay_pause()").await?;
    wait::until("the pause is reported", HEAL_LIMIT, async || {
        let rows = admin.rows("SHOW REPLICAS").await?;
        let named =
            rows.iter().any(|row| row.text("reason").is_ok_and(|why| why.contains("replay is paused")));
        Ok(if named { Ok(()) } else { Err(rows) })
    })
    .await?;
    copies::execute(view.primary()?, &view.row.database, "DELETE FROM ledger").await?;
    copies::ledgers_agree(&cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?).await.map(drop)
}
