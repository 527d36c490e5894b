//! Promise: a new replica gets there however much is written meanwhile, and a busy former primary is rewound.

use anyhow::{Context, ensure};
use quorate_integration::admin::ReplicaRow;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, copies, nemesis, operations, process, with_cluster,
};

/// Checkpoints come often, and only slots keep WAL.
async fn scale_down(cluster: &Cluster) -> anyhow::Result<()> {
    let admin = cluster.admin().await?;
    let small = "(min_wal_size = '32MB', max_wal_size = '32MB', wal_keep_size = 0)";
    admin.rows(&format!("ALTER DATABASE {DEMO_DATABASE} SET {small}")).await?;
    let applied = [("parameter", "wal_keep_size"), ("state", "applied")];
    admin.until_row("SHOW PARAMETERS", &applied, HEAL_LIMIT).await.map(drop)
}

async fn write_and_checkpoint(primary: &ReplicaRow, times: u32) -> anyhow::Result<()> {
    for _ in 0..times {
        copies::execute(primary, "app", &copies::write_wal(20)).await?;
        copies::execute(primary, "app", "CHECKPOINT").await?;
    }
    Ok(())
}

#[test]
fn a_slow_copy_survives_a_false_alarm_and_checkpoints() {
    with_cluster(ClusterOptions::default().patient(), async |cluster| {
        let before = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let (primary, admin) = (before.primary()?, cluster.admin().await?);
        scale_down(cluster).await?;
        admin.rows(&format!("ALTER DATABASE {DEMO_DATABASE} SET copy_rate = '5MB/s'")).await?;
        let from = &before.secondaries().next().context("no secondary")?.node;
        let spare = cluster.nodes().iter().find(|n| before.replicas.iter().all(|r| r.node != n.name));
        let spare = &spare.context("no spare node")?.name;
        let order = format!("MOVE REPLICA {DEMO_DATABASE} FROM {from} TO {spare}");
        let operation = operations::begin(cluster.nodes(), &order, "slowly").await?;
        let copying =
            admin.until_row("SHOW REPLICAS", &[("node", spare), ("progress", "left")], HEAL_LIMIT).await?;
        eprintln!("{}", copying.text("progress")?);
        let backups = || -> anyhow::Result<Vec<_>> {
            let all = cluster.processes_of(spare)?.into_iter();
            Ok(all.filter(|p| p.command.contains("pg_basebackup")).collect())
        };
        let first = backups()?.into_iter().min_by_key(|p| p.pid).context("the copy has ended already")?;
        let first = [first];
        process::stop(&first)?;
        admin.rows(&format!("SUSPECT NODE {}", primary.node)).await?;
        admin.until_row("SHOW EVENTS", &[("event", "re-election")], HEAL_LIMIT).await?;
        write_and_checkpoint(primary, 2).await?;
        ensure!(process::living(&first).len() == 1, "the copy was started over");
        process::resume(&first)?;
        admin.wait_operation(&operation, HEAL_LIMIT).await?;
        let after = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let built = copying.text("replica")?;
        ensure!(after.replicas.iter().any(|r| r.replica == built), "{built} did not join: {after:?}");
        Ok(())
    });
}

#[test]
fn a_former_primary_is_rewound_after_many_checkpoints() {
    with_cluster(
        ClusterOptions {
            nodes: 3,
            settings: vec![("replace_after_s", "300".into())],
            ..ClusterOptions::default()
        }
        .patient(),
        async |cluster| {
            let before = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
            let former = before.primary()?;
            scale_down(cluster).await?;
            copies::execute(former, "app", "CREATE TABLE t AS SELECT generate_series(1, 1000) n").await?;
            // Its last checkpoints are in WAL that nobody else has.
            let stopped = nemesis::stop_instances(before.secondaries())?;
            let tail = format!("SET synchronous_commit = local; DELETE FROM t; {}", copies::write_wal(40));
            for sql in [&tail, "CHECKPOINT", &tail, "CHECKPOINT"] {
                copies::execute(former, "app", sql).await?;
            }
            ensure!(stopped.broken().is_empty(), "the pause did not hold: {:?}", stopped.broken());
            nemesis::kill_node(cluster, &former.node)?;
            stopped.undo()?;
            let after = cluster.wait_failover(DEMO_DATABASE, &former.node, HEAL_LIMIT).await?;
            write_and_checkpoint(after.primary()?, 3).await?;
            cluster.start_node(&former.node).await?;
            let admin = cluster.admin().await?;
            admin.until_row("SHOW EVENTS", &[("reason", "it is rewound")], HEAL_LIMIT).await?;
            let healed = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
            ensure!(
                healed.replicas.iter().any(|r| r.replica == former.replica),
                "it was copied again: {healed:?}"
            );
            ensure!(
                copies::agree(&healed, "SELECT count(*)::text FROM t").await? == "1000",
                "the tail stayed"
            );
            Ok(())
        },
    );
}
