//! The pages install, upgrade and maintenance, block by block, as the life of one cluster.

use super::cluster_view::{self, eventually, lines, wait_members};
use super::reader::Reader;
use anyhow::{Context, ensure};
use futures::future::try_join_all;
use quorate_integration::machines::{ManualPage, TestMachine, packages, with_machines};
use quorate_integration::upgrade::VERSION;

const THREE: [&str; 3] = ["n1", "n2", "n3"];
const FOUR: [&str; 4] = ["n1", "n2", "n3", "n4"];

#[test]
#[ignore = "make test-all"]
fn every_command_of_the_manual_works() {
    with_machines(&["n1", "n2", "n3", "n4", "new"], async |site| {
        let mut reader = Reader::new(site, site.machine("n3")?, ManualPage::read("install.md")?);
        install(&mut reader).await?;
        client_certificate(&mut reader).await?;

        let mut install_page = std::mem::replace(&mut reader.page, ManualPage::read("upgrade.md")?);
        upgrade(&mut reader).await?;
        reader.page.verify_all_taken()?;

        reader.page = ManualPage::read("maintenance.md")?;
        reader.follow("Log in").await?;
        reader.follow("Log in").await?;
        reader.follow("Check the cluster").await?;
        reader.follow("Check a certificate").await?;
        power_cut(&mut reader).await?;
        add_and_move(&mut reader).await?;
        restart(&mut reader).await?;
        crash(&mut reader).await?;
        change_address(&mut reader).await?;
        reader.follow_on("parameters.md", "Change max_connections").await?;
        lost_quorum(&mut reader).await?;
        replace_founder(&mut reader).await?;
        remove(&mut reader).await?;
        reader.page.verify_all_taken()?;

        std::mem::swap(&mut reader.page, &mut install_page);
        reader.follow("Uninstall").await?;
        reader.page.verify_all_taken()
    });
}

async fn install(reader: &mut Reader<'_>) -> anyhow::Result<()> {
    reader.follow("Install the package").await?;
    let built =
        std::fs::read_dir(reader.site.scratch().join("packages"))?.flatten().map(|entry| entry.path());
    let deb =
        built.into_iter().find(|path| path.extension().is_some_and(|e| e == "deb")).context("a .deb")?;
    try_join_all(reader.site.machines().iter().map(|machine| machine.put_package(&deb))).await?;
    reader.follow("Install the package").await?;
    reader.follow("Form the cluster").await?;
    reader.follow("Form the cluster").await?;
    wait_members(reader.desk, &THREE).await?;
    reader.follow("Form the cluster").await?;
    reader.follow("Create a database").await?;
    reader.check_data().await.map(drop)
}

async fn client_certificate(reader: &mut Reader<'_>) -> anyhow::Result<()> {
    // The operator's own authority and name server.
    let issue = "new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2'
        $new -subj /CN=company -keyout company.key -out company-ca.pem
        $new -subj /CN=db.example.com -CA company-ca.pem -CAkey company.key -keyout db.key -out db.pem \
            -addext subjectAltName=DNS:db.example.com -addext basicConstraints=CA:FALSE";
    reader.desk.run(issue).await?;
    for file in ["company-ca.pem", "db.pem", "db.key"] {
        let content = reader.desk.run(&format!("cat {file}")).await? + "\n";
        for name in THREE {
            reader.site.machine(name)?.put(file, content.as_bytes())?;
        }
    }
    for name in THREE {
        reader.site.machine(name)?.run("echo 10.0.0.1 db.example.com | sudo tee -a /etc/hosts").await?;
    }
    let heading = "Let clients verify the server";
    reader.follow(heading).await?;
    reader.follow(heading).await?;
    // The page restarts one node, and leaves the others to the reader.
    reader.follow(heading).await?;
    reader.check_data().await?;
    reader.follow(heading).await
}

