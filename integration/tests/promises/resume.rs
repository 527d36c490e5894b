//! Promise: the demo started again on the same directory resumes with its data, after SIGTERM and after `kill -9` of
//! everything; SIGTERM leaves no process behind.

use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::ledger::LedgerPlan;
use quorate_integration::operations::OPERATION_LIMIT;
use quorate_integration::{Cluster, ClusterOptions, DEMO_DATABASE, Endpoint, Ledger, copies, with_cluster};
use rustix::process::Signal;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

const BEGIN_LIMIT: Duration = Duration::from_secs(20);

#[test]
fn the_demo_resumes_with_its_data() {
    with_cluster(ClusterOptions::default(), async |cluster| {
        let ports: Vec<Endpoint> = cluster.nodes().iter().map(|n| n.app()).collect();
        let directories: Vec<_> = cluster.nodes().iter().map(|n| n.data_dir.clone()).collect();

        let ledger = Ledger::begin(LedgerPlan::over(&ports, 8)).await?;
        ledger.progress(200, BEGIN_LIMIT).await?;
        // Stop under load.
        cluster.stop_demo().await.context("SIGTERM")?;
        cluster.start_demo().await.context("starting again after SIGTERM")?;
        settled(cluster, ledger, &ports[0]).await.context("after SIGTERM")?;
        let now: Vec<_> = cluster.nodes().iter().map(|n| n.data_dir.clone()).collect();
        ensure!(now == directories, "the nodes moved from {directories:?} to {now:?}");

        let ledger = Ledger::begin(LedgerPlan::over(&ports, 8)).await?;
        ledger.progress(200, BEGIN_LIMIT).await?;
        cluster.kill_everything()?;
        cluster.start_demo().await.context("starting again after kill -9")?;
        settled(cluster, ledger, &ports[0]).await.context("after kill -9 of everything")
    });
}

/// A directory admits one demo. It resumes with the operator's changes, and `--fresh` discards them.
#[test]
#[ignore = "make test-all"]
fn the_demo_locks_its_directory_and_keeps_changes() {
    with_cluster(ClusterOptions::default(), async |cluster| {
        let pids = |cluster: &Cluster| cluster.nodes().iter().map(|n| n.pid).collect::<Vec<_>>();
        let (before, json) = (pids(cluster), cluster.demo_dir().join("demo.json"));
        let output = cluster.refused_demo(&cluster.demo_dir(), BEGIN_LIMIT).await?;
        ensure!(output.contains("runs here already") && output.contains("hint: "), "{output}");
        ensure!(json.exists(), "a refused demo took the first one's file");
        let second = cluster.demo_dir().with_file_name("second");
        let output = cluster.refused_demo(&second, BEGIN_LIMIT).await?;
        ensure!(output.contains("hint: give another --base-port"), "{output}");
        ensure!(!second.exists(), "a refused demo has tied its directory to ports that are taken");
        // Only under root does PostgreSQL run as another user, who cannot enter this directory.
        if rustix::process::geteuid().is_root() {
            let closed = tempfile::tempdir()?;
            std::fs::set_permissions(closed.path(), Permissions::from_mode(0o700))?;
            let output = cluster.refused_demo(&closed.path().join("demo"), BEGIN_LIMIT).await?;
            ensure!(output.contains("cannot enter") && output.contains("hint: "), "{output}");
            ensure!(!closed.path().join("demo").exists(), "a refused demo made its directory");
        }

        // Drop the demo's database, and give another server one of the same name.
        let admin = cluster.admin().await?;
        admin.rows("CREATE SERVER acme ADMIN acme PASSWORD 'acme'").await?;
        admin.run_operation("CREATE DATABASE acme.app", OPERATION_LIMIT).await?;
        let acme = |cluster: &Cluster| Endpoint::new(cluster.nodes()[1].client, "acme", "acme", "acme.app");
        acme(cluster).session().await?.run("CREATE TABLE kept AS SELECT 42 AS n").await?;
        admin.run_operation(&format!("DROP DATABASE {DEMO_DATABASE}"), OPERATION_LIMIT).await?;
        ensure!(pids(cluster) == before, "the second demo ended nodes of the first");
        cluster.end_demo_by(Signal::INT).await.context("Ctrl-C")?;
        ensure!(!json.exists(), "demo.json tells of nodes that do not run");

        cluster.start_demo().await.context("starting again without its database")?;
        cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        cluster.wait_healthy("acme.app", 3, HEAL_LIMIT).await?;
        acme(cluster).session().await?.run("SELECT 1 / (n - 41) FROM kept").await?;

        // The demo also starts when its own login is not allowed.
        cluster.admin().await?.rows("ALTER SERVER demo SET allow = '192.0.2.1'").await?;
        cluster.stop_demo().await?;
        cluster.start_demo().await.context("starting again without being admitted")?;

        // The nodes must notice the demo's death by themselves.
        cluster.end_demo_by(Signal::KILL).await.context("kill -9 of the demo alone")?;
        cluster.start_demo_with(&["--fresh"]).await.context("--fresh")?;
        let databases = cluster.admin().await?.rows("SHOW DATABASES").await?;
        ensure!(databases.len() == 1 && databases[0].text("server")? == "demo", "{databases:?}");
        Ok(())
    });
}

/// Waits for three replicas and new commits, then verifies the ledger.
async fn settled(cluster: &Cluster, ledger: Ledger, port: &Endpoint) -> anyhow::Result<()> {
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    ledger.progress(100, BEGIN_LIMIT).await?;
    let verdict = ledger.end(port).await?;
    eprintln!("{verdict}");
    verdict.verify()?;
    eprintln!("every copy: {}", copies::ledgers_agree(&view).await?);
    Ok(())
}
