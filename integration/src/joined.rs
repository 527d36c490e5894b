//! A test cluster on the loopback interface or in network namespaces, made by `quorate init` and `quorate join`.

use crate::admin::{AdminClient, DatabaseView};
use crate::cluster::{Cluster, HEAL_LIMIT, START_LIMIT, STOP_LIMIT, spawn};
use crate::driver::{self, ProgramOutput};
use crate::harness::{BODY_LIMIT, block_on};
use crate::namespaces::MachineNetwork;
use crate::node::Node;
use crate::{DEMO_DATABASE, binaries, logs, panics, ports, process, scratch, wait};
use anyhow::{Context, ensure};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};

/// Ports are reserved for this many machines.
const MACHINES: u16 = 9;

/// Machines are numbered from 1, and machine `i` is named `m<i>` unless it replaces another.
pub struct JoinedCluster {
    directory: PathBuf,
    base_port: u16,
    daemons: BTreeMap<u16, Child>,
    starts: u32,
    pub token: String,
    /// Daemons that start from now on take failpoints.
    pub failpoints: bool,
    /// A machine without an entry uses the loopback interface.
    pub(crate) networks: BTreeMap<u16, MachineNetwork>,
    /// Further variables for a machine's commands.
    pub(crate) environments: BTreeMap<u16, Vec<(&'static str, PathBuf)>>,
}

/// Runs `body` against three nodes with the database of the demo. `settings` is what `init --set` takes.
///
/// # Panics
/// When the body fails or takes longer than [`BODY_LIMIT`].
pub fn with_joined(settings: &str, body: impl AsyncFnOnce(&mut JoinedCluster) -> anyhow::Result<()>) {
    with_empty_machines(async |cluster| {
        cluster.found(settings).await?;
        body(cluster).await
    });
}

/// Runs `body` with machines on which no node has been made yet.
///
/// # Panics
/// When the body fails or takes longer than [`BODY_LIMIT`].
pub fn with_empty_machines(body: impl AsyncFnOnce(&mut JoinedCluster) -> anyhow::Result<()>) {
    let outcome = block_on(async {
        let mut cluster = JoinedCluster::create_in(scratch::for_tests())?;
        let steps = body(&mut cluster);
        let outcome = tokio::time::timeout(BODY_LIMIT, steps).await.unwrap_or_else(|late| Err(late.into()));
        let directory = cluster.directory.clone();
        drop(cluster);
        match outcome.and_then(|()| panics::check_directory(&directory)) {
            Ok(()) => Ok(std::fs::remove_dir_all(directory)?),
            failed => failed.inspect_err(|_| logs::show(&directory)),
        }
    });
    if let Err(error) = outcome {
        panic!("{error:#}");
    }
}

impl JoinedCluster {
    /// Makes empty machines in a new directory, which the caller removes.
    pub(crate) fn create_in(parent: &Path) -> anyhow::Result<JoinedCluster> {
        Ok(JoinedCluster {
            base_port: ports::free_base(MACHINES)?,
            directory: scratch::create_in(parent)?,
            daemons: BTreeMap::new(),
            starts: 0,
            token: String::new(),
            failpoints: false,
            networks: BTreeMap::new(),
            environments: BTreeMap::new(),
        })
    }

