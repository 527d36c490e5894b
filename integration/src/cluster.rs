//! A test cluster: `quorate demo` in a fresh directory on free ports. Stopping it verifies that no process
//! remains and no daemon has panicked.

use crate::admin::{AdminClient, DatabaseView};
use crate::disks::LoopDisks;
use crate::links::Links;
use crate::node::DemoJson;
pub use crate::node::Node;
use crate::process::{self, OsProcess};
use crate::slow_flushes::SlowFlushes;
use crate::{binaries, logs, panics, ports, scratch, wait};
use anyhow::{Context, bail, ensure};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// Four nodes, initdb, two base backups, on two slow cores.
pub const START_LIMIT: Duration = Duration::from_secs(120);
/// Limit for a graceful stop.
pub const STOP_LIMIT: Duration = Duration::from_secs(40);
/// Limit for a database to heal: `replace_after` (15 s in the demo), a base backup, and a margin.
pub const HEAL_LIMIT: Duration = Duration::from_secs(90);

#[derive(Clone, Debug)]
pub struct ClusterOptions {
    pub nodes: u16,
    /// Connects the nodes through links that can be cut.
    pub links: bool,
    /// Of each link, in each direction.
    pub link_delay: Duration,
    /// Instead, another region reaches the nodes through such links.
    pub region_links: bool,
    /// Enables [`Cluster::slow_flushes`].
    pub slow_flushes: bool,
    /// Keys of every node's file with their values. Unlike [`Cluster::configure`], they cost no restart.
    pub settings: Vec<(&'static str, String)>,
    /// Enables [`crate::failpoints`].
    pub failpoints: bool,
    /// Runs the daemons as an ordinary user even if the tests run as root.
    pub ordinary: bool,
    /// Another daemon binary to start with; see [`Cluster::use_binary`].
    pub first: Option<PathBuf>,
    /// Gives each node its own file system, if mounting is allowed.
    pub disks: bool,
    /// The size of each such file system.
    pub disk_bytes: u64,
    /// Overrides the directory of PostgreSQL's programs.
    pub pg_bin: Option<PathBuf>,
    /// Overrides the time that the test's steps may take.
    pub limit: Option<Duration>,
    /// Lets the demo set up its archive.
    pub archive: bool,
    /// Further variables for the daemons.
    pub environment: Vec<(&'static str, String)>,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        ClusterOptions {
            nodes: 4,
            links: false,
            link_delay: Duration::ZERO,
            region_links: false,
            slow_flushes: false,
            settings: Vec::new(),
            failpoints: false,
            ordinary: false,
            first: None,
            disks: false,
            disk_bytes: crate::disks::SIZE,
            pg_bin: None,
            limit: None,
            archive: false,
            environment: Vec::new(),
        }
    }
}

impl ClusterOptions {
    /// For a test that an unplanned election would fail, and that does not test failure detection.
    pub fn patient(mut self) -> ClusterOptions {
        self.settings.push(("suspect_after_ms", "5000".to_owned()));
        self
    }
}

/// The uid and gid of `nobody`.
const ORDINARY: u32 = 65534;

/// Hands the directory to the ordinary user and copies the daemon into it, as only root may reach the
/// original.
fn prepare_for_user(directory: &Path, binary: &Path) -> anyhow::Result<PathBuf> {
    let copy = directory.join("quorate");
    std::fs::copy(binary, &copy).with_context(|| format!("copying {}", binary.display()))?;
    chown(directory, Some(ORDINARY), Some(ORDINARY))?;
    Ok(copy)
}

pub struct Cluster {
    /// The test's directory. The demo uses its subdirectory `demo`.
    directory: PathBuf,
    binary: PathBuf,
    /// The daemons' uid, if it differs from the test's.
    user: Option<u32>,
    base_port: u16,
    options: ClusterOptions,
    demo: Option<Child>,
    /// Nodes that were started again one by one.
    restarted: BTreeMap<String, Child>,
    starts: u32,
    nodes: Vec<Node>,
    links: Option<Links>,
    slow_flushes: Option<SlowFlushes>,
    disks: Option<LoopDisks>,
    pub url: String,
    pub admin_url: String,
    keep: bool,
}

