//! Injects process faults and verifies them in /proc, because a test whose fault missed would pass too.

use crate::admin::ReplicaRow;
use crate::cluster::Cluster;
use crate::process::{self, OsProcess};
use crate::{copies, wait};
use anyhow::{Context, ensure};
use std::path::Path;
use std::time::{Duration, Instant};

/// Rounds of looking for processes that appeared while others were being signalled.
const ROUNDS: usize = 20;
/// A standby starts its walreceiver only after it has replayed its backlog.
const WALRECEIVER_LIMIT: Duration = Duration::from_secs(30);

/// Marks an error that leaves nothing to undo: the target was gone, or a statement was refused. On an
/// overloaded machine an unplanned failover causes that.
#[derive(Debug)]
pub(crate) struct FaultMissed;

impl std::fmt::Display for FaultMissed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the fault did not take effect")
    }
}

/// The time of a fault and the processes that it hit.
#[derive(Debug)]
pub struct ProcessFault {
    pub at: Instant,
    pub victims: Vec<OsProcess>,
}

/// `kill -9` of a replica's postmaster.
pub fn kill_postmaster(replica: &ReplicaRow) -> anyhow::Result<ProcessFault> {
    let victims = vec![postmaster(replica).context(FaultMissed)?];
    let at = Instant::now();
    process::kill(&victims)?;
    Ok(ProcessFault { at, victims })
}

/// Simulates a lost disk: removes all files of a replica, including its promise, and kills its instance.
pub fn lose_disk(replica: &ReplicaRow) -> anyhow::Result<ProcessFault> {
    let directory = Path::new(&replica.data_directory).parent().context("a replica's directory")?;
    let aside = directory.with_extension("lost");
    let mut victims = vec![postmaster(replica).context(FaultMissed)?];
    let at = Instant::now();
    // The rename makes all files disappear at once.
    std::fs::rename(directory, &aside).with_context(|| directory.display().to_string())?;
    process::kill(&victims)?;
    // The postmaster's children keep writing until they notice its death.
    let children = process::of_instance(&std::fs::canonicalize(aside.join("data"))?);
    process::kill(&children)?;
    victims.extend(children);
    std::fs::remove_dir_all(&aside).with_context(|| aside.display().to_string())?;
    Ok(ProcessFault { at, victims })
}

/// Empties a directory without removing it, as it may be a mount point.
pub fn empty(directory: &Path) -> anyhow::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        let removed =
            if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) };
        removed.with_context(|| path.display().to_string())?;
    }
    Ok(())
}

/// Returns the process that SHOW REPLICAS names, after verifying that it is the replica's postmaster.
fn postmaster(replica: &ReplicaRow) -> anyhow::Result<OsProcess> {
    let pid = replica.pid.with_context(|| format!("SHOW REPLICAS gives no pid for {}", replica.replica))?;
    let found = OsProcess::of(pid).filter(OsProcess::is_alive);
    let found = found.with_context(|| format!("no process {pid}, the postmaster of {}", replica.replica))?;
    let directory = std::fs::canonicalize(&replica.data_directory)?;
    ensure!(
        found.directory.as_deref() == Some(directory.as_path()),
        "{pid} works in {:?}, not in {}",
        found.directory,
        directory.display()
    );
    let first = std::fs::read_to_string(directory.join("postmaster.pid"))?;
    ensure!(
        first.lines().next() == Some(&pid.to_string()),
        "{pid} is not the postmaster of {}",
        directory.display()
    );
    Ok(found)
}

/// `kill -9` of a node: its daemon first, so that it cannot react, then every process of its instances.
pub fn kill_node(cluster: &Cluster, name: &str) -> anyhow::Result<ProcessFault> {
    let mut victims = cluster.processes_of(name)?;
    let daemon = cluster.node(name)?.pid;
    ensure!(victims.iter().any(|p| p.pid == daemon), "the daemon of {name}, {daemon}, does not run");
    victims.sort_by_key(|p| p.pid != daemon);
    let at = Instant::now();
    process::kill(&victims)?;
    for _ in 0..ROUNDS {
        let more = cluster.processes_of(name)?;
        if more.is_empty() {
            return Ok(ProcessFault { at, victims });
        }
        process::kill(&more)?;
        victims.extend(more);
    }
    anyhow::bail!("processes of {name} keep appearing: {:?}", cluster.processes_of(name)?)
}

