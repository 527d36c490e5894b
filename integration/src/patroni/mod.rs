//! The baseline for failovers: three local Patroni nodes, each with PostgreSQL and an etcd member. They use
//! quorum commit and Quorate's performance settings.
//!
//! Its clients know all three hosts and connect to the one that takes writes, or come through HAProxy and PgBouncer.

mod routing;

pub use routing::{POOLED_DATABASE, ProxyProcess};

use crate::namespaces::{MachineNetwork, SwitchedNetwork};
use crate::process::{self, OsProcess};
use crate::service::{self, ACCOUNT};
use crate::sql::{Endpoint, TestSession};
use crate::{binaries, driver, ports, wait};
use anyhow::{Context, ensure};
use serde::Deserialize;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

const NODES: usize = 3;
/// Limit for starting, and for healing with Patroni's default timers.
const HEAL_LIMIT: Duration = Duration::from_secs(180);
const ORDER_LIMIT: Duration = Duration::from_secs(60);
const SCOPE: &str = "bench";

/// Patroni's timers, in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Times {
    pub ttl: u32,
    pub loop_wait: u32,
    pub retry_timeout: u32,
    /// How long a crashed primary may take to recover; 0 fails over at once.
    pub primary_start_timeout: u32,
}

impl Times {
    pub const DEFAULT: Times =
        Times { ttl: 30, loop_wait: 10, retry_timeout: 10, primary_start_timeout: 300 };
    /// The lowest values that Patroni accepts.
    pub const MINIMUM: Times = Times { ttl: 20, loop_wait: 1, retry_timeout: 3, primary_start_timeout: 0 };
}

struct Node {
    name: String,
    directory: PathBuf,
    postgres: u16,
    rest: u16,
    etcd_client: u16,
    etcd_peer: u16,
    network: Option<MachineNetwork>,
}

impl Node {
    /// Where the other nodes reach this port.
    fn advertised(&self, port: u16) -> String {
        let host = self.network.as_ref().map_or("127.0.0.1", |network| network.address.as_str());
        format!("{host}:{port}")
    }

    fn listening(&self, port: u16) -> String {
        let host = if self.network.is_some() { "0.0.0.0" } else { "127.0.0.1" };
        format!("{host}:{port}")
    }
}

pub struct Patroni {
    directory: PathBuf,
    nodes: Vec<Node>,
    settings: Vec<(String, String)>,
    times: Times,
    routing: Option<routing::Routing>,
    starts: u32,
}

/// A member as `GET /cluster` shows it.
#[derive(Clone, Debug, Deserialize)]
struct Member {
    name: String,
    role: String,
    state: String,
}

#[derive(Debug, Deserialize)]
struct ClusterView {
    members: Vec<Member>,
}

impl Patroni {
    /// Every instance gets the PostgreSQL `settings`.
    pub async fn start(times: Times, settings: &[(String, String)]) -> anyhow::Result<Patroni> {
        Patroni::start_on(None, times, settings).await
    }