impl Cluster {
    pub async fn start(options: ClusterOptions) -> anyhow::Result<Cluster> {
        Cluster::start_in(Path::new(scratch::ON_DISK), options).await
    }

    /// Like [`Cluster::start`], in a new directory below `parent`.
    pub async fn start_in(parent: &Path, options: ClusterOptions) -> anyhow::Result<Cluster> {
        let directory = scratch::create_in(parent)?;
        let as_other = options.ordinary && rustix::process::geteuid().is_root();
        let binary = options.first.clone().map_or_else(binaries::quorate, Ok)?;
        let binary = if as_other { prepare_for_user(&directory, &binary)? } else { binary };
        let mut cluster = Cluster {
            base_port: ports::free_base(options.nodes)?,
            directory,
            binary,
            user: as_other.then_some(ORDINARY),
            options,
            demo: None,
            restarted: BTreeMap::new(),
            starts: 0,
            nodes: Vec::new(),
            links: None,
            slow_flushes: None,
            disks: None,
            url: String::new(),
            admin_url: String::new(),
            keep: std::env::var_os("QUORATE_TEST_KEEP").is_some(),
        };
        if let Err(error) = cluster.start_first().await {
            cluster.show_logs();
            return Err(error);
        }
        Ok(cluster)
    }

    async fn start_first(&mut self) -> anyhow::Result<()> {
        if self.options.slow_flushes {
            self.slow_flushes = Some(SlowFlushes::prepare(&self.directory)?);
        }
        if self.options.disks {
            self.disks = self.mount_disks()?;
        }
        if self.options.links || self.options.region_links || !self.options.settings.is_empty() {
            self.prepare_files().await?;
        }
        self.start_demo().await
    }

    /// Has the demo write the nodes' files, and puts the settings and links into them.
    async fn prepare_files(&mut self) -> anyhow::Result<()> {
        let mut command = self.demo_command(&self.demo_dir())?;
        command.arg("--prepare-only");
        let output = crate::driver::run(command.into(), "", START_LIMIT).await?;
        ensure!(output.success, "preparing the demo: {}", output.err);
        let [_, _, peer, _] = ports::OFFSETS.map(|offset| self.base_port + offset);
        let peers: Vec<(String, u16)> =
            (1..=self.options.nodes).map(|n| format!("n{n}")).zip(peer..).collect();
        if self.options.links {
            self.links = Some(Links::start(&peers, self.options.link_delay).await?);
        } else if self.options.region_links {
            self.links = Some(Links::from_region(&peers, self.options.link_delay).await?);
        }
        for (name, _) in &peers {
            let config = self.demo_dir().join(name).join("node.toml");
            set_in_file(&config, &self.options.settings)?;
            if let Some(links) = &self.links {
                links.reroute(name, &config)?;
            }
        }
        Ok(())
    }

    /// Mounts a file system at each data directory that the demo will use.
    fn mount_disks(&self) -> anyhow::Result<Option<LoopDisks>> {
        let demo = self.demo_dir();
        let places: Vec<PathBuf> =
            (1..=self.options.nodes).map(|n| demo.join(format!("n{n}/data"))).collect();
        let disks = LoopDisks::mount_sized(&self.directory, &places, self.options.disk_bytes)?;
        // The demo refuses a non-empty directory without this marker.
        std::fs::write(demo.join("quorate-demo"), "")
            .or_else(|e| if disks.is_some() { Err(e) } else { Ok(()) })?;
        Ok(disks)
    }

    pub fn has_disks(&self) -> bool {
        self.disks.is_some()
    }

    /// Makes later starts use this daemon.
    pub fn use_binary(&mut self, binary: PathBuf) {
        self.binary = binary;
    }

    pub fn links(&self) -> Option<&Links> {
        self.links.as_ref()
    }

    pub fn slow_flushes(&self) -> anyhow::Result<&SlowFlushes> {
        self.slow_flushes.as_ref().context("the cluster was started without slow_flushes")
    }

    /// Starts the demo on this cluster's directory: the first time, and again after [`Cluster::stop_demo`].
    pub async fn start_demo(&mut self) -> anyhow::Result<()> {
        self.start_demo_with(&[]).await
    }

