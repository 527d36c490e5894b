//! What the packages hold, and what installing, upgrading and removing them does to a daemon and its data.

use super::cluster_view::wait_members;
use anyhow::ensure;
use quorate_integration::machines::{MachineSite, TestMachine, packages, with_machines};
use quorate_integration::{binaries, harness};

const INSTALL: &str = "sudo apt-get install -y ./quorate_*.deb";
const DEBIAN_LICENCE: &str = "/usr/share/doc/quorate/copyright";
const FILES: [&str; 10] = [
    "/etc/needrestart/conf.d/quorate.conf",
    "/usr/bin/quorate",
    "/usr/lib/firewalld/services/quorate-peer.xml",
    "/usr/lib/systemd/system/quorate-users@.service",
    "/usr/lib/systemd/system/quorate.service",
    "/usr/share/bash-completion/completions/quorate",
    "/usr/share/fish/vendor_completions.d/quorate.fish",
    "/usr/share/man/man1/quorate-join.1.gz",
    "/usr/share/man/man1/quorate.1.gz",
    "/var/lib/quorate",
];

#[test]
fn the_deb_has_its_files() -> anyhow::Result<()> {
    if binaries::system("dpkg-deb").is_err() {
        eprintln!("left out: it needs dpkg-deb");
        return Ok(());
    }
    harness::block_on(async {
        let scratch = tempfile::tempdir()?;
        let deb = packages::build("deb", 1, scratch.path()).await?;
        let list =
            format!("set -o pipefail; dpkg-deb --contents '{}' | sed 's|.* \\./|/|; s|/$||'", deb.display());
        verify_files(&packages::in_repository(&list, scratch.path()).await?, DEBIAN_LICENCE)
    })
}

#[test]
#[ignore = "make test-all"]
fn packages_leave_the_daemon_and_its_data_to_the_operator() {
    with_machines(&["n1"], async |site| {
        let machine = site.machine("n1")?;
        machine.put_package(&packages::build("deb", 1, &site.scratch()).await?).await?;
        install(machine).await?;
        demo(machine).await?;
        start(machine).await?;

        let pid = machine.unit("MainPID").await?;
        machine.put_package(&packages::build("deb", 2, &site.scratch()).await?).await?;
        ensure!(machine.run(INSTALL).await?.contains("keeps running"), "the upgrade names no next step");
        ensure!(machine.unit("MainPID").await? == pid, "the upgrade restarted the daemon");
        ensure!(machine.unit("UnitFileState").await? == "enabled", "the upgrade disabled the unit");

        remove(machine).await?;
        rpm(site).await
    });
}

#[test]
#[ignore = "make test-all"]
fn a_node_that_runs_out_of_system_users_has_more_made() {
    with_machines(&["n1"], async |site| {
        let machine = site.machine("n1")?;
        machine.put_package(&packages::build("deb", 1, &site.scratch()).await?).await?;
        machine.run(INSTALL).await?;
        let all_but_two =
            r"sudo sed -i -E '/^quorate-([3-9]|[0-9]{2,}):/d' /etc/passwd /etc/group /etc/*shadow";
        machine.run(&format!("{all_but_two}; ! getent passwd quorate-3")).await?;
        machine.run("sudo quorate init --copies 1 && sudo systemctl enable --now quorate").await?;
        wait_members(machine, &["n1"]).await?;
        for server in ["a", "b", "c", "d"] {
            machine
                .run(&format!(
                    "sudo quorate admin \"CREATE SERVER {server} ADMIN owner PASSWORD 'change-me'\""
                ))
                .await?;
            machine.run(&format!("sudo quorate admin --wait 'CREATE DATABASE {server}.app'")).await?;
        }
        let owners = machine
            .run("sudo find /var/lib/quorate -path '*/replicas/*/data' -prune -printf '%u\\n' | sort -u")
            .await?;
        ensure!(owners.lines().filter(|user| user.starts_with("quorate-")).count() == 4, "{owners}");
        Ok(())
    });
}

async fn install(machine: &TestMachine) -> anyhow::Result<()> {
    machine.run(INSTALL).await?;
    verify_files(&machine.run("dpkg -L quorate").await?, DEBIAN_LICENCE)?;
    verify_idle(machine).await?;
    let complaints = machine
        .run("dpkg --verify quorate; sudo systemd-analyze verify --man=no quorate.service 2>&1")
        .await?;
    ensure!(complaints.is_empty(), "{complaints}");

    let early = machine.attempt("sudo systemctl start quorate").await?;
    let unit = (machine.unit("ActiveState").await?, machine.unit("ExecMainStatus").await?);
    ensure!(early.code == Some(1) && unit == ("failed".into(), "78".into()), "a start before init: {unit:?}");
    Ok(())
}