    /// Like [`Patroni::start`], on the three machines of a network if one is given.
    pub async fn start_on(
        network: Option<&SwitchedNetwork>,
        times: Times,
        settings: &[(String, String)],
    ) -> anyhow::Result<Patroni> {
        let directory = tempfile::Builder::new().prefix("qpa-").tempdir_in("/tmp")?.keep();
        std::fs::set_permissions(&directory, std::fs::Permissions::from_mode(0o755))?;
        // Ports are laid out as in the demo.
        let base = ports::free_base(u16::try_from(NODES)?)?;
        let nodes = (0..NODES).map(|i| {
            let i = u16::try_from(i)?;
            let name = format!("p{}", i + 1);
            Ok(Node {
                directory: directory.join(&name),
                name,
                postgres: base + i,
                rest: base + ports::OFFSETS[1] + i,
                etcd_client: base + ports::OFFSETS[2] + i,
                etcd_peer: base + ports::OFFSETS[3] + i,
                network: network.map(|network| network.machines[usize::from(i)].clone()),
            })
        });
        let nodes = nodes.collect::<anyhow::Result<Vec<Node>>>()?;
        let mut cluster =
            Patroni { directory, nodes, settings: settings.to_vec(), times, routing: None, starts: 0 };
        for i in 0..NODES {
            cluster.prepare(i)?;
            if let Some(network) = network {
                network.publish(i, &[cluster.nodes[i].postgres, cluster.nodes[i].rest]).await?;
            }
        }
        for i in 0..NODES {
            cluster.start_etcd(i)?;
        }
        for i in 0..NODES {
            cluster.start_patroni(i)?;
        }
        cluster.wait_healthy().await.inspect_err(|_| cluster.show_logs())?;
        let session = cluster.as_superuser().await?;
        for sql in ["CREATE ROLE demo LOGIN PASSWORD 'demo'", "CREATE DATABASE app OWNER demo"] {
            session.run(sql).await?;
        }
        Ok(cluster)
    }

    async fn as_superuser(&self) -> anyhow::Result<TestSession> {
        Endpoint { user: "postgres".to_owned(), database: "postgres".to_owned(), ..self.app() }
            .session()
            .await
    }

    /// The benchmark's database, on whichever of the three takes writes.
    pub fn app(&self) -> Endpoint {
        let mut all = self.nodes.iter().map(|n| n.postgres);
        let first = all.next().unwrap_or_default();
        Endpoint { others: all.collect(), ..Endpoint::new(first, "demo", "demo", "app") }
    }

    /// The benchmark's database on each node, with the port of that node's REST API.
    pub fn members(&self) -> Vec<(Endpoint, u16)> {
        self.nodes.iter().map(|n| (Endpoint::new(n.postgres, "demo", "demo", "app"), n.rest)).collect()
    }

    /// Endpoints that each try a different host first.
    pub fn clients(&self) -> Vec<Endpoint> {
        let ports: Vec<u16> = self.nodes.iter().map(|n| n.postgres).collect();
        (0..ports.len())
            .map(|i| {
                let mut turned = ports.clone();
                turned.rotate_left(i);
                Endpoint { port: turned[0], others: turned[1..].to_vec(), ..self.app() }
            })
            .collect()
    }

    /// Waits until one leads, the two others stream and count toward the quorum. Returns the leader's name.
    pub async fn wait_healthy(&self) -> anyhow::Result<String> {
        self.wait_healthy_within(HEAL_LIMIT).await
    }