    /// Like [`Cluster::start_demo`], with extra arguments.
    pub async fn start_demo_with(&mut self, args: &[&str]) -> anyhow::Result<()> {
        ensure!(self.demo.is_none(), "the demo runs already");
        self.starts += 1;
        let log = self.directory.join(format!("demo-{}.out", self.starts));
        let mut command = self.demo_command(&self.demo_dir())?;
        command.args(args);
        self.demo = Some(spawn(command, &log)?);
        let started = Instant::now();
        loop {
            let output = std::fs::read_to_string(&log).unwrap_or_default();
            if output.lines().any(|line| line.trim() == "ready") {
                break;
            }
            let child = self.demo.as_mut().context("the demo was started")?;
            if let Some(status) = child.try_wait()? {
                self.demo = None;
                bail!("the demo ended with {status} before it was ready:\n{}", logs::tail(&output, 40));
            }
            if started.elapsed() > START_LIMIT {
                bail!("the demo was not ready within {START_LIMIT:?}:\n{}", logs::tail(&output, 40));
            }
            tokio::time::sleep(wait::POLL).await;
        }
        self.read_demo_file()
    }

    fn demo_command(&self, directory: &Path) -> anyhow::Result<Command> {
        let mut command = self.quorate()?;
        command.args(["demo", "--nodes", &self.options.nodes.to_string()]);
        command.args(["--base-port", &self.base_port.to_string()]);
        command.arg("--dir").arg(directory);
        // Earlier releases know no such flag.
        command.env("QUORATE_DEMO_NO_ARCHIVE", if self.options.archive { "no" } else { "yes" });
        command.envs(self.options.pg_bin.iter().map(|bin| ("QUORATE_PG_BIN", bin)));
        Ok(command)
    }

    /// Expects a demo in this directory to fail within `limit`, and returns its stderr.
    pub async fn refused_demo(&self, directory: &Path, limit: Duration) -> anyhow::Result<String> {
        let command = self.demo_command(directory)?;
        let output = crate::driver::run(command.into(), "", limit).await?;
        ensure!(!output.success, "a demo runs in {}", directory.display());
        Ok(output.err)
    }

    fn quorate(&self) -> anyhow::Result<Command> {
        let mut command = Command::new(&self.binary);
        if let Some(user) = self.user {
            command.uid(user).gid(user).env("HOME", &self.directory);
        }
        if self.options.failpoints {
            command.env("FAILPOINTS", "");
        }
        command.envs(self.slow_flushes.iter().flat_map(SlowFlushes::environment));
        command.envs(self.options.environment.iter().cloned());
        Ok(command)
    }

    fn read_demo_file(&mut self) -> anyhow::Result<()> {
        let path = self.demo_dir().join("demo.json");
        let text = std::fs::read_to_string(&path).with_context(|| format!("reading {}", path.display()))?;
        let file: DemoJson = serde_json::from_str(&text).with_context(|| format!("in {}", path.display()))?;
        self.nodes = file.nodes.iter().map(|n| n.node(&self.demo_dir())).collect::<anyhow::Result<_>>()?;
        ensure!(
            self.nodes.len() == usize::from(self.options.nodes),
            "demo.json names {} nodes",
            self.nodes.len()
        );
        self.url = file.url;
        self.admin_url = file.admin_url;
        Ok(())
    }

    /// Restarts the cluster with these values in every node's file.
    pub async fn configure(&mut self, values: &[(&str, &str)]) -> anyhow::Result<()> {
        self.stop_demo().await?;
        for node in &self.nodes {
            set_in_file(&node.config, values)?;
        }
        self.start_demo().await
    }

    /// Writes these values to one node's file, for its next start.
    pub fn set_for_node(&self, name: &str, values: &[(&str, &str)]) -> anyhow::Result<()> {
        set_in_file(&self.node(name)?.config, values)
    }