/// As an ordinary user, on a machine that has no clone.
async fn demo(machine: &TestMachine) -> anyhow::Result<()> {
    const SCRIPT: &str = "
        quorate demo --dir demo > demo.out 2>&1 &
        until grep -qx ready demo.out; do kill -0 $! || { cat demo.out; exit 1; }; sleep 0.2; done
        psql postgresql://demo:demo@127.0.0.1:6432/app -Atqc 'CREATE TABLE t AS SELECT 42' -c 'TABLE t'
        kill $!; wait $!; rm -r demo";
    let printed = machine.run(SCRIPT).await?;
    ensure!(printed == "42", "{printed}");
    Ok(())
}

async fn start(machine: &TestMachine) -> anyhow::Result<()> {
    machine.run("sudo quorate init && sudo systemctl enable --now quorate").await?;
    wait_members(machine, &["n1"]).await?;
    // CHOWN, DAC_OVERRIDE, FOWNER, KILL, SETGID and SETUID.
    let capabilities =
        machine.run(&format!("grep CapEff /proc/{}/status", machine.unit("MainPID").await?)).await?;
    ensure!(capabilities.ends_with("00000000000000eb"), "{capabilities}");
    machine.run("sudo -u quorate quorate nodes").await?;
    ensure!(machine.attempt("quorate nodes").await?.code != Some(0), "anyone may use the admin socket");
    for secret in ["cluster.key", "admin.password", "tls/node.key", "tls/ca.key"] {
        machine
            .run(&format!(
                "sudo test -s /etc/quorate/{secret}; sudo -u postgres test ! -r /etc/quorate/{secret}"
            ))
            .await?;
    }
    Ok(())
}

async fn remove(machine: &TestMachine) -> anyhow::Result<()> {
    let kept = "sudo find /etc/quorate /var/lib/quorate -type f -exec sha256sum {} + | sort";
    machine.run("sudo apt-get remove -y quorate").await?;
    ensure!(machine.attempt("pgrep -x quorate").await?.code == Some(1), "the daemon outlived its package");
    let files = machine.run(kept).await?;
    ensure!(files.contains("/etc/quorate/tls/ca.key") && files.contains("/var/lib/quorate/"), "{files}");
    machine.run("sudo apt-get purge -y quorate; test ! -e /usr/bin/quorate").await?;
    ensure!(machine.run(kept).await? == files, "the purge changed data or keys");

    machine.run(INSTALL).await?;
    verify_idle(machine).await?;
    machine.run("sudo systemctl start quorate").await?;
    wait_members(machine, &["n1"]).await
}

/// The machines are Debian's, so the .rpm is only read.
async fn rpm(site: &MachineSite) -> anyhow::Result<()> {
    let (scratch, rpm) = (site.scratch(), packages::build("rpm", 1, &site.scratch()).await?);
    let query = async |what: &str| {
        let line = format!("rpm --dbpath '{}/db' -qp {what} '{}'", scratch.display(), rpm.display());
        packages::in_repository(&line, &scratch).await
    };
    verify_files(&query("--list").await?, "/usr/share/licenses/quorate/LICENSE")?;
    let requires = query("--requires").await?;
    for needed in ["postgresql15-server", "postgresql18-server", "libc.so.6(GLIBC_"] {
        ensure!(requires.contains(needed), "{needed} is not in {requires}");
    }
    let (post, preun) = (query("--qf '%{POSTIN}'").await?, query("--qf '%{PREUN}'").await?);
    ensure!(post.contains("groupadd") && preun.contains("systemctl stop"), "{post}\n{preun}");

    // Its scripts, in the order and with the arguments of an upgrade.
    let machine = site.machine("n1")?;
    let pid = machine.unit("MainPID").await?;
    for (script, argument) in [(&post, 2), (&preun, 1), (&query("--qf '%{POSTUN}'").await?, 1)] {
        machine.put("script", script.as_bytes())?;
        machine.run(&format!("sudo sh script {argument}")).await?;
    }
    ensure!(machine.unit("MainPID").await? == pid, "an upgrade of the .rpm restarts the daemon");
    machine.put("script", preun.as_bytes())?;
    machine.run("sudo sh script 0").await?;
    verify_idle(machine).await
}

fn verify_files(list: &str, licence: &str) -> anyhow::Result<()> {
    for file in FILES.into_iter().chain([licence]) {
        ensure!(list.lines().any(|line| line == file), "{file} is not in {list}");
    }
    Ok(())
}

async fn verify_idle(machine: &TestMachine) -> anyhow::Result<()> {
    let unit = (machine.unit("ActiveState").await?, machine.unit("UnitFileState").await?);
    ensure!(unit == ("inactive".into(), "disabled".into()), "the unit is {unit:?}");
    Ok(())
}
