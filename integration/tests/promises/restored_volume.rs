//! Promise: a node that returns with an older copy of its disk does not make an election lose commits.

use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::{ClusterOptions, DEMO_DATABASE, copies, nemesis, wait, with_cluster};
use std::process::Command;

#[test]
fn a_restored_replica_covers_no_election_until_it_has_caught_up() {
    // With five nodes the map keeps its majority.
    with_cluster(ClusterOptions { nodes: 5, ..ClusterOptions::default() }, async |cluster| {
        let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let (primary, mut secondaries) = (view.primary()?, view.secondaries());
        let (restored, behind) = secondaries.next().zip(secondaries.next()).context("two secondaries")?;
        let (data, snapshot) =
            (cluster.node(&restored.node)?.data_dir.clone(), cluster.directory().join("snapshot"));
        let paused = nemesis::stop_instances([restored])?;
        // The daemon may be writing the images beside these.
        let parts = ["cluster", &restored.replica].map(|name| data.join("replicas").join(name));
        std::fs::create_dir(&snapshot)?;
        let copied = Command::new("cp").arg("-a").args(parts).arg(&snapshot).status()?;
        paused.undo()?;
        ensure!(copied.success(), "the snapshot failed");
        cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;

        // Only the primary and the replica that will be restored get this commit.
        nemesis::kill_node(cluster, &behind.node)?;
        cluster
            .node(&primary.node)?
            .app()
            .session()
            .await?
            .run("CREATE TABLE t AS SELECT 'kept' AS v")
            .await?;
        nemesis::kill_node(cluster, &restored.node)?;
        nemesis::kill_node(cluster, &primary.node)?;
        nemesis::empty(&data)?;
        std::fs::rename(&snapshot, data.join("replicas"))?;
        cluster.start_node(&behind.node).await?;
        cluster.start_node(&restored.node).await?;
        wait::until("the election waits for the primary", HEAL_LIMIT, async || {
            let rows = cluster.admin().await?.rows("SHOW REPLICAS").await?;
            let is_named =
                rows.iter().any(|row| row.text("reason").is_ok_and(|why| why.contains("older copy")));
            Ok(if is_named { Ok(()) } else { Err(rows) })
        })
        .await?;

        cluster.start_node(&primary.node).await?;
        let healed = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        ensure!(copies::agree(&healed, "SELECT coalesce(to_regclass('t')::text, 'lost')").await? == "t");
        let mark = restored.data_directory.with_file_name("maybe-restored");
        wait::until_true("the replica counts again", HEAL_LIMIT, || !mark.exists()).await
    });
}