    pub async fn wait_healthy_within(&self, limit: Duration) -> anyhow::Result<String> {
        wait::until("Patroni healthy", limit, async || {
            let mut seen = Vec::new();
            for node in &self.nodes {
                let Ok((_, body)) = driver::http_get(node.rest, "/cluster").await else { continue };
                seen = serde_json::from_str::<ClusterView>(&body)?.members;
                break;
            }
            let leader = seen.iter().find(|m| m.role == "leader" && m.state == "running");
            let voters = seen.iter().filter(|m| m.role == "quorum_standby" && m.state == "streaming").count();
            Ok(match leader {
                Some(leader) if voters == NODES - 1 => Ok(leader.name.clone()),
                _ => Err(seen),
            })
        })
        .await
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    pub fn index(&self, name: &str) -> anyhow::Result<usize> {
        self.nodes.iter().position(|n| n.name == name).with_context(|| format!("no node is named {name}"))
    }

    /// `kill -9` of a node's postmaster.
    pub fn kill_postmaster(&self, name: &str) -> anyhow::Result<Instant> {
        let data = self.nodes[self.index(name)?].directory.join("data");
        let pid = std::fs::read_to_string(data.join("postmaster.pid"))?;
        let pid: u32 = pid.lines().next().and_then(|l| l.parse().ok()).context("no pid")?;
        let victim = OsProcess::of(pid).filter(OsProcess::is_alive).context("the postmaster does not run")?;
        ensure!(
            victim.directory == Some(std::fs::canonicalize(&data)?),
            "{pid} is not the postmaster of {name}"
        );
        let at = Instant::now();
        process::kill(&[victim])?;
        Ok(at)
    }

    /// `kill -9` of everything of a node: Patroni, its PostgreSQL, its member of etcd.
    pub fn kill_node(&self, name: &str) -> anyhow::Result<Instant> {
        let directory = &self.nodes[self.index(name)?].directory;
        let mut victims = process::under(directory);
        ensure!(victims.len() > 5, "a node is more than {} processes", victims.len());
        // Patroni first, so that it cannot react.
        victims.sort_by_key(|p| !p.command.contains("patroni.yml"));
        let at = Instant::now();
        while !victims.is_empty() {
            process::kill(&victims)?;
            victims = process::under(directory);
        }
        Ok(at)
    }

    /// Starts a node again that was killed.
    pub fn start_node(&mut self, name: &str) -> anyhow::Result<()> {
        let i = self.index(name)?;
        self.start_etcd(i)?;
        self.start_pgbouncer(i)?;
        self.start_patroni(i)
    }

    /// Kills a node other than `leader`, deletes its database, and starts it again.
    pub fn lose_disk(&mut self, leader: &str) -> anyhow::Result<()> {
        let node = self.nodes.iter().find(|node| node.name != leader).context("no other node")?;
        let name = node.name.clone();
        self.kill_node(&name)?;
        std::fs::remove_dir_all(node.directory.join("data"))?;
        self.start_node(&name)
    }

    /// How many base backups the nodes have finished.
    pub fn full_copies(&self) -> anyhow::Result<usize> {
        let mut copies = 0;
        for entry in std::fs::read_dir(&self.directory)? {
            let log = std::fs::read_to_string(entry?.path()).unwrap_or_default();
            copies += log.matches("replica has been created using basebackup").count();
        }
        Ok(copies)
    }

    /// `patronictl switchover` away from the leader, to whichever it chooses.
    pub async fn switch_over(&self, leader: &str) -> anyhow::Result<()> {
        self.begin_switchover(leader).await?;
        let now = self.wait_healthy().await?;
        ensure!(now != leader, "the leader stayed on {leader}");
        Ok(())
    }

    pub async fn begin_switchover(&self, leader: &str) -> anyhow::Result<()> {
        self.patronictl(&["switchover", SCOPE, "--leader", leader, "--force"]).await
    }

    async fn patronictl(&self, args: &[&str]) -> anyhow::Result<()> {
        let mut command = tokio::process::Command::new(binaries::patroni()?.join("patronictl"));
        command.arg("-c").arg(self.nodes[0].directory.join("patroni.yml")).args(args);
        let output = driver::run(command, "", ORDER_LIMIT).await?;
        ensure!(output.success, "patronictl {args:?}: {}{}", output.out, output.err);
        Ok(())
    }

    fn prepare(&self, i: usize) -> anyhow::Result<()> {
        let node = &self.nodes[i];
        std::fs::create_dir(&node.directory)?;
        let path = node.directory.join("patroni.yml");
        // JSON is YAML.
        std::fs::write(&path, serde_json::to_vec_pretty(&self.config(node)?)?)?;
        if binaries::is_root() {
            let status = Command::new("chown").args(["-R", ACCOUNT]).arg(&node.directory).status()?;
            ensure!(status.success(), "chown: {status}");
        }
        Ok(())
    }

    fn config(&self, node: &Node) -> anyhow::Result<serde_json::Value> {
        let times = self.times;
        // Patroni needs the real bin directory; a directory of symlinks may be incomplete.
        let bin = std::fs::canonicalize(binaries::postgres("postgres")?)?;
        let bin = bin.parent().context("postgres lies in a directory")?;
        let etcd: Vec<String> = self.nodes.iter().map(|n| n.advertised(n.etcd_client)).collect();
        let parameters: serde_json::Map<String, serde_json::Value> =
            self.settings.iter().map(|(name, value)| (name.clone(), value.clone().into())).collect();
        let login = |user: &str| serde_json::json!({ "username": user, "password": "demo" });
        Ok(serde_json::json!({
            "scope": SCOPE,
            "name": node.name,
            "restapi": { "listen": node.listening(node.rest), "connect_address": node.advertised(node.rest) },
            "etcd3": { "hosts": etcd },
            "bootstrap": {
                "dcs": {
                    "ttl": times.ttl,
                    "loop_wait": times.loop_wait,
                    "retry_timeout": times.retry_timeout,
                    "primary_start_timeout": times.primary_start_timeout,
                    "synchronous_mode": "quorum",
                    "postgresql": { "use_pg_rewind": true, "use_slots": true, "parameters": parameters },
                },
                "initdb": [{ "encoding": "UTF8" }, { "locale": "C" }, "data-checksums"],
            },
            "postgresql": {
                "listen": node.listening(node.postgres),
                "connect_address": node.advertised(node.postgres),
                "data_dir": node.directory.join("data"),
                "bin_dir": bin,
                "pgpass": node.directory.join("pgpass"),
                "remove_data_directory_on_rewind_failure": true,
                "remove_data_directory_on_diverged_timelines": true,
                "authentication": {
                    "superuser": login("postgres"),
                    "replication": login("replicator"),
                    "rewind": login("rewinder"),
                },
                "parameters": { "unix_socket_directories": node.directory },
                "pg_hba": [
                    "local all all trust",
                    "host all all 127.0.0.1/32 scram-sha-256",
                    "host replication replicator 127.0.0.1/32 scram-sha-256",
                    "host all,replication all 10.0.0.0/24 scram-sha-256",
                ],
            },
        }))
    }

    fn start_etcd(&mut self, i: usize) -> anyhow::Result<()> {
        let node = &self.nodes[i];
        let members: Vec<String> =
            self.nodes.iter().map(|n| format!("{}=http://{}", n.name, n.advertised(n.etcd_peer))).collect();
        let client = format!("http://{}", node.advertised(node.etcd_client));
        let peer = format!("http://{}", node.advertised(node.etcd_peer));
        let mut args = vec!["--name".to_owned(), node.name.clone(), "--data-dir".to_owned()];
        args.push(node.directory.join("etcd").display().to_string());
        for (name, value) in [
            ("--listen-client-urls", &client),
            ("--advertise-client-urls", &client),
            ("--listen-peer-urls", &peer),
            ("--initial-advertise-peer-urls", &peer),
            ("--initial-cluster", &members.join(",")),
        ] {
            args.extend([name.to_owned(), value.clone()]);
        }
        self.spawn(i, &binaries::system("etcd")?, &args)
    }

    fn start_patroni(&mut self, i: usize) -> anyhow::Result<()> {
        let config = self.nodes[i].directory.join("patroni.yml").display().to_string();
        self.spawn(i, &binaries::patroni()?.join("patroni"), &[config])
    }

    fn spawn(&mut self, i: usize, program: &Path, args: &[String]) -> anyhow::Result<()> {
        self.starts += 1;
        let name = program.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let log = self.directory.join(format!("{}-{name}-{}.log", self.nodes[i].name, self.starts));
        let namespace = self.nodes[i].network.as_ref().map(|network| &network.namespace);
        service::spawn_in(namespace, program, args, &self.nodes[i].directory, &log).map(drop)
    }

    pub fn show_logs(&self) {
        crate::logs::show(&self.directory);
    }
}

impl Drop for Patroni {
    /// No process may outlive a benchmark.
    fn drop(&mut self) {
        service::remove(&self.directory);
    }
}
