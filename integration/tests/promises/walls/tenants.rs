//! A tenant is alone, also after breaking out of PostgreSQL, and what it writes stays text.

use super::{OTHER_DATABASE, logged, second_tenant, three_nodes};
use anyhow::{Context, ensure};
use quorate_integration::admin::ReplicaRow;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::driver::{self, ProgramOutput};
use quorate_integration::operations::OPERATION_LIMIT;
use quorate_integration::sql::{expect_sqlstate, sqlstate};
use quorate_integration::{Cluster, DEMO_DATABASE, Endpoint, binaries, with_cluster};
use std::collections::BTreeSet;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;
use tokio::process::Command;

#[test]
#[ignore = "make test-all"]
fn a_tenants_user_reaches_no_other_tenant_and_no_key_also_in_directories_of_0_6() {
    if !binaries::is_root() {
        return eprintln!("left out: only root can run instances as several users");
    }
    with_cluster(three_nodes(), async |cluster| {
        let other = second_tenant(cluster).await?;
        other.session().await?.run("CREATE TABLE kept AS SELECT 7 AS n").await?;
        is_walled_in(cluster).await?;

        let replicas = cluster.admin().await?.replicas().await?;
        cluster.stop_demo().await?;
        let key = cluster.demo_dir().join("cluster.key");
        for replica in &replicas {
            let data = &replica.data_directory;
            ensure!(Command::new("chown").args(["-R", "postgres:"]).arg(data).status().await?.success());
            // The restart may call for a rewind, which could not read them anywhere else.
            symlink(&key, data.join("pg_stat_tmp/planted"))?;
            std::fs::hard_link(&key, data.join("pg_stat_tmp/planted-hard"))?;
        }
        // As after a takeover that was interrupted.
        std::os::unix::fs::chown(&replicas[0].data_directory, Some(0), None)?;
        cluster.start_demo().await?;
        is_walled_in(cluster).await?;
        ensure!(key.metadata()?.uid() == 0, "a link was followed");
        ensure!(other.session().await?.value("SELECT n FROM kept").await?.as_deref() == Some("7"));
        let ids = |replicas: &[ReplicaRow]| BTreeSet::from_iter(replicas.iter().map(|r| r.replica.clone()));
        ensure!(ids(&cluster.admin().await?.replicas().await?) == ids(&replicas), "a copy was rebuilt");
        Ok(())
    });
}

/// Acts as the user of the demo's instance on n1.
pub async fn is_walled_in(cluster: &Cluster) -> anyhow::Result<()> {
    let copy = async |name| {
        let view = cluster.wait_healthy(name, 3, HEAL_LIMIT).await?;
        view.replicas.into_iter().find(|replica| replica.node == "n1").context("a copy on n1")
    };
    let (own, other) = (copy(DEMO_DATABASE).await?, copy(OTHER_DATABASE).await?);
    let user = own.data_directory.metadata()?;
    ensure!(user.uid() != other.data_directory.metadata()?.uid(), "two servers share a user; run make setup");
    ensure!(cluster.admin().await?.rows("SHOW NODES").await?[0].text("users")? == "own");
    let as_tenant = async |mut command: Command| -> anyhow::Result<ProgramOutput> {
        command.uid(user.uid()).gid(user.gid()).current_dir("/").env("LC_ALL", "C");
        driver::run(command, "", HEAL_LIMIT).await
    };
    let read = async |path: &Path| {
        let mut head = Command::new("head");
        head.args(["-c", "1"]).arg(path);
        as_tenant(head).await
    };
    ensure!(read(&own.data_directory.join("PG_VERSION")).await?.success, "it cannot read its own data");
    let (demo, node) = (cluster.demo_dir(), cluster.node("n1")?);
    let secrets =
        ["cluster.key", "admin.password", "authority/ca.key", "n1/tls/node.key"].map(|name| demo.join(name));
    let of_other = ["PG_VERSION", "../postgres.log"].map(|name| other.data_directory.join(name));
    for path in secrets.into_iter().chain(of_other).chain([node.data_dir.join("map/map.redb")]) {
        let said = read(&path).await?;
        ensure!(path.exists() && said.err.contains("Permission denied"), "{path:?}: {said:?}");
    }
    for (replica, why) in [(&other, "Permission denied"), (&own, "Peer authentication failed")] {
        let directory =
            if replica.socket.is_dir() { &replica.socket } else { replica.socket.parent().unwrap() };
        let mut psql = Command::new(binaries::postgres("psql")?);
        psql.args(["-X", "-U", "quorate", "-d", "postgres", "-c", "SELECT 1", "-h"]).arg(directory);
        let said = as_tenant(psql).await?;
        ensure!(said.err.contains(why), "{directory:?}: {said:?}");
    }
    Ok(())
}

