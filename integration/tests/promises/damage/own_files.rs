//! A node with a damaged map or unusable WAL heals by itself, and a copy of a running node is refused.

use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::damage::VictimTable;
use quorate_integration::{Cluster, DEMO_DATABASE, binaries, driver, ports};
use toml::Value;

pub async fn a_node_heals_its_own_files_and_has_no_twin(cluster: &mut Cluster) -> anyhow::Result<()> {
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let table = VictimTable::create(cluster, &view).await?;
    let victim = view.secondaries().next().context("a secondary")?;
    cluster.stop_node(&victim.node).await?;
    for entry in std::fs::read_dir(victim.data_directory.join("pg_wal"))? {
        let path = entry?.path();
        if path.is_file() {
            std::fs::write(path, "")?;
        }
    }
    cluster.start_node(&victim.node).await?;
    table.until_repaired(cluster, victim).await?;

    cluster.stop_node("n3").await?;
    let map = cluster.node("n3")?.data_dir.join("map/map.redb");
    let mut bytes = std::fs::read(&map)?;
    bytes[4_096..].fill(0);
    std::fs::write(&map, bytes)?;
    cluster.start_node("n3").await?;
    cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let log = std::fs::read_to_string(cluster.restart_log("n3")?)?;
    ensure!(map.with_extension("damaged").exists() && !log.contains("panicked"), "{log}");
    twin_is_refused(cluster).await
}

async fn twin_is_refused(cluster: &Cluster) -> anyhow::Result<()> {
    let (node, home, base) = (cluster.node("n1")?, cluster.directory().join("twin"), ports::free_base(1)?);
    let mut config: Value = toml::from_str(&std::fs::read_to_string(&node.config)?)?;
    for directory in ["data_dir", "run_dir"] {
        config[directory] = home.join(directory).display().to_string().into();
    }
    for (port, offset) in ["client", "admin", "peer", "http"].into_iter().zip(ports::OFFSETS) {
        config["listen"][port] = format!("127.0.0.1:{}", base + offset).into();
    }
    config["peers"][0]["peer"] = config["listen"]["peer"].clone();
    std::fs::create_dir_all(home.join("data_dir"))?;
    std::fs::copy(node.data_dir.join("members.json"), home.join("data_dir/members.json"))?;
    std::fs::write(home.join("node.toml"), toml::to_string(&config)?)?;
    let mut command = tokio::process::Command::new(binaries::quorate()?);
    command.args(["node", "--config"]).arg(home.join("node.toml"));
    let output = driver::run(command, "", HEAL_LIMIT).await?;
    ensure!(output.code == Some(78) && output.err.contains("node n1 already runs at"), "{output:?}");
    cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await.map(drop)
}
