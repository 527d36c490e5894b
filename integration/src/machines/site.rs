//! Machines on one switch, and the setup and teardown of a test with them.

use super::machine::TestMachine;
use super::shell::on_host;
use super::{packages, tree};
use crate::{binaries, harness};
use anyhow::{Context, ensure};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::process::Command;

const BODY_LIMIT: Duration = Duration::from_secs(15 * 60);
const LOG_LINES: u32 = 60;

pub struct MachineSite {
    machines: Vec<TestMachine>,
    /// Holds the switch's namespace until its input is closed.
    switch: Child,
    cgroup: PathBuf,
    directory: TempDir,
}

/// Runs `body` with new machines, which are on and have the addresses 10.0.0.1, 10.0.0.2 and so on. Says that the
/// test is left out where they cannot run.
///
/// # Panics
/// When the body fails. The end of each daemon's log is printed first.
pub fn with_machines(names: &[&str], body: impl AsyncFnOnce(&MachineSite) -> anyhow::Result<()>) {
    let cgroup = match requirements() {
        Ok(cgroup) => cgroup,
        Err(reason) => return eprintln!("left out: tests on machines with systemd, as {reason:#}"),
    };
    let outcome = harness::block_on(async {
        tree::install_tools().await?;
        let tree = tree::unpacked().await?;
        let started = Instant::now();
        let site = MachineSite::new(names, &tree, &cgroup).await?;
        futures::future::try_join_all(site.machines.iter().map(TestMachine::power_on)).await?;
        eprintln!("machines ready after {:.1} s", started.elapsed().as_secs_f64());
        let steps = async {
            body(&site).await?;
            let running = site.machines.iter().filter(|machine| machine.is_on());
            futures::future::try_join_all(running.map(TestMachine::ensure_no_panic)).await.map(drop)
        };
        let outcome =
            tokio::time::timeout(BODY_LIMIT, steps).await.context("the steps did not end").flatten();
        if outcome.is_err() {
            site.show_logs().await;
        }
        eprintln!("machines and steps took {:.1} s", started.elapsed().as_secs_f64());
        outcome
    });
    if let Err(error) = outcome {
        panic!("{error:#}");
    }
}

/// Returns this process's cgroup in the unified hierarchy, below which the machines get theirs.
fn requirements() -> anyhow::Result<PathBuf> {
    ensure!(binaries::is_root(), "they need root");
    let unshare =
        std::process::Command::new("unshare").args(["--mount", "--net", "--cgroup", "true"]).output();
    ensure!(unshare.is_ok_and(|output| output.status.success()), "no namespaces can be made here");
    let mounts = std::fs::read_to_string("/proc/self/mounts")?;
    let hierarchy = mounts.lines().find_map(|line| match line.split(' ').collect::<Vec<_>>()[..] {
        [_, path, "cgroup2", options, ..] if options.starts_with("rw") => Some(path),
        _ => None,
    });
    let groups = std::fs::read_to_string("/proc/self/cgroup")?;
    let own = groups.lines().find_map(|line| line.strip_prefix("0::/"));
    let (hierarchy, own) = hierarchy.zip(own).context("there is no writable cgroup2")?;
    Ok(Path::new(hierarchy).join(own))
}

impl MachineSite {
    async fn new(names: &[&str], tree: &Path, parent_cgroup: &Path) -> anyhow::Result<MachineSite> {
        let directory = tempfile::Builder::new().prefix("q-machines-").tempdir()?;
        let cgroup = parent_cgroup.join(directory.path().file_name().context("the directory's name")?);
        let switch =
            std::process::Command::new("unshare").args(["--net", "cat"]).stdin(Stdio::piped()).spawn()?;
        let pid = switch.id();
        let machine = |(name, host): (&&str, u8)| {
            TestMachine::new(name, format!("10.0.0.{host}"), directory.path(), tree, &cgroup, pid)
        };
        let machines = names.iter().zip(1..).map(machine).collect();
        let site = MachineSite { machines, switch, cgroup, directory };

        let namespace = format!("/proc/{pid}/ns/net");
        let own = std::fs::read_link("/proc/self/ns/net")?;
        let is_apart = || std::fs::read_link(&namespace).is_ok_and(|other| other != own);
        crate::wait::until_true("the switch has its own network", Duration::from_secs(30), is_apart).await?;
        for arguments in ["link add switch up type bridge", "address add 10.0.0.254/24 dev switch"] {
            let mut ip = Command::new("nsenter");
            ip.arg(format!("--net={namespace}")).arg(binaries::system("ip")?).args(arguments.split(' '));
            on_host(&mut ip).await?;
        }
        Ok(site)
    }

    pub fn machine(&self, name: &str) -> anyhow::Result<&TestMachine> {
        self.machines
            .iter()
            .find(|machine| machine.name == name)
            .with_context(|| format!("no machine {name}"))
    }

    pub fn machines(&self) -> &[TestMachine] {
        &self.machines
    }

    /// A directory outside the machines that is deleted with them.
    pub fn scratch(&self) -> PathBuf {
        self.directory.path().join("scratch")
    }

    /// Installs the daemon under test on every machine.
    pub async fn install_package(&self) -> anyhow::Result<()> {
        let deb = packages::build("deb", 1, &self.scratch()).await?;
        let install = async |machine: &TestMachine| {
            machine.put_package(&deb).await?;
            machine.run("sudo apt-get install -y ./quorate_*.deb").await
        };
        futures::future::try_join_all(self.machines.iter().map(install)).await.map(drop)
    }

    async fn show_logs(&self) {
        for machine in self.machines.iter().filter(|machine| machine.is_on()) {
            let log = machine.run(&format!("sudo journalctl -q -u quorate -o cat -n {LOG_LINES}")).await;
            eprintln!("---- {}\n{}", machine.name, log.unwrap_or_else(|error| format!("{error:#}")));
        }
    }
}

impl Drop for MachineSite {
    fn drop(&mut self) {
        for machine in &self.machines {
            if let Err(error) = machine.kill() {
                eprintln!("{} did not end: {error:#}", machine.name);
            }
        }
        let _ = self.switch.kill();
        let _ = self.switch.wait();
        remove_cgroup(&self.cgroup);
    }
}

/// A cgroup's files cannot be deleted; they go with its directory.
fn remove_cgroup(cgroup: &Path) {
    for entry in std::fs::read_dir(cgroup).into_iter().flatten().flatten() {
        if entry.path().is_dir() {
            remove_cgroup(&entry.path());
        }
    }
    let _ = std::fs::remove_dir(cgroup);
}
