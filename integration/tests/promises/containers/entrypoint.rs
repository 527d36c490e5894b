//! The image's entrypoint with the compose file's variables, run as plain processes. A machine's directory stands for
//! a container's volume.

use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::joined::{JoinedCluster, with_empty_machines};
use quorate_integration::{binaries, copies, wait};
use rustix::process::Signal;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

const MACHINES: [u16; 3] = [1, 2, 3];
/// The `quorate` that the entrypoint finds. A container has the default ports and directories to itself; a process
/// needs its own.
const WRAPPER: &str = r#"#!/bin/sh
case $1 in
init | join) exec "$DAEMON" "$@" --listen 127.0.0.1 --base-port "$BASE_PORT" --run-dir "$PWD/run" ;;
*) exec "$DAEMON" "$@" ;;
esac
"#;

#[test]
fn the_entrypoint_founds_one_cluster_and_keeps_its_nodes() {
    with_empty_machines(async |cluster| {
        let wrapper = cluster.directory().join("quorate");
        fs::write(&wrapper, WRAPPER)?;
        fs::set_permissions(&wrapper, Permissions::from_mode(0o755))?;
        for machine in MACHINES {
            launch(cluster, machine)?;
        }
        let before = cluster.healthy(&MACHINES).await?;
        let nodes = cluster.admin(1).await?.nodes().await?;
        let mut domains = Vec::from_iter(nodes.iter().map(|node| &node.fault_domain));
        domains.sort();
        ensure!(domains == ["fd1", "fd2", "fd3"], "{domains:?}");
        cluster.node(2).app().session().await?.run("CREATE TABLE kept AS SELECT 7 AS n").await?;

        cluster.end(&[3], Signal::TERM).await?;
        launch(cluster, 3)?;
        cluster.wait_serving(3).await?;
        let after = cluster.healthy(&[3]).await?;
        let is_kept = |id: &String| before.replicas.iter().any(|replica| replica.replica == *id);
        ensure!(after.replicas.iter().all(|replica| is_kept(&replica.replica)), "a replica was rebuilt");
        ensure!(copies::agree(&after, "SELECT n::text FROM kept").await? == "7");

        // An emptied founder must not found a second cluster, and SIGTERM must end its wait.
        cluster.end(&[1], Signal::TERM).await?;
        fs::remove_dir_all(cluster.home(1))?;
        let log = launch(cluster, 1)?;
        wait::until("the emptied founder waits", HEAL_LIMIT, async || {
            let said = fs::read_to_string(&log)?;
            Ok(if said.contains("The join was refused; waiting") { Ok(()) } else { Err(said) })
        })
        .await?;
        cluster.end(&[1], Signal::TERM).await?;
        ensure!(!cluster.node(1).config.exists(), "the emptied founder has a configuration");
        Ok(())
    });
}

/// Returns the path of the log.
fn launch(cluster: &mut JoinedCluster, machine: u16) -> anyhow::Result<PathBuf> {
    let (node, volume) = (cluster.node(machine), cluster.home(machine));
    fs::create_dir_all(&volume)?;
    fs::set_permissions(&volume, Permissions::from_mode(0o755))?;
    let seeds = MACHINES.map(|machine| format!("localhost:{}", cluster.node(machine).peer)).join(",");
    let mut command = Command::new(binaries::sources().join("../docker/entrypoint"));
    command.current_dir(&volume).envs(variables_of_service(machine)?);
    // These differ from a container's.
    command.env("QUORATE_CONFIG", node.config).env("QUORATE_DATA_DIR", node.data_dir).env("TMPDIR", &volume);
    command.env("QUORATE_TOKEN_FILE", cluster.directory().join("token"));
    command
        .env("QUORATE_NODE_NAME", node.name)
        .env("QUORATE_ADVERTISE", "localhost")
        .env("QUORATE_SEEDS", seeds);
    command.env("PATH", format!("{}:{}", cluster.directory().display(), std::env::var("PATH")?));
    command.env("DAEMON", binaries::quorate()?.canonicalize()?).env("BASE_PORT", node.client.to_string());
    cluster.launch(machine, command)
}

/// The variables of the compose file's service with this number, each `${NAME:-default}` at its default.
fn variables_of_service(number: u16) -> anyhow::Result<Vec<(String, String)>> {
    let file = fs::read_to_string(binaries::sources().join("../docker/docker-compose.yml"))?;
    let shared = file.lines().skip_while(|line| !line.starts_with("x-environment:"));
    let mut services =
        file.lines().filter_map(|line| line.trim().strip_prefix("environment: {")?.strip_suffix('}'));
    let own = services.nth(usize::from(number) - 1).context("the service's variables")?;
    let entries = shared.take_while(|line| !line.is_empty()).chain(own.split(','));
    let pairs = entries.filter_map(|entry| entry.trim().split_once(": "));
    let at_default = |value: &str| match (value.split_once("${"), value.split_once(":-")) {
        (Some((start, _)), Some((_, default))) => format!("{start}{}", default.trim_end_matches('}')),
        _ => value.trim_matches('"').to_owned(),
    };
    let variables = pairs.filter(|(name, _)| name.starts_with("QUORATE_"));
    Ok(variables.map(|(name, value)| (name.to_owned(), at_default(value))).collect())
}
