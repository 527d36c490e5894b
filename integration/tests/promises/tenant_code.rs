//! Promise: no feature runs a tenant's code with more rights than that tenant has.
//!
//! The planted functions and the list of features are in `integration/planted`.

use anyhow::ensure;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::plain_postgres::PlainCluster;
use quorate_integration::upgrade::client_programs_for;
use quorate_integration::{Cluster, ClusterOptions, DEMO_DATABASE, binaries, driver, size, with_cluster};
use std::time::Duration;
use tokio::process::Command;

const LIMIT: Duration = Duration::from_secs(1200);

#[test]
fn autovacuum_and_monitoring_lend_planted_functions_no_rights() {
    with_cluster(ClusterOptions { nodes: 1, ..ClusterOptions::default() }, async |cluster| {
        run(program(cluster)?).await
    });
}

#[test]
#[ignore = "make test-all"]
fn no_feature_lends_planted_functions_rights_on_15_or_18() -> anyhow::Result<()> {
    run_every_feature(size::sample(&[None, Some(18)], 1)[0])
}

#[test]
#[ignore = "make soak"]
fn soak_no_feature_lends_planted_functions_rights_on_15() -> anyhow::Result<()> {
    run_every_feature(None)
}

#[test]
#[ignore = "make soak"]
fn soak_no_feature_lends_planted_functions_rights_on_18() -> anyhow::Result<()> {
    run_every_feature(Some(18))
}

/// Without a major, the system's PostgreSQL is used.
fn run_every_feature(major: Option<u32>) -> anyhow::Result<()> {
    let pg_bin = match major {
        Some(major) => binaries::postgres_major(major)?,
        None => binaries::postgres("initdb")?.canonicalize()?.with_file_name(""),
    };
    // A major upgrade needs a second major.
    let newest = binaries::postgres_major(18)?;
    let path = format!(
        "{}:{}:{}",
        std::env::var("PATH")?,
        newest.display(),
        binaries::postgres_major(17)?.display()
    );
    let upgrade_programs = if major.is_some() { newest } else { client_programs_for(18)? };
    let options = ClusterOptions {
        nodes: 3,
        archive: true,
        pg_bin: Some(pg_bin.clone()),
        environment: vec![("PATH", path)],
        limit: Some(LIMIT),
        ..ClusterOptions::default()
    };
    with_cluster(options.clone(), async |cluster| {
        let source = PlainCluster::alone_of_major(major, &[("wal_level".to_owned(), "logical".to_owned())])?;
        let region = Cluster::start(options).await?;
        cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let mut command = program(cluster)?;
        command.arg("--full").arg("--region").arg(region.demo_dir());
        command.arg("--source-port").arg(source.port.to_string());
        command.arg("--source-log").arg(source.data("p.log"));
        command.arg("--pg-bin").arg(pg_bin).arg("--upgrade-pg-bin").arg(upgrade_programs);
        run(command).await?;
        region.stop().await
    });
    Ok(())
}

fn program(cluster: &Cluster) -> anyhow::Result<Command> {
    let mut command = Command::new(binaries::python()?);
    command.arg("-B").arg(binaries::sources().join("planted/main.py"));
    command.arg(binaries::quorate()?).arg(cluster.demo_dir());
    driver::without_defaults(&mut command);
    Ok(command)
}

async fn run(command: Command) -> anyhow::Result<()> {
    let output = driver::run(command, "", LIMIT).await?;
    eprint!("{}", output.out);
    ensure!(output.success, "{}", output.err);
    Ok(())
}
