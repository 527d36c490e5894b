//! One machine: its power switch and its shell.

use super::shell::{COMMAND_LIMIT, ShellOutcome, on_host};
use crate::process::{self, OsProcess};
use crate::{binaries, wait};
use anyhow::{Context, bail, ensure};
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;
use tokio::process::Command;

const BOOT_LIMIT: Duration = Duration::from_secs(90);

pub struct TestMachine {
    pub name: String,
    /// The address from the next boot on.
    address: Mutex<String>,
    directory: PathBuf,
    tree: PathBuf,
    cgroup: PathBuf,
    /// The process in whose network namespace the switch is.
    switch: u32,
    /// The boot script, whose child is process 1.
    parent: Mutex<Option<Child>>,
    /// Process 1, once it has left this host's file system.
    init: Mutex<Option<OsProcess>>,
}

impl TestMachine {
    pub(super) fn new(
        name: &str,
        address: String,
        site: &Path,
        tree: &Path,
        cgroup: &Path,
        switch: u32,
    ) -> Self {
        TestMachine {
            name: name.to_owned(),
            address: Mutex::new(address),
            directory: site.join(name),
            tree: tree.to_owned(),
            cgroup: cgroup.join(name),
            switch,
            parent: Mutex::new(None),
            init: Mutex::new(None),
        }
    }

    pub fn address(&self) -> String {
        self.address.lock().clone()
    }

    pub fn is_on(&self) -> bool {
        self.init.lock().is_some()
    }

    /// Boots, with the files of the last run if there was one, and waits until systemd has started all units.
    pub async fn power_on(&self) -> anyhow::Result<()> {
        ensure!(self.parent.lock().is_none(), "{} is on", self.name);
        std::fs::create_dir_all(&self.directory)?;
        let log_path = self.directory.join("boot.log");
        let log = std::fs::File::create(&log_path)?;
        let parent = std::process::Command::new(binaries::sources().join("src/machines/boot"))
            .args([&self.name, &self.address()])
            .args([&self.directory, &self.tree, &self.cgroup])
            .arg(self.switch.to_string())
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        let pid = parent.id();
        *self.parent.lock() = Some(parent);
        let init = wait::until(&format!("{} boots", self.name), BOOT_LIMIT, async || {
            if !OsProcess::of(pid).is_some_and(|parent| parent.is_alive()) {
                return Ok(Ok(None));
            }
            let init =
                process::all().into_iter().find(|p| p.parent == pid && p.command == "/lib/systemd/systemd");
            Ok(init.map(Some).ok_or("no systemd yet"))
        })
        .await?;
        let Some(init) = init else {
            bail!("{} did not boot: {}", self.name, std::fs::read_to_string(log_path)?)
        };
        *self.init.lock() = Some(init);
        wait::until(&format!("{} starts its units", self.name), BOOT_LIMIT, async || {
            let state = self.attempt("sudo systemctl is-system-running --wait").await?;
            Ok(if ["running", "degraded"].contains(&state.stdout.as_str()) { Ok(()) } else { Err(state) })
        })
        .await
    }

    /// Unplugs the machine and kills its processes, so that the others see no connection close. What it has written
    /// survives, flushed or not.
    pub async fn cut_power(&self) -> anyhow::Result<()> {
        ensure!(self.is_on(), "{} is off", self.name);
        let mut unplug = Command::new("nsenter");
        unplug.arg(format!("--net=/proc/{}/ns/net", self.switch)).arg(binaries::system("ip")?);
        on_host(unplug.args(["link", "delete", &format!("to-{}", self.name)])).await?;
        self.ensure_no_panic().await?;
        self.kill()
    }

    pub(super) async fn ensure_no_panic(&self) -> anyhow::Result<()> {
        crate::panics::check_text(&self.name, &self.run("sudo journalctl -q -o cat").await?)
    }

    /// Returns when no process of the machine is left: process 1 ends last.
    pub(super) fn kill(&self) -> anyhow::Result<()> {
        let (init, parent) = (self.init.lock().take(), self.parent.lock().take());
        process::kill(init.as_slice())?;
        if let Some(mut parent) = parent {
            parent.kill()?;
            parent.wait()?;
        }
        Ok(())
    }

    /// Gives the running machine another address in the same network.
    pub async fn readdress(&self, new: &str) -> anyhow::Result<()> {
        let old = std::mem::replace(&mut *self.address.lock(), new.to_owned());
        let now = self
            .run(&format!(
                "route=$(ip route show default); sudo ip address delete {old}/24 dev eth0
                 sudo ip address add {new}/24 dev eth0; sudo ip route replace $route; ip -4 -oneline address"
            ))
            .await?;
        ensure!(now.contains(&format!(" {new}/")) && !now.contains(&format!(" {old}/")), "addresses: {now}");
        Ok(())
    }

    /// Runs shell commands in a new login of `ops`, an ordinary user who may use sudo.
    pub async fn attempt(&self, script: &str) -> anyhow::Result<ShellOutcome> {
        let mut enter = Command::new("nsenter");
        enter.args([
            "--target",
            &self.pid()?.to_string(),
            "--mount",
            "--uts",
            "--ipc",
            "--net",
            "--pid",
            "--",
        ]);
        enter.args(["setpriv", "--reuid=ops", "--regid=ops", "--init-groups", "--reset-env"]);
        enter.args(["env", "--chdir=/home/ops", "LANG=C.UTF-8", "bash", "-eo", "pipefail", "-c", script]);
        ShellOutcome::of(&format!("{}$ {script}", self.name), &mut enter, COMMAND_LIMIT).await
    }

    /// Like [`attempt`](Self::attempt), for commands that must succeed. Returns their standard output.
    pub async fn run(&self, script: &str) -> anyhow::Result<String> {
        Ok(self.attempt(script).await?.succeeded()?.stdout)
    }

    /// Puts a file into the home directory of `ops`.
    pub fn put(&self, name: &str, content: &[u8]) -> anyhow::Result<()> {
        Ok(std::fs::write(format!("/proc/{}/root/home/ops/{name}", self.pid()?), content)?)
    }

    /// Puts a .deb into the home directory, in place of an earlier one.
    pub async fn put_package(&self, package: &Path) -> anyhow::Result<()> {
        self.run("rm -f ./*.deb").await?;
        let name = package.file_name().context("the package's name")?;
        self.put(&name.to_string_lossy(), &std::fs::read(package)?)
    }

    /// A property of the daemon's unit, such as `MainPID`.
    pub async fn unit(&self, property: &str) -> anyhow::Result<String> {
        self.run(&format!("systemctl show quorate --value --property {property}")).await
    }

    /// Checked each time: under a reused pid, a command would run on the host.
    fn pid(&self) -> anyhow::Result<u32> {
        let living = process::living(self.init.lock().as_slice());
        Ok(living.first().with_context(|| format!("{} is off", self.name))?.pid)
    }
}