/// Kills these nodes at the same moment, and returns the number of processes.
pub fn kill_nodes<'a>(
    cluster: &Cluster,
    names: impl IntoIterator<Item = &'a String>,
) -> anyhow::Result<usize> {
    let nodes: Vec<_> = names.into_iter().map(|name| cluster.node(name)).collect::<Result<_, _>>()?;
    // No daemon may react to the end of another.
    process::stop(&Vec::from_iter(nodes.iter().filter_map(|node| OsProcess::of(node.pid))))?;
    nodes.iter().map(|node| Ok(kill_node(cluster, &node.name)?.victims.len())).sum()
}

/// The processes that a pause stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pause {
    /// The daemon; its instances run on.
    Daemon,
    /// The daemon and every process of its instances.
    Whole,
}

/// SIGSTOP.
pub fn pause_node(cluster: &Cluster, name: &str, pause: Pause) -> anyhow::Result<ProcessFault> {
    let daemon = cluster.node(name)?.pid;
    let at = Instant::now();
    let mut victims: Vec<OsProcess> = OsProcess::of(daemon).filter(OsProcess::is_alive).into_iter().collect();
    ensure!(!victims.is_empty(), "the daemon of {name}, {daemon}, does not run");
    process::stop(&victims)?;
    if pause == Pause::Whole {
        stop_all(&mut victims, || cluster.processes_of(name))?;
    }
    ensure!(process::not_stopped(&victims).is_empty(), "{name} is not stopped");
    Ok(ProcessFault { at, victims })
}

/// SIGSTOP to every process of these instances.
pub fn stop_instances<'a>(
    replicas: impl IntoIterator<Item = &'a ReplicaRow>,
) -> anyhow::Result<ProcessFault> {
    let at = Instant::now();
    let mut victims = Vec::new();
    for replica in replicas {
        let directory = std::fs::canonicalize(&replica.data_directory)?;
        if !replica.is_primary() {
            connected_walreceiver(replica)?;
        }
        let before = victims.len();
        stop_all(&mut victims, || Ok(process::of_instance(&directory)))?;
        ensure!(victims.len() > before, "{} has no process in {}", replica.replica, directory.display());
    }
    Ok(ProcessFault { at, victims })
}