    /// Makes the three nodes of [`with_joined`].
    pub async fn found(&mut self, settings: &str) -> anyhow::Result<()> {
        let made = self
            .enrol(1, &["init", "--name", "test-1", "--node-name", "m1", "--json", "--set", settings])
            .await?;
        ensure!(made.success, "init: {}", made.err);
        let printed: serde_json::Value = serde_json::from_str(&made.out)?;
        self.token = printed["token"].as_str().context("init has printed no token")?.to_owned();
        self.start(1).await?;
        self.add(2).await?;
        self.add(3).await?;
        self.healthy(&[1, 2, 3]).await.map(drop)
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    pub fn home(&self, machine: u16) -> PathBuf {
        self.directory.join(format!("m{machine}"))
    }

    /// Its pid is 0 while it does not run.
    pub fn node(&self, machine: u16) -> Node {
        let [client, admin, peer, http] = ports::OFFSETS.map(|offset| self.base_port + offset + machine - 1);
        let (home, pid) = (self.home(machine), self.daemons.get(&machine).map_or(0, Child::id));
        let (data_dir, config) = (home.join("data"), home.join("node.toml"));
        Node { name: format!("m{machine}"), client, admin, peer, http, pid, data_dir, config }
    }

    /// A peer port that no machine uses, for a machine that moves.
    pub fn spare_peer_port(&self, machine: u16) -> u16 {
        self.node(MACHINES + 1 - machine).peer
    }

    pub fn command(&self, machine: u16, args: &[&str]) -> anyhow::Result<Command> {
        let mut command = Command::new(binaries::quorate()?);
        command
            .args(args)
            .env("QUORATE_CONFIG", self.node(machine).config)
            .env("QUORATE_ADMIN_PASSWORD", "admin");
        command.envs([("QUORATE_DATABASE", DEMO_DATABASE), ("QUORATE_PASSWORD", "demo")]);
        command.envs(self.failpoints.then_some(("FAILPOINTS", "")));
        command.envs(self.environments.get(&machine).cloned().unwrap_or_default());
        if let Some(network) = self.networks.get(&machine) {
            network.namespace.apply_to(&mut command);
        }
        Ok(command)
    }

    /// Runs the command line on a machine.
    pub async fn run(&self, machine: u16, args: &[&str]) -> anyhow::Result<ProgramOutput> {
        driver::run(self.command(machine, args)?.into(), "", HEAL_LIMIT).await
    }

    /// Runs `init` or `join` with the machine's directories and ports.
    pub async fn enrol(&self, machine: u16, args: &[&str]) -> anyhow::Result<ProgramOutput> {
        let (mut command, home) = (self.command(machine, args)?, self.home(machine));
        command.args(match self.networks.get(&machine) {
            Some(network) => ["--listen", "0.0.0.0", "--advertise", network.address.as_str()],
            None => ["--listen", "127.0.0.1", "--advertise", "localhost"],
        });
        command.args(["--base-port", &self.node(machine).client.to_string()]);
        command.arg("--data-dir").arg(home.join("data")).arg("--run-dir").arg(home.join("run"));
        driver::run(command.into(), "", HEAL_LIMIT).await
    }

    /// Joins and starts a machine.
    pub async fn add(&mut self, machine: u16) -> anyhow::Result<()> {
        let joined =
            self.enrol(machine, &["join", &self.token, "--node-name", &format!("m{machine}")]).await?;
        ensure!(joined.success, "join of m{machine}: {}", joined.err);
        self.start(machine).await
    }

    /// Starts a daemon and waits until it serves.
    pub async fn start(&mut self, machine: u16) -> anyhow::Result<()> {
        self.launch(machine, self.command(machine, &["node"])?)?;
        self.wait_serving(machine).await
    }

    pub async fn wait_serving(&self, machine: u16) -> anyhow::Result<()> {
        wait::until(&format!("m{machine} serves"), START_LIMIT, async || {
            let (status, body) = driver::http_get(self.node(machine).http, "/healthz").await?;
            Ok(if status == 200 { Ok(()) } else { Err(body) })
        })
        .await
    }

    /// Returns the path of the log.
    pub fn launch(&mut self, machine: u16, command: Command) -> anyhow::Result<PathBuf> {
        ensure!(!self.daemons.contains_key(&machine), "m{machine} runs already");
        self.starts += 1;
        let log = self.directory.join(format!("m{machine}-{}.out", self.starts));
        self.daemons.insert(machine, spawn(command, &log)?);
        Ok(log)
    }

    /// Sends the signal to all these daemons at once, and waits until they and their instances have ended.
    pub async fn end(&mut self, machines: &[u16], signal: Signal) -> anyhow::Result<()> {
        for machine in machines {
            process::signal(self.daemons.get(machine).context("no such daemon")?.id(), signal)?;
        }
        for machine in machines {
            let status = self.ended(*machine).await?;
            ensure!(status.success() || signal == Signal::KILL, "m{machine} has ended with {status}");
        }
        Ok(())
    }

    pub async fn ended(&mut self, machine: u16) -> anyhow::Result<ExitStatus> {
        let (home, mut status) = (self.home(machine), None);
        let daemon = self.daemons.get_mut(&machine).context("no such daemon")?;
        wait::until_true(&format!("m{machine} has ended"), STOP_LIMIT, || {
            status = daemon.try_wait().ok().flatten();
            status.is_some() && process::under(&home).is_empty()
        })
        .await?;
        self.daemons.remove(&machine);
        status.context("no exit status")
    }

    pub async fn admin(&self, machine: u16) -> anyhow::Result<AdminClient> {
        AdminClient::open([&self.node(machine)]).await
    }

    /// Waits until these machines show the database with three healthy replicas.
    pub async fn healthy(&self, machines: &[u16]) -> anyhow::Result<DatabaseView> {
        let nodes: Vec<Node> = machines.iter().map(|machine| self.node(*machine)).collect();
        Cluster::wait_healthy_via(&Vec::from_iter(&nodes), DEMO_DATABASE, 3, HEAL_LIMIT).await
    }

    /// Changes a machine's configuration file.
    pub fn configure(&self, machine: u16, change: impl FnOnce(&mut toml::Table)) -> anyhow::Result<()> {
        let path = self.node(machine).config;
        let mut table = std::fs::read_to_string(&path)?.parse()?;
        change(&mut table);
        Ok(std::fs::write(path, toml::to_string(&table)?)?)
    }
}

impl Drop for JoinedCluster {
    /// No process may outlive a test.
    fn drop(&mut self) {
        for daemon in self.daemons.values_mut() {
            let _ = daemon.kill().and_then(|()| daemon.wait());
        }
        if let Err(error) = process::kill(&process::under(&self.directory)) {
            eprintln!("{}: {error:#}", self.directory.display());
        }
    }
}

/// The machine that has the node named `m<i>`.
pub fn machine_of(node: &str) -> anyhow::Result<u16> {
    node.strip_prefix('m')
        .and_then(|number| number.parse().ok())
        .with_context(|| format!("{node} is no machine"))
}
