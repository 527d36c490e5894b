//! Enters a container from outside, so that the nodes need no capability. Nothing here reaches the machine's own network.

use super::engine::{self, COMMAND_LIMIT, ContainerState};
use crate::binaries;
use crate::namespaces::{MachineNetwork, NetworkNamespace};
use anyhow::ensure;
use std::path::PathBuf;
use tokio::process::Command;

/// The directory in `/proc` of the container's first process. Fails if that has ended since the container was inspected.
pub fn process(container: &ContainerState) -> anyhow::Result<PathBuf> {
    let directory = PathBuf::from(format!("/proc/{}", container.pid));
    // With an engine on another machine, the pid would be a stranger's.
    let groups = std::fs::read_to_string(directory.join("cgroup")).unwrap_or_default();
    ensure!(
        groups.contains(&container.id),
        "{} is no process of this machine: {container:?}",
        container.node
    );
    ensure!(!container.address.is_empty(), "{} has no network of its own: {container:?}", container.node);
    Ok(directory)
}

/// Runs a program of this machine in the container's network.
pub async fn run(container: &ContainerState, program: &str, arguments: &[&str]) -> anyhow::Result<String> {
    process(container)?;
    let mut command = Command::new(if binaries::is_root() { "env" } else { "sudo" });
    command.args(["nsenter", "--net", "--target", &container.pid.to_string()]);
    engine::output(command.arg(binaries::system(program)?).args(arguments), COMMAND_LIMIT).await
}

/// Makes a socket in the container's network, where it then stays. This needs root.
pub fn socket<T: Send>(
    container: &ContainerState,
    make: impl FnOnce() -> std::io::Result<T> + Send,
) -> anyhow::Result<T> {
    network(container)?.namespace.socket(make)
}

/// Opens the container's network. This needs root.
pub fn network(container: &ContainerState) -> anyhow::Result<MachineNetwork> {
    let namespace = NetworkNamespace::of_process(&process(container)?)?;
    Ok(MachineNetwork { namespace, address: container.address.clone() })
}

/// With commas between them.
pub fn addresses(containers: &[ContainerState]) -> String {
    let all = containers.iter().map(|container| container.address.as_str());
    Vec::from_iter(all.filter(|address| !address.is_empty())).join(",")
}