/// Waits until a standby's walreceiver has connected. Before that, its daemon may receive and acknowledge WAL for it,
/// and would go on while PostgreSQL is stopped.
fn connected_walreceiver(replica: &ReplicaRow) -> anyhow::Result<OsProcess> {
    let directory = std::fs::canonicalize(&replica.data_directory)?;
    let began = Instant::now();
    let is_connected = |p: &OsProcess| p.command.contains("walreceiver") && p.has_socket();
    loop {
        if let Some(receiver) = process::of_instance(&directory).into_iter().find(is_connected) {
            return Ok(receiver);
        }
        ensure!(began.elapsed() < WALRECEIVER_LIMIT, "{} has no walreceiver", replica.replica);
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// SIGSTOP to the postmaster only: sessions continue, new connections hang.
pub fn stop_postmaster(replica: &ReplicaRow) -> anyhow::Result<ProcessFault> {
    let victim = postmaster(replica).context(FaultMissed)?;
    stop_one(victim)
}

/// SIGSTOP to a secondary's WAL receiver.
pub fn stop_walreceiver(replica: &ReplicaRow) -> anyhow::Result<ProcessFault> {
    stop_one(connected_walreceiver(replica).context(FaultMissed)?)
}

/// Blocks until `program` runs with `directory` in its arguments, and kills it.
pub fn kill_as_it_starts(program: &str, directory: &Path, limit: Duration) -> anyhow::Result<ProcessFault> {
    let (directory, began) = (directory.to_string_lossy(), Instant::now());
    loop {
        ensure!(began.elapsed() < limit, "{program} did not run on {directory} within {limit:?}");
        let is_it = |p: &OsProcess| p.command.contains(program) && p.command.contains(&*directory);
        let victims: Vec<OsProcess> =
            process::all().into_iter().filter(|p| p.is_alive() && is_it(p)).take(1).collect();
        if !victims.is_empty() {
            let at = Instant::now();
            process::kill(&victims)?;
            return Ok(ProcessFault { at, victims });
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// SIGSTOP to a replica's checkpointer.
pub fn stop_checkpointer(replica: &ReplicaRow) -> anyhow::Result<ProcessFault> {
    stop_titled(replica, "checkpointer")
}

/// SIGSTOP to the process that replays a standby's WAL.
pub fn stop_replay(replica: &ReplicaRow) -> anyhow::Result<ProcessFault> {
    stop_titled(replica, "postgres: startup")
}

fn stop_titled(replica: &ReplicaRow, title: &str) -> anyhow::Result<ProcessFault> {
    let directory = std::fs::canonicalize(&replica.data_directory)?;
    let found = process::of_instance(&directory).into_iter().find(|p| p.command.contains(title));
    stop_one(found.with_context(|| format!("{} has no {title}", replica.replica))?)
}

/// Changes a parameter behind the daemon's back, until the instance restarts.
pub async fn override_parameter(replica: &ReplicaRow, name: &str, value: &str) -> anyhow::Result<()> {
    let path = replica.data_directory.join("postgresql.auto.conf");
    std::fs::write(&path, format!("{}{name} = '{value}'\n", std::fs::read_to_string(&path)?))?;
    copies::execute(replica, "postgres", "SELECT pg_reload_conf()").await?;
    wait::until(&format!("{name} is {value}"), Duration::from_secs(30), async || {
        let found = copies::query(replica, "postgres", &format!("SHOW {name}")).await?;
        Ok(if found == value { Ok(()) } else { Err(found) })
    })
    .await
}

fn stop_one(victim: OsProcess) -> anyhow::Result<ProcessFault> {
    let at = Instant::now();
    let victims = vec![victim];
    process::stop(&victims)?;
    ensure!(process::living(&victims).len() == 1, "it ended instead of stopping: {victims:?}");
    Ok(ProcessFault { at, victims })
}

/// Stops the processes that `look` finds, until none of them runs.
fn stop_all(
    victims: &mut Vec<OsProcess>,
    look: impl Fn() -> anyhow::Result<Vec<OsProcess>>,
) -> anyhow::Result<()> {
    for _ in 0..ROUNDS {
        let running = process::not_stopped(&look()?);
        if running.is_empty() {
            return Ok(());
        }
        process::stop(&running)?;
        // A short-lived backend may have ended before the signal.
        victims.extend(process::living(&running));
    }
    anyhow::bail!("processes keep appearing: {:?}", look()?)
}

impl ProcessFault {
    /// Resumes the stopped processes.
    pub fn undo(&self) -> anyhow::Result<()> {
        process::resume(&self.victims)
    }

    /// Describes the processes that run again or are gone. Empty while the pause holds.
    pub fn broken(&self) -> Vec<String> {
        let running = process::not_stopped(&self.victims);
        let living = process::living(&self.victims);
        let gone = self.victims.iter().filter(|v| !living.iter().any(|l| l.pid == v.pid));
        let running = running.iter().map(|p| format!("{} runs: {}", p.pid, p.command));
        running.chain(gone.map(|p| format!("{} is gone: {}", p.pid, p.command))).collect()
    }
}

impl Drop for ProcessFault {
    /// A test that fails in the middle leaves nothing stopped.
    fn drop(&mut self) {
        let stopped: Vec<OsProcess> =
            process::living(&self.victims).into_iter().filter(|p| matches!(p.state, 'T' | 't')).collect();
        let _ = process::resume(&stopped);
    }
}
