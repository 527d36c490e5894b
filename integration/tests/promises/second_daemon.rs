//! Promise: a daemon that shares a directory or a port with a running one is refused and changes nothing, and a daemon
//! that replaces a killed one starts.

use anyhow::{Context, ensure};
use quorate_integration::cluster::{HEAL_LIMIT, Node};
use quorate_integration::process::{self, OsProcess};
use quorate_integration::{Cluster, ClusterOptions, DEMO_DATABASE, binaries, driver, ports, with_cluster};
use toml::Value;

const PORTS: [&str; 4] = ["client", "admin", "peer", "http"];

#[test]
fn a_second_daemon_is_refused_and_a_successor_is_not() {
    with_cluster(ClusterOptions { nodes: 3, ..ClusterOptions::default() }, async |cluster| {
        let node = cluster.nodes()[0].clone();
        let pid_file = std::fs::read(node.data_dir.join("pid"))?;
        let shared = PORTS.into_iter().chain(["data_dir", "run_dir"]).zip(ports::free_base(6)?..);
        futures::future::try_join_all(shared.map(|(setting, base)| refused(cluster, &node, setting, base)))
            .await?;
        ensure!(std::fs::read(node.data_dir.join("pid"))? == pid_file, "the pid file was overwritten");

        // Stopped instances outlive their daemon, and would keep any lock that they had inherited.
        cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let is_instance = |p: &OsProcess| p.command.contains("postgres");
        let orphans: Vec<_> = cluster.processes_of(&node.name)?.into_iter().filter(is_instance).collect();
        process::stop(&orphans)?;
        process::kill(&[OsProcess::of(node.pid).context("the first daemon has ended")?])?;
        ensure!(!process::living(&orphans).is_empty(), "nothing outlived the daemon");
        cluster.start_node(&node.name).await?;
        cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        Ok(())
    });
}

/// Starts a daemon that has only the setting `shared` in common with `node`.
async fn refused(cluster: &Cluster, node: &Node, shared: &str, base_port: u16) -> anyhow::Result<()> {
    let mut config: Value = toml::from_str(&std::fs::read_to_string(&node.config)?)?;
    let home = cluster.directory().join(shared);
    for directory in ["data_dir", "run_dir"].into_iter().filter(|name| *name != shared) {
        config[directory] = home.join(directory).display().to_string().into();
    }
    for (port, offset) in PORTS.into_iter().zip(ports::OFFSETS).filter(|(name, _)| *name != shared) {
        config["listen"][port] = format!("127.0.0.1:{}", base_port + offset).into();
    }
    config["peers"][0]["peer"] = config["listen"]["peer"].clone();
    let file = home.with_extension("toml");
    std::fs::write(&file, toml::to_string(&config)?)?;
    let mut command = tokio::process::Command::new(binaries::quorate()?);
    command.args(["node", "--config"]).arg(file);
    let output = driver::run(command, "", HEAL_LIMIT).await.with_context(|| format!("sharing {shared}"))?;
    eprint!("{}", output.err);
    let explains = output.err.contains("in use") && output.err.trim_end().ends_with(shared);
    ensure!(!output.success && explains, "sharing {shared}: {}", output.err);
    ensure!(!home.exists(), "sharing {shared}: it created its directories");
    Ok(())
}