async fn upgrade(reader: &mut Reader<'_>) -> anyhow::Result<()> {
    let package = packages::build("deb", 2, &reader.site.scratch().join("packages")).await?;
    for name in THREE {
        reader.site.machine(name)?.put_package(&package).await?;
    }
    let (machine, desk) = (reader.site.machine("n2")?, reader.desk);
    let programs = async || lines(desk, "SHOW UPGRADE", &["runs_installed", "state"]).await;
    let before = machine.unit("MainPID").await?;
    reader.follow("Upgrade Quorate").await?;
    ensure!(machine.run("dpkg-query -W quorate").await?.ends_with("-2"), "the package was not upgraded");
    ensure!(programs().await? == ["false settled"; 3], "the package restarted a daemon");
    reader.follow("Upgrade Quorate").await?;
    ensure!(programs().await? == ["true settled"; 3], "a daemon was not restarted");

    // A program that does not start must not end the unit.
    let broken = "[ $1 = --version ] && exec /usr/bin/quorate.good $1";
    machine.put("broken", format!("#!/bin/sh\n{broken}\n").as_bytes())?;
    machine
        .run("sudo mv /usr/bin/quorate /usr/bin/quorate.good && sudo install broken /usr/bin/quorate")
        .await?;
    let stopped = desk.attempt(&format!("sudo quorate upgrade --to {VERSION}")).await?;
    ensure!(stopped.code == Some(1) && stopped.stderr.contains("n2 went back"), "{stopped:?}");
    machine.run("sudo mv /usr/bin/quorate.good /usr/bin/quorate").await?;
    desk.run("sudo quorate admin 'FINISH UPGRADE'").await?;
    ensure!(machine.unit("MainPID").await? == before, "systemd has restarted the service");
    eventually("the status line follows the daemon", async || {
        let unit = (machine.unit("ActiveState").await?, machine.unit("StatusText").await?);
        ensure!(unit == ("active".into(), "serving".into()), "{unit:?}");
        Ok(())
    })
    .await?;
    reader.check_data().await.map(drop)
}

async fn power_cut(reader: &mut Reader<'_>) -> anyhow::Result<()> {
    let [n1, n2, n3] = THREE.map(|name| reader.site.machine(name));
    let (n1, n2, n3) = (n1?, n2?, n3?);
    try_join_all([n1, n2, n3].map(TestMachine::cut_power)).await?;
    n1.power_on().await?;
    eventually("n1 says whom it waits for", async || {
        let status = n1.unit("StatusText").await?;
        ensure!(status.contains("missing n2, n3"), "{status}");
        Ok(())
    })
    .await?;
    reader.follow_on("disaster-recovery.md", "All machines lost power").await?;
    ensure!(n1.attempt("sudo quorate health").await?.code == Some(3), "healthy without a majority");
    try_join_all([n2, n3].map(TestMachine::power_on)).await?;
    reader.check_data().await?;
    ensure!(n1.unit("NRestarts").await? == "0", "the daemon did not wait");
    Ok(())
}

async fn add_and_move(reader: &mut Reader<'_>) -> anyhow::Result<()> {
    reader.follow("Add a machine").await?;
    wait_members(reader.desk, &FOUR).await?;
    reader.put_primary_on("n1").await?;
    reader.follow("Switch over, or move a replica").await?;
    let nodes = reader.check_data().await?;
    ensure!(nodes == ["n2", "n1", "n4"], "{nodes:?}");
    Ok(())
}

async fn restart(reader: &mut Reader<'_>) -> anyhow::Result<()> {
    let n2 = reader.site.machine("n2")?;
    let count = async |desk, event: &str| {
        anyhow::Ok(lines(desk, "SHOW EVENTS", &["event"]).await?.iter().filter(|e| *e == event).count())
    };
    reader.put_primary_on("n2").await?;
    let before = (count(reader.desk, "switchover").await?, count(reader.desk, "failover").await?);
    reader.follow("Restart the daemon").await?;
    ensure!(n2.unit("Result").await? == "success", "the stop was not orderly");
    ensure!(n2.attempt("pgrep -x postgres").await?.code == Some(1), "an instance outlived the daemon");
    reader.follow("Restart the daemon").await?;
    ensure!(reader.check_data().await?[0] != "n2", "the primary stayed");
    let after = (count(reader.desk, "switchover").await?, count(reader.desk, "failover").await?);
    ensure!(after == (before.0 + 1, before.1), "switchovers and failovers: {before:?}, then {after:?}");
    Ok(())
}

/// The instances die with their daemon, and systemd starts it again.
async fn crash(reader: &mut Reader<'_>) -> anyhow::Result<()> {
    let n1 = reader.site.machine("n1")?;
    n1.run(&format!("sudo kill -KILL {}", n1.unit("MainPID").await?)).await?;
    eventually("systemd restarts the daemon", async || {
        ensure!(n1.unit("NRestarts").await? == "1", "no restart");
        n1.run("quorate health").await
    })
    .await?;
    wait_members(reader.desk, &FOUR).await?;
    reader.check_data().await.map(drop)
}

