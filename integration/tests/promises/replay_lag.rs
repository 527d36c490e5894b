//! Promise: replay lag is shown and slows writers. Only the promotion of a lagging secondary waits for its replay.

use anyhow::{Context, ensure};
use quorate_integration::admin::ReplicaRow;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::ledger::{LedgerPlan, Style};
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, Ledger, copies, driver, nemesis, operations, wait, with_cluster,
};

/// Longer than any wait of these tests, so what waits for replay fails them.
const LATE: &str = "10min";

async fn delay(replica: &ReplicaRow, by: &str) -> anyhow::Result<()> {
    nemesis::override_parameter(replica, "recovery_min_apply_delay", by).await
}

async fn until_lagging(cluster: &Cluster, replica: &ReplicaRow) -> anyhow::Result<()> {
    let texts = [("replica", replica.replica.as_str()), ("progress", "of WAL to replay")];
    let row = cluster.admin().await?.until_row("SHOW REPLICAS", &texts, HEAL_LIMIT).await?;
    ensure!(row.number::<u64>("replay_lag_bytes")? > Some(0), "{row:?}");
    Ok(())
}

async fn begin_ledger(cluster: &Cluster, without: &str) -> anyhow::Result<Ledger> {
    let ports: Vec<_> = cluster.others(without).iter().map(|n| n.app()).collect();
    Ledger::begin(LedgerPlan::over(&ports, 2).styled(&Style::STATELESS)).await
}

#[test]
fn commits_do_not_wait_for_replay() {
    with_cluster(ClusterOptions { nodes: 3, ..ClusterOptions::default() }.patient(), async |cluster| {
        let before = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let (primary, secondaries) = (before.primary()?, Vec::from_iter(before.secondaries()));
        let (ledger, admin) = (begin_ledger(cluster, &primary.node).await?, cluster.admin().await?);
        for secondary in &secondaries {
            delay(secondary, LATE).await?;
        }
        for secondary in &secondaries {
            until_lagging(cluster, secondary).await?;
        }
        let (_, page) = driver::http_get(cluster.node(&secondaries[0].node)?.http, "/metrics").await?;
        let lag = page
            .lines()
            .find(|line| line.starts_with("quorate_replica_replay_lag_seconds{") && line.contains("app"));
        ensure!(lag.is_some_and(|line| !line.ends_with(" 0")), "the metric is {lag:?}");

        // A false alarm.
        admin.rows(&format!("SUSPECT NODE {}", primary.node)).await?;
        admin.until_row("SHOW EVENTS", &[("event", "re-election")], HEAL_LIMIT).await?;
        ledger.progress(50, HEAL_LIMIT).await?;

        admin.rows(&format!("ALTER DATABASE {DEMO_DATABASE} SET recovery_time = '1s'")).await?;
        admin.until_row("SHOW THROTTLE", &[("resource", "replay-lag")], HEAL_LIMIT).await?;
        admin.until_row("SHOW STATUS", &[("detail", "above recovery_time")], HEAL_LIMIT).await?;
        admin.rows(&format!("ALTER DATABASE {DEMO_DATABASE} RESET recovery_time")).await?;

        let switchover = format!("SWITCHOVER DATABASE {DEMO_DATABASE} TO {}", secondaries[0].node);
        let operation = operations::begin(cluster.nodes(), &switchover, "waits").await?;
        admin.until_row("SHOW OPERATIONS", &[("step", "to replay its WAL")], HEAL_LIMIT).await?;
        ledger.progress(50, HEAL_LIMIT).await?;
        operations::cancel(&admin, &operation, HEAL_LIMIT).await?;

        // The secondary that still lags has to acknowledge the commits of the new primary.
        delay(secondaries[0], "0").await?;
        // Whichever has more WAL must be promoted, so they get the same.
        ledger.end(&cluster.node(&primary.node)?.app()).await?.verify()?;
        wait::until("one has replayed, and both have all WAL", HEAL_LIMIT, async || {
            let end: quorate_model::Lsn =
                copies::query(primary, "app", "SELECT pg_current_wal_flush_lsn()::text").await?.parse()?;
            let row =
                admin.until_row("SHOW REPLICAS", &[("replica", &secondaries[0].replica)], HEAL_LIMIT).await?;
            let has_all =
                admin.replicas().await?.iter().all(|replica| replica.flushed().is_ok_and(|lsn| lsn == end));
            Ok(if has_all && row.number("replay_lag_ms")? == Some(0u64) { Ok(()) } else { Err(row) })
        })
        .await?;
        nemesis::kill_node(cluster, &primary.node)?;
        let after = cluster.wait_failover(DEMO_DATABASE, &primary.node, HEAL_LIMIT).await?;
        ensure!(
            after.primary()?.replica == secondaries[0].replica,
            "the lagging one was promoted: {after:?}"
        );
        let ledger = begin_ledger(cluster, &primary.node).await?;
        ledger.progress(200, HEAL_LIMIT).await?;

        // Only that secondary is left to have those commits, in WAL that its daemon received.
        nemesis::lose_disk(after.primary()?)?;
        cluster.start_node(&primary.node).await?;
        let last =
            after.replicas.iter().find(|r| r.replica == secondaries[1].replica).context("it is gone")?;
        delay(last, "0").await?;
        let reason = "the lost primary is replaced";
        wait::until(reason, HEAL_LIMIT, async || {
            let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
            Ok(if view.primary()?.replica == secondaries[0].replica { Err(view) } else { Ok(()) })
        })
        .await?;
        copies::close(cluster, ledger).await.map(drop)
    });
}
