//! Promise: PostgreSQL's parameters reach every replica without an error at a client, a value that prevents a start is
//! rolled back, the log tells a DBA what went wrong, and WAL can have its own disk.

use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::ledger::{LedgerPlan, Style};
use quorate_integration::{
    AdminClient, Cluster, ClusterOptions, DEMO_DATABASE, Ledger, backups, copies, driver, logs, nemesis,
    wait, with_cluster,
};

#[test]
#[ignore = "make test-all"]
fn neither_a_rolled_back_value_nor_outdated_limits_break_a_restore() {
    with_cluster(ClusterOptions { nodes: 3, archive: true, ..ClusterOptions::default() }, async |cluster| {
        let admin = cluster.admin().await?;
        admin.rows("ALTER DATABASE demo.app SET shared_preload_libraries = 'absent'").await?;
        admin.until_row("SHOW STATUS", &[("code", "parameter_rolled_back")], HEAL_LIMIT).await?;
        backups::wait_state(&admin, DEMO_DATABASE, "ok").await?;
        admin.run_operation("RESTORE DATABASE demo.app TO demo.copy", HEAL_LIMIT).await?;
        cluster.wait_healthy("demo.copy", 3, HEAL_LIMIT).await?;

        admin.run_operation("CREATE DATABASE demo.old SET (cpu = 0.2)", HEAL_LIMIT).await?;
        backups::wait_state(&admin, "demo.old", "ok").await?;
        admin.run_operation("DROP DATABASE demo.old", HEAL_LIMIT).await?;
        admin.rows("ALTER SERVER demo SET cpu_max = 0.1").await?;
        admin.rows_within("RESTORE DROPPED DATABASE demo.old", HEAL_LIMIT).await?;
        let notices = admin.session.take_notices();
        ensure!(
            notices.iter().any(|notice| notice.message().contains("not have its own limits")),
            "{notices:?}"
        );
        admin.rows("ALTER SERVER demo RESET cpu_max").await?;
        cluster.wait_healthy("demo.old", 3, HEAL_LIMIT).await.map(drop)
    });
}

#[test]
fn a_database_is_tuned_under_load() {
    with_cluster(ClusterOptions { nodes: 3, ..ClusterOptions::default() }, async |cluster| {
        let before = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let ports: Vec<_> = cluster.nodes().iter().map(|n| n.app()).collect();
        let ledger = Ledger::begin(LedgerPlan::over(&ports, 3).styled(&Style::STATELESS)).await?;

        set(cluster, "max_wal_size = '3GB'", "max_wal_size", "applied", "3GB").await?;
        let after = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        ensure!(after.row.epoch == before.row.epoch, "a reload was enough: {after:?}");

        set(cluster, "(memory = '256MB', max_connections = 60)", "shared_buffers", "applied", "64MB").await?;
        let after = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        ensure!(copies::agree(&after, "SHOW max_wal_size").await? == "3GB", "memory replaced a value");
        let admin = cluster.admin().await?;
        admin
            .until_row(
                "SHOW PARAMETERS",
                &[("parameter", "max_connections"), ("state", "applied")],
                HEAL_LIMIT,
            )
            .await?;

        let tuned = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        set(
            cluster,
            "shared_preload_libraries = 'absent'",
            "shared_preload_libraries",
            "rolled back",
            "pg_stat_statements",
        )
        .await?;
        let after = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        ensure!(after.primary()?.pid == tuned.primary()?.pid, "the primary was restarted: {after:?}");

        let verdict = copies::close(cluster, ledger).await?;
        let errors = verdict.failed_count() + verdict.unknown_count() + verdict.dropped.len();
        ensure!(errors == 0, "clients noticed: {verdict}");
        check_log(cluster).await?;
        check_alter_system(cluster).await
    });
}

/// Waits for the state of the parameter `name`, and checks what all instances run with.
async fn set(cluster: &Cluster, change: &str, name: &str, state: &str, running: &str) -> anyhow::Result<()> {
    let admin = cluster.admin().await?;
    admin.rows(&format!("ALTER DATABASE {DEMO_DATABASE} SET {change}")).await?;
    let row =
        admin.until_row("SHOW PARAMETERS", &[("parameter", name), ("state", state)], HEAL_LIMIT).await?;
    eprintln!("{change}: {row:?}");
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let found = copies::agree(&view, &format!("SHOW {name}")).await?;
    ensure!(found == running, "instances run with {name} = {found}");
    Ok(())
}