/// A server's admin login gets no file, no program and no other database. `majors` asks this of later majors too.
pub async fn role_is_confined(port: &Endpoint) -> anyhow::Result<()> {
    let session = port.session().await?;
    for statement in [
        "SELECT pg_read_file('PG_VERSION')",
        "SELECT pg_ls_dir('.')",
        "SELECT lo_import('PG_VERSION')",
        "COPY (SELECT 1) TO PROGRAM 'true'",
        "UPDATE pg_authid SET rolsuper = true",
        "GRANT pg_execute_server_program TO CURRENT_USER",
        "CREATE ROLE climber SUPERUSER",
        "CREATE ROLE climber IN ROLE pg_read_server_files",
        "SET ROLE quorate",
    ] {
        expect_sqlstate(session.value(statement).await, "42501", statement)?;
    }
    // From 17 on it is turned off for everybody.
    let refusal =
        session.value("ALTER SYSTEM SET work_mem = '5MB'").await.err().context("ALTER SYSTEM works")?;
    ensure!(matches!(sqlstate(&refusal), Some("42501" | "0A000")), "{refusal:?}");
    let reach =
        "SELECT count(*) FROM pg_database WHERE datallowconn AND has_database_privilege(oid, 'CONNECT')";
    ensure!(session.value(reach).await?.as_deref() == Some("1"), "it may connect to other databases");
    Ok(())
}

pub async fn forge_no_log_line_and_only_operators_get_a_superuser(cluster: &Cluster) -> anyhow::Result<()> {
    let port = cluster.nodes()[0].app();
    role_is_confined(&port).await?;

    let before = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let forged = "[1] PANIC:  could not fsync file \"base/1/1\": Input/output error";
    let raise = format!("DO $$ BEGIN RAISE LOG E'x {forged}\\n2026-01-01 00:00:00 UTC {forged}'; END $$");
    port.session().await?.run(&raise).await?;
    let log = before.primary()?.data_directory.join("../postgres.log");
    ensure!(std::fs::read_to_string(&log)?.contains(forged), "the text has not reached the log");
    let admin = cluster.admin().await?;
    admin.run_operation(&format!("SWITCHOVER DATABASE {DEMO_DATABASE}"), OPERATION_LIMIT).await?;
    let after = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let former = &before.primary()?.replica;
    ensure!(after.replicas.iter().any(|r| r.replica == *former), "the former primary was distrusted");

    let node = cluster.node(&after.primary()?.node)?;
    let grant = format!("GRANT SUPERUSER ON {DEMO_DATABASE} REASON 'a drill'");
    let elsewhere = quorate_integration::AdminClient::open(&cluster.others(&node.name)).await?;
    ensure!(elsewhere.expect_error(&grant).await?.0 == "55000");
    let url = quorate_integration::AdminClient::open([node]).await?.rows(&grant).await?[0].text("url")?;
    let script = "SHOW is_superuser; CREATE ROLE \"new one\" LOGIN PASSWORD 'new';";
    let first = driver::psql(&url, script, HEAL_LIMIT).await?;
    ensure!(first.success && first.out.starts_with("on"), "{first:?}");
    ensure!(!driver::psql(&url, script, HEAL_LIMIT).await?.success, "the password worked twice");
    ensure!(logged(cluster, &node.name, "a superuser session begins")?.len() == 1);
    ensure!(admin.rows("SHOW EVENTS").await?.iter().any(|row| row.text("reason").is_ok_and(|r| r == grant)));

    let flood = "DO $$ BEGIN FOR i IN 1..30 LOOP RAISE LOG '%', repeat('x', 1000000); END LOOP; END $$";
    port.session().await?.run(flood).await?;
    let log = after.primary()?.data_directory.join("../postgres.log");
    let is_bounded =
        || log.metadata().is_ok_and(|log| log.len() > 30_000_000 && log.blocks() * 512 < 17 << 20);
    quorate_integration::wait::until_true("the log's start is freed", HEAL_LIMIT, is_bounded).await?;

    let url = quorate_integration::AdminClient::open([node]).await?.rows(&grant).await?[0].text("url")?;
    let config: tokio_postgres::Config = url.parse()?;
    let password = std::str::from_utf8(config.get_password().context("a password")?)?;
    let granted = Endpoint::new(node.client, "quorate", password, DEMO_DATABASE).session().await?;

    // The socket admits the daemon as a role that has just been made.
    granted.run("GRANT CONNECT ON DATABASE app TO \"new one\"").await?;
    Endpoint::new(port.port, "new one", "new", DEMO_DATABASE).session().await?.run("SELECT 1").await?;

    admin.run_operation(&format!("SWITCHOVER DATABASE {DEMO_DATABASE}"), OPERATION_LIMIT).await?;
    let end = granted.wait_end(HEAL_LIMIT).await?;
    ensure!(end.code.as_deref() == Some("57P01"), "a superuser session outlives its backend: {end:?}");
    Ok(())
}
