//! Promise: `quorate upgrade` takes a cluster under load to a new program, from the previous release too, and back if
//! that program does not work. No acknowledged commit is lost.

mod features;

use anyhow::{Context, ensure};
use quorate_integration::admin::{AdminClient, AdminRow};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::driver::ProgramOutput;
use quorate_integration::ledger::LedgerPlan;
use quorate_integration::upgrade::{self, UPGRADE_LIMIT, UpgradeHook, VERSION};
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, Endpoint, Ledger, backups, binaries, cluster_settings, copies,
    driver, operations, process, size, wait, with_cluster,
};
use rustix::process::Signal;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

const GAP_LIMIT: Duration = Duration::from_secs(20);
/// The first byte of the map's snapshots in the previous release and in this one.
const SNAPSHOT_FORMATS: [u8; 2] = [10, 10];

#[test]
#[ignore = "make test-all"]
fn a_cluster_is_upgraded_from_the_release_before_and_its_last_node_can_go_back() {
    let Some(previous) = binaries::previous_release().unwrap() else { return };
    let options =
        ClusterOptions { first: Some(previous), limit: Some(UPGRADE_LIMIT), ..ClusterOptions::default() };
    with_cluster(options, async |cluster| {
        let ledger = begin_load(cluster).await?;
        let former = column(cluster, "SHOW NODES", "version").await?.remove(0);
        ensure!(former != VERSION, "the previous release is {former}");

        let mut calls = Vec::new();
        let mut has_changed_releases = false;
        let stopped = upgrade::with_hooks(cluster, Duration::ZERO, async |cluster, hook, node| {
            calls.push(format!("{hook:?} {node}"));
            ledger.progress(100, GAP_LIMIT).await?;
            if !has_changed_releases {
                has_changed_releases = functions_stay_corrected(cluster, node).await?;
            }
            if node == "n3" {
                // With half of the nodes upgraded, statements, elections and replication cross releases.
                let order = format!("SWITCHOVER DATABASE {DEMO_DATABASE}");
                cluster.admin().await?.run_operation(&order, operations::OPERATION_LIMIT).await?;
                cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
                expect(cluster, "SHOW NODES", "version", &[VERSION, VERSION, &former, &former]).await?;
                cluster.admin().await?.rows("ALTER CLUSTER SET archive_keep = '3 days'").await?;
                new_statements_wait_for_the_last_node(cluster).await?;
            }
            upgrade::restart(cluster, hook, node).await?;
            let fails = (hook, node) == (UpgradeHook::Restart, "n4");
            if fails {
                cluster.wait_alive(node).await?;
                expect(cluster, "SHOW NODES", "version", &[VERSION; 4]).await?;
                store_snapshot(cluster, node, SNAPSHOT_FORMATS[0]).await?;
            }
            Ok(!fails)
        });
        let stopped = stopped.await?;
        eprintln!("{}", stopped.err);
        ensure!(stopped.code == Some(1) && stopped.err.contains("n4 went back"), "{stopped:?}");
        ensure!(
            calls == ["Restart n1", "Restart n2", "Restart n3", "Restart n4", "Rollback n4"],
            "{calls:?}"
        );
        ensure!(has_changed_releases, "no primary went back to the previous release");
        cluster.wait_alive("n4").await?;
        expect(cluster, "SHOW NODES", "version", &[VERSION, VERSION, VERSION, &former]).await?;
        expect(cluster, "SHOW UPGRADE", "held", &[former.rsplit_once('.').context("a version")?.0; 4])
            .await?;

        let resumed = upgrade::from_previous(cluster, Duration::from_secs(1)).await?;
        eprintln!("{resumed}");
        ensure!(resumed.contains("(1 of 1): n4"), "more than the last node was taken");
        expect(cluster, "SHOW NODES", "version", &[VERSION; 4]).await?;
        store_snapshot(cluster, "n4", SNAPSHOT_FORMATS[1]).await?;
        upgrade::restart(cluster, UpgradeHook::Restart, "n4").await?;
        cluster.wait_alive("n4").await?;
        cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        // A database of the previous release can be archived.
        let (admin, store) = (cluster.admin().await?, tempfile::tempdir()?);
        admin.rows(&format!("ALTER CLUSTER SET archive = '{}'", store.path().display())).await?;
        backups::wait_state(&admin, DEMO_DATABASE, "ok").await?;
        cluster.admin().await?.rows("CREATE TIER t").await?;
        ensure!(!cluster.admin().await?.rows("SHOW TOP STATEMENTS demo.app").await?.is_empty());
        wait::until("the database's major is recorded", HEAL_LIMIT, async || {
            let row = cluster.admin().await?.rows("SHOW DATABASES").await?.remove(0);
            Ok(row.number::<u32>("postgres")?.ok_or(row))
        })
        .await?;
        cluster_settings::wait_for(cluster, "max_connections", 120, "applied").await?;
        end_load(cluster, ledger).await
    });
}