    pub fn demo_dir(&self) -> PathBuf {
        self.directory.join("demo")
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    pub fn demo_pid(&self) -> Option<u32> {
        self.demo.as_ref().map(Child::id)
    }

    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    pub fn node(&self, name: &str) -> anyhow::Result<&Node> {
        self.nodes.iter().find(|n| n.name == name).with_context(|| format!("no node is named {name}"))
    }

    /// All nodes but this one, in order.
    pub fn others(&self, name: &str) -> Vec<Node> {
        self.nodes.iter().filter(|n| n.name != name).cloned().collect()
    }

    /// The current processes of a node's daemon and instances.
    pub fn processes_of(&self, name: &str) -> anyhow::Result<Vec<OsProcess>> {
        let node = self.node(name)?;
        let mut all: Vec<OsProcess> =
            OsProcess::of(node.pid).filter(OsProcess::is_alive).into_iter().collect();
        let data_dir = std::fs::canonicalize(&node.data_dir).unwrap_or_else(|_| node.data_dir.clone());
        all.extend(process::under(&data_dir).into_iter().filter(|p| {
            // The demo names every node's directory; a restarted daemon is found by its pid.
            p.pid != node.pid && Some(p.pid) != self.demo_pid()
        }));
        Ok(all)
    }

    /// An admin session on the first node that answers.
    pub async fn admin(&self) -> anyhow::Result<AdminClient> {
        AdminClient::open(&self.nodes).await
    }

    /// Waits until the database is stable and open with exactly `copies` replicas, all healthy.
    pub async fn wait_healthy(
        &self,
        database: &str,
        copies: usize,
        limit: Duration,
    ) -> anyhow::Result<DatabaseView> {
        let nodes: Vec<&Node> = self.nodes.iter().collect();
        Cluster::wait_healthy_via(&nodes, database, copies, limit).await
    }

    /// Waits until the database is healthy and every replica has passed the primary's current position,
    /// because a running standby may still have diverged. If nothing is written, all must stay at that position.
    pub async fn wait_caught_up(
        &self,
        database: &str,
        copies: usize,
        limit: Duration,
    ) -> anyhow::Result<DatabaseView> {
        /// PostgreSQL writes a record of its own at most 15 s after the last other one, and then none.
        const WAL_IS_STILL: Duration = Duration::from_secs(20);
        let first = self.wait_healthy(database, copies, limit).await?;
        let (goal, began) = (first.primary()?.flushed()?, std::time::Instant::now());
        wait::until(&format!("every copy of {database} past {goal}"), limit, async || {
            let view = self.admin().await?.database(database).await?;
            let (mut past, mut still) = (true, began.elapsed() >= WAL_IS_STILL);
            for replica in &view.replicas {
                past &= replica.flushed()? > goal;
                still &= replica.flushed()? == goal;
            }
            Ok(if view.is_healthy_with(copies) && (past || still) { Ok(view) } else { Err(view) })
        })
        .await
    }

    /// Waits until the database is healthy as seen through these nodes.
    pub async fn wait_healthy_via(
        nodes: &[&Node],
        database: &str,
        copies: usize,
        limit: Duration,
    ) -> anyhow::Result<DatabaseView> {
        wait::until(&format!("{database} healthy with {copies} replicas"), limit, async || {
            let admin = AdminClient::open(nodes.iter().copied()).await?;
            let view = admin.database(database).await?;
            Ok(if view.is_healthy_with(copies) { Ok(view) } else { Err(view) })
        })
        .await
    }

    /// Waits until `database` is open with its primary on another node than `former`, as the others see it.
    pub async fn wait_failover(
        &self,
        database: &str,
        former: &str,
        limit: Duration,
    ) -> anyhow::Result<DatabaseView> {
        let others = self.others(former);
        wait::until(&format!("{database} open away from {former}"), limit, async || {
            let admin = AdminClient::open(&others).await?;
            let view = admin.database(database).await?;
            let moved = view.row.open && view.primary().is_ok_and(|p| p.node != former && p.is_healthy());
            Ok(if moved { Ok(view) } else { Err(view) })
        })
        .await
    }

    /// Sends SIGTERM to a node and waits until its daemon and instances have exited.
    pub async fn stop_node(&mut self, name: &str) -> anyhow::Result<()> {
        let pid = self.node(name)?.pid;
        ensure!(OsProcess::of(pid).is_some_and(|p| p.is_alive()), "{name} does not run as {pid}");
        process::signal(pid, Signal::TERM)?;
        wait::until(&format!("{name} ended"), STOP_LIMIT, async || {
            let left = self.processes_of(name)?;
            Ok(if left.is_empty() { Ok(()) } else { Err(left) })
        })
        .await
    }

    /// Starts a stopped node and waits until it is alive.
    pub async fn start_node(&mut self, name: &str) -> anyhow::Result<()> {
        self.launch_node(name)?;
        self.wait_alive(name).await
    }

    /// As [`Cluster::start_node`], without waiting for the node.
    pub fn launch_node(&mut self, name: &str) -> anyhow::Result<()> {
        self.starts += 1;
        let log = self.directory.join(format!("{name}-{}.out", self.starts));
        let node = self.node(name)?.clone();
        ensure!(
            OsProcess::of(node.pid).is_none_or(|p| !p.is_alive() || !p.command.contains("node")),
            "{name} still runs as {}",
            node.pid
        );
        let mut command = self.quorate()?;
        command.arg("node").arg("--config").arg(&node.config);
        let child = spawn(command, &log)?;
        let pid = child.id();
        if let Some(mut former) = self.restarted.insert(name.to_owned(), child) {
            // Reaped, so that it does not stay behind as a zombie.
            let _ = former.try_wait();
        }
        for known in &mut self.nodes {
            if known.name == name {
                known.pid = pid;
            }
        }
        Ok(())
    }

    /// The log of a node's latest start by [`Cluster::launch_node`].
    pub fn restart_log(&self, name: &str) -> anyhow::Result<PathBuf> {
        let mut logs = (1..=self.starts).map(|start| self.directory.join(format!("{name}-{start}.out")));
        logs.rfind(|log| log.exists()).with_context(|| format!("{name} was not restarted"))
    }

    /// Adds a node by `quorate join`, and starts it.
    pub async fn join_node(&mut self, name: &str, fault_domain: &str) -> anyhow::Result<()> {
        let token = self.admin().await?.rows("CREATE TOKEN").await?[0].text("token")?;
        let (home, base) = (self.demo_dir().join(name), ports::free_base(1)?);
        let [client, admin, peer, http] = ports::OFFSETS.map(|offset| base + offset);
        let (data_dir, config) = (home.join("data"), home.join("node.toml"));
        let mut join = self.quorate()?;
        join.args(["join", &token, "--node-name", name, "--fault-domain", fault_domain]);
        join.args(["--listen", "127.0.0.1", "--advertise", "localhost", "--base-port", &base.to_string()]);
        join.arg("--config")
            .arg(&config)
            .arg("--data-dir")
            .arg(&data_dir)
            .arg("--run-dir")
            .arg(home.join("run"));
        let joined = crate::driver::run(join.into(), "", START_LIMIT).await?;
        ensure!(joined.success, "join of {name}: {}", joined.err);
        self.nodes.push(Node { name: name.to_owned(), client, admin, peer, http, pid: 0, data_dir, config });
        self.start_node(name).await
    }

    /// Waits until the node serves and the others see it.
    pub async fn wait_alive(&self, name: &str) -> anyhow::Result<()> {
        let (node, others) = (self.node(name)?, self.others(name));
        wait::until(&format!("{name} alive again"), START_LIMIT, async || {
            let rows = AdminClient::open(&others).await?.nodes().await?;
            let state = rows.into_iter().find(|r| r.node == name).map(|r| r.state);
            let (status, why) = crate::driver::http_get(node.http, "/healthz").await?;
            // An upgrade undrains it only after its restart.
            let answers = status == 200 || why.contains("drained");
            Ok(if state.as_deref() == Some("alive") && answers { Ok(()) } else { Err((state, answers)) })
        })
        .await
    }

    /// Stops the demo and checks that no process remains and no daemon has panicked.
    pub async fn stop_demo(&mut self) -> anyhow::Result<()> {
        self.end_demo_by(Signal::TERM).await
    }

    /// Like [`Cluster::stop_demo`], with another signal.
    pub async fn end_demo_by(&mut self, signal: Signal) -> anyhow::Result<()> {
        let left = self.end(signal).await?;
        ensure!(left.is_empty(), "left behind after the stop: {left:#?}");
        panics::check_directory(&self.directory)
    }

    /// `kill -9` of the demo, every node and every instance at once, as a machine would lose power.
    pub fn kill_everything(&mut self) -> anyhow::Result<()> {
        // A supervisor may start a process between the scan and the signal, so repeat until none is found.
        for _ in 0..10 {
            let all = process::under(&self.directory);
            if all.is_empty() {
                break;
            }
            process::kill(&all)?;
        }
        let left = process::under(&self.directory);
        ensure!(left.is_empty(), "kill -9 left {left:#?}");
        self.reap();
        Ok(())
    }

    fn reap(&mut self) {
        for mut child in self.demo.take().into_iter().chain(std::mem::take(&mut self.restarted).into_values())
        {
            let _ = child.wait();
        }
    }

    /// Stops everything. Kills and returns the processes that did not exit.
    async fn end(&mut self, by: Signal) -> anyhow::Result<Vec<OsProcess>> {
        let all = process::under(&self.directory);
        process::resume(&all)?;
        if let Some(child) = &self.demo {
            let _ = process::signal(child.id(), by);
        }
        for child in self.restarted.values() {
            let _ = process::signal(child.id(), Signal::TERM);
        }
        let ended = wait::until_true("the cluster ended", STOP_LIMIT, || {
            // These are children of the test, which has to reap them.
            for child in self.demo.iter_mut().chain(self.restarted.values_mut()) {
                let _ = child.try_wait();
            }
            process::under(&self.directory).is_empty()
        });
        let _ = ended.await;
        let left = process::under(&self.directory);
        self.kill_everything()?;
        Ok(left)
    }

    /// Stops the cluster. Its directory is removed unless a test failed or `QUORATE_TEST_KEEP` is set.
    pub async fn stop(mut self) -> anyhow::Result<()> {
        let stopped = self.stop_demo().await;
        if stopped.is_err() {
            self.keep = true;
            logs::show(&self.directory);
        }
        stopped
    }

    pub fn keep_directory(&mut self) {
        self.keep = true;
    }

    /// Prints the logs after a failure, and keeps the directory.
    pub fn show_logs(&mut self) {
        self.keep = true;
        logs::show(&self.directory);
    }
}

impl Drop for Cluster {
    /// No process may outlive a test.
    fn drop(&mut self) {
        if std::thread::panicking() && !self.keep {
            self.show_logs();
        }
        let all = process::under(&self.directory);
        let _ = process::resume(&all);
        if let Err(error) = self.kill_everything() {
            eprintln!("{}: {error:#}", self.directory.display());
        }
        self.disks = None;
        if !self.keep {
            let _ = std::fs::remove_dir_all(&self.directory);
        }
    }
}

/// Starts a program with its output in `log`. It gets SIGTERM if the test is killed.
pub(crate) fn spawn(mut command: Command, log: &Path) -> anyhow::Result<Child> {
    let out = File::create(log).with_context(|| format!("creating {}", log.display()))?;
    let err = out.try_clone()?;
    command.stdin(Stdio::null()).stdout(out).stderr(err);
    // SAFETY: between fork and exec, prctl is a bare system call: no memory is allocated, no lock is taken.
    unsafe {
        command.pre_exec(|| {
            rustix::process::set_parent_process_death_signal(Some(Signal::TERM)).map_err(std::io::Error::from)
        });
    }
    command.spawn().with_context(|| format!("starting {command:?}"))
}

fn set_in_file(config: &Path, values: &[(&str, impl std::fmt::Display)]) -> anyhow::Result<()> {
    let text = std::fs::read_to_string(config)?;
    let text = values.iter().try_fold(text, |text, (name, value)| set_number(&text, name, value))?;
    Ok(std::fs::write(config, text)?)
}

/// Changes one value in a node's configuration.
pub fn set_number(text: &str, name: &str, value: impl std::fmt::Display) -> anyhow::Result<String> {
    let mut found = false;
    let lines = text.lines().map(|line| {
        if line.split('=').next().map(str::trim) == Some(name) {
            found = true;
            format!("{name} = {value}")
        } else {
            line.to_owned()
        }
    });
    let lines: Vec<String> = lines.collect();
    ensure!(found, "{name} is not in the configuration:\n{text}");
    Ok(lines.join("\n") + "\n")
}