async fn change_address(reader: &mut Reader<'_>) -> anyhow::Result<()> {
    reader.site.machine("n2")?.readdress("10.0.0.12").await?;
    reader.follow("Change an address").await?;
    eventually("the others learn the address", async || {
        let nodes = lines(reader.desk, "SHOW NODES", &["node", "address", "state"]).await?;
        ensure!(nodes.iter().any(|line| line == "n2 10.0.0.12:6632 alive"), "{nodes:?}");
        Ok(())
    })
    .await?;
    // Before its restart, n2 heard nobody and suspected all.
    wait_members(reader.desk, &FOUR).await?;
    eventually("its certificate names the address", async || {
        let check =
            "sudo openssl x509 -in /etc/quorate/tls/node.pem -noout -ext subjectAltName | grep -F 10.0.0.12";
        reader.site.machine("n2")?.run(check).await.map(drop)
    })
    .await?;
    reader.check_data().await.map(drop)
}

/// Loses the primary and a secondary, of which only one votes in the map.
async fn lost_quorum(reader: &mut Reader<'_>) -> anyhow::Result<()> {
    let voters = cluster_view::voters(reader.desk).await?;
    let learner =
        FOUR.into_iter().find(|name| !voters.iter().any(|voter| voter == name)).context("a learner")?;
    reader.put_primary_on(learner).await?;
    let nodes = reader.check_data().await?;
    // The survivor must have every row, for the later checks.
    eventually("the secondaries catch up", async || {
        let mut positions = lines(reader.desk, "SHOW REPLICAS", &["flush_lsn"]).await?;
        positions.dedup();
        ensure!(positions.len() == 1, "{positions:?}");
        Ok(())
    })
    .await?;
    let lost = [reader.site.machine(&nodes[0])?, reader.site.machine(&nodes[1])?];
    let desk = std::mem::replace(&mut reader.desk, reader.site.machine(&nodes[2])?);
    try_join_all(lost.map(TestMachine::cut_power)).await?;
    eventually("the database cannot elect", async || {
        let phase = lines(reader.desk, "SHOW DATABASES", &["phase"]).await?;
        ensure!(phase == ["electing"] || phase == ["quorum lost"], "{phase:?}");
        Ok(())
    })
    .await?;
    let removal = reader.desk.attempt(&format!("sudo quorate remove {} --detach", nodes[0])).await?;
    eprintln!("{}", removal.shown());
    ensure!(removal.code == Some(1) && removal.stderr.contains("acme.shop"), "a needed node: {removal:?}");
    reader.follow_on("disaster-recovery.md", "A database has lost its quorum").await?;
    try_join_all(lost.map(TestMachine::power_on)).await?;
    let replicas = lines(reader.desk, "SHOW REPLICAS", &["state", "replica"]).await?;
    let quarantined: Vec<&str> =
        replicas.iter().filter_map(|line| line.strip_prefix("quarantined ")).collect();
    ensure!(quarantined.len() == 2, "{replicas:?}");
    for replica in quarantined {
        reader.desk.run(&format!("sudo quorate admin 'DROP REPLICA acme.shop {replica}'")).await?;
    }
    reader.desk = desk;
    wait_members(reader.desk, &FOUR).await?;
    reader.check_data().await.map(drop)
}

/// The machine that made the authority's key is lost for good, with the primary on it.
async fn replace_founder(reader: &mut Reader<'_>) -> anyhow::Result<()> {
    reader.put_primary_on("n1").await?;
    reader.check_data().await?;
    reader.site.machine("n1")?.cut_power().await?;
    eventually("n1 is down and the database open", async || {
        let nodes = lines(reader.desk, "SHOW NODES", &["node", "state"]).await?;
        let database = lines(reader.desk, "SHOW DATABASES", &["phase", "open"]).await?;
        ensure!(nodes[0] == "n1 down" && database == ["stable true"], "{nodes:?}, {database:?}");
        Ok(())
    })
    .await?;
    reader.follow("Replace a machine").await?;
    wait_members(reader.desk, &FOUR).await?;
    let nodes = lines(reader.desk, "SHOW NODES", &["node", "address", "fault_domain"]).await?;
    let address = reader.site.machine("new")?.address();
    ensure!(nodes[0] == format!("n1 {address}:6632 rack1"), "{nodes:?}");
    reader.put_primary_on("n1").await?;
    reader.check_data().await.map(drop)
}

async fn remove(reader: &mut Reader<'_>) -> anyhow::Result<()> {
    let n4 = reader.site.machine("n4")?;
    reader.put_primary_on("n4").await?;
    reader.follow("Remove a machine").await?;
    wait_members(reader.desk, &THREE).await?;
    eventually("the removed daemon ends and is not restarted", async || {
        let unit = (n4.unit("ActiveState").await?, n4.unit("ExecMainStatus").await?);
        ensure!(unit == ("failed".into(), "78".into()), "{unit:?}");
        Ok(())
    })
    .await?;
    reader.follow("Remove a machine").await?;
    reader.check_data().await.map(drop)
}