#[test]
fn nodes_restart_on_an_order_and_go_back_from_a_program_that_does_not_work() {
    let built = binaries::quorate().unwrap();
    let directory = tempfile::tempdir_in(built.parent().unwrap()).unwrap();
    let installed = directory.path().join("quorate");
    std::fs::hard_link(&built, &installed).unwrap();
    let options = ClusterOptions { nodes: 3, first: Some(installed.clone()), ..ClusterOptions::default() };
    with_cluster(options, async |cluster| {
        let ledger = begin_load(cluster).await?;
        let former = installed.metadata()?.ino();
        install_script(&installed, "9.9.9", "exit 1")?;
        refused(cluster, &["--to", VERSION], "n3 has 9.9.9 installed").await?;
        refused(cluster, &["--to", "9.9.9"], "does not follow").await?;
        expect(cluster, "SHOW UPGRADE", "state", &["settled"; 3]).await?;

        // The command can reach neither of these, so the node has to go back by itself.
        let failures = [("exit 7", "600s", "exit status: 7"), ("exec sleep 600", "2s", "not confirmed")];
        for (script, timeout, why) in failures.into_iter().take(size::pick(1, 2)) {
            install_script(&installed, VERSION, script)?;
            refused(cluster, &["--to", VERSION, "--timeout", timeout], "n1 went back").await?;
            expect(cluster, "SHOW UPGRADE", "state", &["went back", "settled", "settled"]).await?;
            let detail = column(cluster, "SHOW UPGRADE", "detail").await?.remove(0);
            ensure!(detail.contains(why), "{detail}");
            ensure!(programs(cluster)? == [former; 3], "another program runs");
            ledger.progress(100, GAP_LIMIT).await?;
        }
        cluster.admin().await?.rows("FINISH UPGRADE").await?;
        expect(cluster, "SHOW UPGRADE", "held", &[""; 3]).await?;

        // Another build of the same version.
        std::fs::remove_file(&installed)?;
        std::fs::copy(&built, &installed)?;
        let is_interrupted = size::is_full();
        if is_interrupted {
            interrupt_first_trial(cluster).await?;
        }

        let finish = upgrade::command(cluster, &["--to", VERSION, "--healthy-for", size::pick("0s", "1s")])?;
        let finished = driver::run(finish, "", UPGRADE_LIMIT).await?;
        eprintln!("{}", finished.err);
        // A node on trial is not restarted again.
        ensure!(finished.success && finished.err.contains("restarting n1") != is_interrupted, "{finished:?}");
        let new = installed.metadata()?.ino();
        ensure!(new != former && programs(cluster)? == [new; 3], "the former program runs");
        for (name, value) in [("state", "settled"), ("held", ""), ("drain", "")] {
            expect(cluster, "SHOW UPGRADE", name, &[value; 3]).await?;
        }

        if size::is_full() {
            // The way back now leads to the program that was kept.
            install_script(&installed, VERSION, "exit 1")?;
            refused(cluster, &["--to", VERSION], "n1 went back").await?;
            ensure!(programs(cluster)? == [new; 3], "a node went back too far");
        }
        end_load(cluster, ledger).await
    });
}

