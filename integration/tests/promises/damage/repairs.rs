//! Three nodes get back to three sound replicas without an operator.

use anyhow::{Context, ensure};
use quorate_integration::admin::ReplicaRow;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::damage::{self, FileDamage, VictimTable};
use quorate_integration::{Cluster, DEMO_DATABASE, copies, nemesis, process, wait};
use std::collections::BTreeSet;

pub async fn a_copy_does_not_fail_for_ever_on_a_bad_page(cluster: &Cluster) -> anyhow::Result<()> {
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let table = VictimTable::create(cluster, &view).await?;
    let primary = view.primary()?;
    table.damage(primary, FileDamage::FlipBit(77))?;
    nemesis::lose_disk(view.secondaries().next().context("a secondary")?)?;
    let admin = cluster.admin().await?;
    admin.until_row("SHOW EVENTS", &[("event", "damaged"), ("reason", "wrong checksum")], HEAL_LIMIT).await?;
    table.until_repaired(cluster, primary).await?;
    ensure!(damage::check(cluster).await?.is_empty(), "the damage was copied");
    Ok(())
}

pub async fn a_secondary_without_its_shared_memory_is_restarted(cluster: &Cluster) -> anyhow::Result<()> {
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let victim = view.secondaries().next().context("a secondary")?;
    // Other clusters share the directory, so only the files that this instance has mapped are removed. The
    // postmaster maps only the control segment, which a new backend inherits without opening it.
    let maps: String = process::of_instance(&victim.data_directory.canonicalize()?)
        .iter()
        .filter_map(|process| std::fs::read_to_string(format!("/proc/{}/maps", process.pid)).ok())
        .collect();
    let files =
        BTreeSet::from_iter(maps.split_whitespace().filter(|word| word.starts_with("/dev/shm/PostgreSQL.")));
    ensure!(!files.is_empty(), "the instance has no files of shared memory");
    files.into_iter().try_for_each(std::fs::remove_file)?;
    let repaired = until_repaired(cluster, victim).await?;
    ensure!(repaired == victim.replica, "it was rebuilt, although a restart is enough");
    Ok(())
}

pub async fn a_secondary_that_no_restart_helps_is_rebuilt_in_place(cluster: &Cluster) -> anyhow::Result<()> {
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let victim = view.secondaries().next().context("a secondary")?;
    let oid =
        copies::query(victim, "postgres", "SELECT oid::text FROM pg_database WHERE datname = 'postgres'")
            .await?;
    std::fs::remove_file(victim.data_directory.join("base").join(oid).join("PG_VERSION"))?;
    let repaired = until_repaired(cluster, victim).await?;
    ensure!(repaired != victim.replica, "it was not rebuilt");
    Ok(())
}

/// Checks that the victim refuses sessions, and returns the replica that runs on its node in the end.
async fn until_repaired(cluster: &Cluster, victim: &ReplicaRow) -> anyhow::Result<String> {
    ensure!(copies::execute(victim, "postgres", "SELECT 1").await.is_err(), "it still takes sessions");
    wait::until("another postmaster runs on its node", 2 * HEAL_LIMIT, async || {
        let view = cluster.admin().await?.database(DEMO_DATABASE).await?;
        let new = view.replicas.iter().find(|now| now.node == victim.node && now.pid != victim.pid);
        let repaired = new.filter(|_| view.is_healthy_with(3)).map(|now| now.replica.clone());
        Ok(repaired.ok_or(view))
    })
    .await
}