async fn check_log(cluster: &Cluster) -> anyhow::Result<()> {
    let session = cluster.nodes()[0].app().session().await?;
    let logged = || -> String {
        logs::find(cluster.directory()).iter().filter_map(|log| std::fs::read_to_string(log).ok()).collect()
    };
    let until = async |text: &str| wait::until_true(text, HEAL_LIMIT, || logged().contains(text)).await;
    ensure!(session.run("SELECT 'secret'::int").await.is_err(), "the text is a number");
    let damage = "DO $$ BEGIN RAISE data_corrupted USING MESSAGE = 'bad page', DETAIL = 'secret'; END $$";
    ensure!(session.run(damage).await.is_err(), "no error was raised");
    until("sqlstate=XX001 session ERROR:  bad page").await?;
    ensure!(!logged().contains("secret"), "the log quotes the tenant");

    let all = "(log_min_messages = 'error', log_min_duration_statement = '200ms')";
    set(cluster, all, "log_min_duration_statement", "applied", "200ms").await?;
    ensure!(session.run("SELECT 'asked for'::int").await.is_err(), "the text is a number");
    session.run("SELECT pg_sleep(0.25)").await?;
    until("STATEMENT:  SELECT 'asked for'::int").await?;
    until("statement: SELECT pg_sleep(0.25)").await?;
    let log = logged();
    let line = log.lines().find(|line| line.contains("pg_sleep(0.25)")).context("no line")?;
    ensure!(line.contains("user=demo,"), "it names no role: {line}");
    Ok(())
}

async fn check_alter_system(cluster: &Cluster) -> anyhow::Result<()> {
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let admin = AdminClient::open([cluster.node(&view.primary()?.node)?]).await?;
    let grant = admin.rows(&format!("GRANT SUPERUSER ON {DEMO_DATABASE} REASON 'a test'")).await?;
    let said =
        driver::psql(&grant[0].text("url")?, "ALTER SYSTEM SET work_mem = '9MB';", HEAL_LIMIT).await?.err;
    ensure!(said.contains("reaches no other replica") || said.contains("not allowed"), "it said {said:?}");
    set(cluster, "work_mem = '7MB'", "work_mem", "applied", "7MB").await
}

#[test]
#[ignore = "make test-all"]
fn wal_has_its_own_directory_through_a_move_a_rewind_and_a_rebuild() {
    with_cluster(ClusterOptions { nodes: 3, ..ClusterOptions::default() }, async |cluster| {
        let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let node = cluster.node(&view.secondaries().next().context("no secondary")?.node)?.clone();
        let ports: Vec<_> = cluster.others(&node.name).iter().map(|n| n.app()).collect();
        let ledger = Ledger::begin(LedgerPlan::over(&ports, 2).styled(&Style::STATELESS)).await?;
        let disk = cluster.directory().join("wal");
        std::fs::create_dir(&disk)?;
        cluster.stop_node(&node.name).await?;
        std::fs::write(
            &node.config,
            format!("wal_dir = {disk:?}\n{}", std::fs::read_to_string(&node.config)?),
        )?;
        cluster.start_node(&node.name).await?;
        let replica_there = async || {
            let view = cluster.wait_caught_up(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
            let replica = view.replicas.into_iter().find(|r| r.node == node.name).context("no replica")?;
            let wal = replica.data_directory.join("pg_wal").canonicalize()?;
            ensure!(wal.starts_with(&disk), "the WAL is in {}", wal.display());
            Ok(replica)
        };
        let moved = replica_there().await?;

        let switchover = format!("SWITCHOVER DATABASE {DEMO_DATABASE} TO {}", node.name);
        cluster.admin().await?.run_operation(&switchover, HEAL_LIMIT).await?;
        let paused = nemesis::pause_node(cluster, &node.name, nemesis::Pause::Whole)?;
        cluster.wait_failover(DEMO_DATABASE, &node.name, HEAL_LIMIT).await?;
        paused.undo()?;
        let back = replica_there().await?;
        ensure!(back.replica == moved.replica, "it was copied again: {back:?}");
        ensure!(std::fs::read_dir(&disk)?.count() == 1, "the rewind has left its links to the WAL");

        nemesis::lose_disk(&back)?;
        wait::until("a new replica", HEAL_LIMIT, async || {
            let new = replica_there().await?;
            Ok(if new.replica == back.replica { Err(new) } else { Ok(()) })
        })
        .await?;
        copies::close(cluster, ledger).await.map(drop)
    });
}