/// Moves the primary to an upgraded node, and then to one that is not. Returns false unless both kinds hold a replica.
async fn functions_stay_corrected(cluster: &Cluster, drained: &str) -> anyhow::Result<bool> {
    // In release 0.9 this function ran as the superuser, whoever called it.
    const IS_DEFINER: &str = "SELECT prosecdef FROM pg_proc WHERE proname = 'pg_drop_replication_slot'";
    let admin = cluster.admin().await?;
    let replicas = admin.replicas().await?;
    let holders = || replicas.iter().map(|replica| replica.node.as_str());
    let Some(upgraded) = holders().find(|node| *node < drained) else { return Ok(false) };
    let Some(waiting) = holders().find(|node| *node > drained) else { return Ok(false) };
    for node in [upgraded, waiting] {
        if cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?.primary()?.node != node {
            let order = format!("SWITCHOVER DATABASE {DEMO_DATABASE} TO {node}");
            admin.run_operation(&order, operations::OPERATION_LIMIT).await?;
        }
        let session = cluster.node(node)?.app().session().await?;
        crate::applications::expect(&session, IS_DEFINER, "f").await?;
        // A new role makes the primary's node check the functions.
        session.run(&format!("CREATE ROLE made_on_{node}")).await?;
        let edition = "SELECT prosrc ~ 'Quorate, edition' FROM pg_proc WHERE proname = 'quorate_extension'";
        crate::applications::expect(&session, edition, "t").await?;
    }
    cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    Ok(true)
}

/// The counters of the last hour cross releases in both directions. What older nodes could not follow is refused.
async fn new_statements_wait_for_the_last_node(cluster: &Cluster) -> anyhow::Result<()> {
    for node in ["n1", "n4"] {
        let admin = AdminClient::open([cluster.node(node)?]).await?;
        wait::until("the history has transactions", HEAL_LIMIT, async || {
            let rows = admin.rows("SHOW HISTORY demo.app").await?;
            let is_busy = |row: &AdminRow| row.text("transactions_per_s").is_ok_and(|rate| rate != "0");
            Ok(if rows.iter().any(is_busy) { Ok(()) } else { Err(rows.len()) })
        })
        .await?;
    }
    let admin = AdminClient::open([cluster.node("n1")?]).await?;
    for statement in [
        "EXPLAIN SLOWNESS demo.app",
        "CANCEL SESSION 481516234200",
        "CREATE SERVER acme ADMIN owner PASSWORD 'secret' KEY 'signup'",
        "ALTER SERVER demo SET suspended = 'on'",
        "CREATE API TOKEN limited ROLE admin SERVERS 'demo'",
    ] {
        let (code, why) = admin.expect_error(statement).await?;
        ensure!(code == "55000" && why.contains("0.10"), "{statement}: {code} {why}");
    }
    Ok(())
}

async fn interrupt_first_trial(cluster: &Cluster) -> anyhow::Result<()> {
    let mut first = upgrade::command(cluster, &["--to", VERSION])?.kill_on_drop(true).spawn()?;
    wait::until("n1 is on trial", HEAL_LIMIT, async || {
        expect(cluster, "SHOW UPGRADE", "state", &["on trial", "settled", "settled"]).await.map(Ok::<_, ()>)
    })
    .await?;
    refused(cluster, &["--to", VERSION], "another upgrade is running").await?;
    process::signal(first.id().context("the first command has ended")?, Signal::INT)?;
    ensure!(first.wait().await?.code() == Some(5), "the command was not interrupted");
    let (code, why) = cluster.admin().await?.expect_error("FINISH UPGRADE").await?;
    ensure!(code == "55000" && why.contains("n1 is on trial"), "{code} {why}");
    Ok(())
}

