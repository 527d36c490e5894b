//! What the previous release has set up keeps working after the upgrade, while the paired region is not upgraded yet.

use super::{GAP_LIMIT, begin_load, column, end_load, expect, previous_quorate};
use crate::applications;
use crate::migrate::previous::PreviousImport;
use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::faults::FaultReport;
use quorate_integration::regions::RegionSide::{East, West};
use quorate_integration::regions::{RegionPair, SETTLE_LIMIT, rounds, with_regions};
use quorate_integration::stream::{self, LedgerStream};
use quorate_integration::upgrade::{self, UPGRADE_LIMIT, VERSION};
use quorate_integration::{Cluster, ClusterOptions, DEMO_DATABASE, Endpoint, binaries, driver, wait};
use std::path::PathBuf;
use std::time::Duration;

#[test]
#[ignore = "make test-all"]
fn a_sleeper_a_slot_a_unit_an_import_and_an_older_region_keep_working() {
    let Some(previous) = binaries::previous_release().unwrap() else { return };
    let limit = Some(2 * UPGRADE_LIMIT);
    with_regions(
        ClusterOptions { first: Some(previous), limit, ..ClusterOptions::default() },
        async |regions| {
            let east = regions.cluster(East);
            let former = column(east, "SHOW NODES", "version").await?.remove(0);
            let ports = stream::enable(east, DEMO_DATABASE).await?;
            let sleeper = create_sleeper(east).await?;
            regions.copy_demo().await?;
            regions.until_copied(East, "sleeper").await?;
            east.admin().await?.rows_within("SLEEP DATABASE demo.sleeper", SETTLE_LIMIT).await?;
            let applied =
                previous_quorate(east, &format!("apply {}", write_unit(east, 1)?.display()), HEAL_LIMIT)
                    .await?;
            ensure!(applied.success, "{applied:?}");
            let import = PreviousImport::begin(east).await?;
            let mut stream = LedgerStream::create(&ports[0], "feed").await?;
            stream.start(&ports, "consumer");
            let ledger = begin_load(east).await?;

            upgrade::from_previous(regions.cluster_mut(East), Duration::ZERO).await?;
            let east = regions.cluster(East);
            expect(east, "SHOW NODES", "version", &[VERSION; 3]).await?;
            expect(regions.cluster(West), "SHOW NODES", "version", &[former.as_str(); 3]).await?;
            ledger.progress(100, GAP_LIMIT).await?;
            regions.settle(East).await?;
            end_load(east, ledger).await?;

            stream.verify(&ports[0]).await?;
            stream.stop().await;
            import.finish(east).await.context("the import")?;
            unit_is_migrated(east).await.context("the unit")?;
            let phase = east.admin().await?.database("demo.sleeper").await?.row.phase;
            ensure!(phase == "asleep", "the sleeper is {phase}");
            applications::expect(&sleeper.session().await?, "UPDATE kept SET n = n + 1 RETURNING n", "8")
                .await?;
            regions.until_copied(East, "sleeper").await?;

            // The older region does not know this setting, and owns the server between the two switches.
            east.admin()
                .await?
                .rows(&format!("ALTER DATABASE {DEMO_DATABASE} SET secondary_reads = 'on'"))
                .await?;
            let (owner, verdict) =
                rounds::switches(regions, East, &[None; 2], &mut FaultReport::default()).await?;
            eprintln!("{verdict}");
            ensure!(owner == East);
            applications::expect(&sleeper.session().await?, "TABLE kept", "8").await?;
            wait::until("a read on a secondary", HEAL_LIMIT, async || {
                let reader = ports[0].for_reading().session().await?;
                Ok(applications::expect(&reader, "SELECT pg_is_in_recovery()", "t").await)
            })
            .await?;

            upgrade::from_previous(regions.cluster_mut(West), Duration::ZERO)
                .await
                .context("the follower")?;
            expect(regions.cluster(West), "SHOW NODES", "version", &[VERSION; 3]).await?;
            regions.settle(East).await
        },
    );
}

async fn create_sleeper(cluster: &Cluster) -> anyhow::Result<Endpoint> {
    cluster.admin().await?.run_operation("CREATE DATABASE demo.sleeper", HEAL_LIMIT).await?;
    let sleeper = cluster.nodes()[0].app().with_database("sleeper");
    sleeper.session().await?.run("CREATE TABLE kept AS SELECT 7 AS n").await?;
    Ok(sleeper)
}

/// Each version adds a migration that inserts its number.
fn write_unit(cluster: &Cluster, version: u32) -> anyhow::Result<PathBuf> {
    let migrations = cluster.directory().join("migrations");
    std::fs::create_dir_all(&migrations)?;
    let script = format!("CREATE TABLE IF NOT EXISTS rooms (id int); INSERT INTO rooms VALUES ({version});");
    std::fs::write(migrations.join(format!("{version}_rooms.sql")), script)?;
    let unit = cluster.directory().join("inn.toml");
    let server = "[server]\nname = 'inn'\nadmin = 'inn'\n[database.rooms]\nmigrations = 'migrations'";
    std::fs::write(&unit, format!("unit = 'inn'\nversion = {version}\n{server}\n"))?;
    Ok(unit)
}

async fn unit_is_migrated(cluster: &Cluster) -> anyhow::Result<()> {
    let node = &cluster.nodes()[0];
    let run = async |command: &str, version| {
        let line = format!("{command} {}", write_unit(cluster, version)?.display());
        let output = driver::quorate(node.admin, &line, HEAL_LIMIT).await?;
        ensure!(output.success, "{output:?}");
        anyhow::Ok(output.out)
    };
    let plan = run("plan", 1).await?;
    // The previous release has not stored the tenant's parameters.
    ensure!(
        plan.trim_end().lines().skip(1).eq(["-- store the parameters"]),
        "the same unit has changes: {plan}"
    );
    run("apply", 2).await?;
    cluster.admin().await?.rows("ALTER SERVER inn PASSWORD 'inn'").await?;
    let tenant = Endpoint::new(node.client, "inn@inn", "inn", "rooms").session().await?;
    applications::expect(&tenant, "SELECT array_agg(id ORDER BY id) FROM rooms", "{1,2}").await
}