/// Replaces the program, as a package does, by one that tells its version and otherwise runs `script`.
fn install_script(path: &Path, version: &str, script: &str) -> anyhow::Result<()> {
    std::fs::remove_file(path)?;
    std::fs::write(
        path,
        format!("#!/bin/sh\n[ $1 = --version ] && exec echo quorate {version}\n{script}\n"),
    )?;
    Ok(std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755))?)
}

/// The inode of the file that each daemon runs.
fn programs(cluster: &Cluster) -> anyhow::Result<Vec<u64>> {
    let inode = |data_dir: &Path| {
        let line = std::fs::read_to_string(data_dir.join("pid"))?;
        Ok(std::fs::metadata(format!("/proc/{}/exe", line.split(' ').next().context("a pid")?))?.ino())
    };
    cluster.nodes().iter().map(|node| inode(&node.data_dir)).collect()
}

/// Runs a command of the previous release against the cluster.
pub async fn previous_quorate(
    cluster: &Cluster,
    line: &str,
    limit: Duration,
) -> anyhow::Result<ProgramOutput> {
    let mut command =
        tokio::process::Command::new(binaries::previous_release()?.context("the previous release")?);
    command.args(line.split(' ')).env("QUORATE_URL", AdminClient::endpoint(cluster.nodes()[0].admin).url());
    driver::run(command, "", limit).await
}

async fn refused(cluster: &Cluster, args: &[&str], why: &str) -> anyhow::Result<()> {
    let output = driver::run(upgrade::command(cluster, args)?, "", UPGRADE_LIMIT).await?;
    eprintln!("{}", output.err);
    ensure!(output.code == Some(1) && output.err.contains(why), "not refused with {why:?}: {output:?}");
    Ok(())
}

/// Appends to the log until the node has stored a snapshot in that format, which it must read at its next start.
async fn store_snapshot(cluster: &Cluster, node: &str, format: u8) -> anyhow::Result<()> {
    let (admin, log) = (cluster.admin().await?, cluster.restart_log(node)?);
    let earlier = std::fs::read(&log)?.len();
    wait::until("a snapshot is stored", UPGRADE_LIMIT, async || {
        // Each is one entry of the log, and changes nothing.
        admin.rows(&"UPGRADE LEAVE 'nobody';".repeat(50)).await?;
        let text = String::from_utf8_lossy(&std::fs::read(&log)?[earlier..]).into_owned();
        let Some(line) = text.lines().find(|line| line.contains("storing a snapshot")) else {
            return Ok(Err(()));
        };
        ensure!(line.contains(&format!(" format={format} ")), "{line}");
        Ok(Ok(()))
    })
    .await
}

async fn column(cluster: &Cluster, statement: &str, name: &str) -> anyhow::Result<Vec<String>> {
    cluster.admin().await?.rows(statement).await?.iter().map(|row| row.text(name)).collect()
}

async fn expect(cluster: &Cluster, statement: &str, name: &str, values: &[&str]) -> anyhow::Result<()> {
    let found = column(cluster, statement, name).await?;
    ensure!(found == values, "{name} of {statement} is {found:?}, not {values:?}");
    Ok(())
}

async fn begin_load(cluster: &Cluster) -> anyhow::Result<Ledger> {
    cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let ports: Vec<Endpoint> = cluster.nodes().iter().map(|n| n.app()).collect();
    let ledger = Ledger::begin(LedgerPlan::over(&ports, size::pick(4, 8))).await?;
    ledger.progress(200, GAP_LIMIT).await?;
    Ok(ledger)
}

async fn end_load(cluster: &Cluster, ledger: Ledger) -> anyhow::Result<()> {
    ledger.progress(100, GAP_LIMIT).await?;
    let verdict = ledger.end(&cluster.nodes()[0].app()).await?;
    eprintln!("{verdict}");
    verdict.verify()?;
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    eprintln!("every copy: {}", copies::ledgers_agree(&view).await?);
    Ok(())
}
