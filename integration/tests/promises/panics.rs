//! Promise: a task that panics or hangs on any node shows in the status and the metrics, and the end of a critical task
//! ends its daemon. The harness fails a test in which a daemon has panicked.

use anyhow::{Context, ensure};
use quorate_integration::cluster::{HEAL_LIMIT, Node};
use quorate_integration::driver::http_get;
use quorate_integration::{
    AdminClient, Cluster, ClusterOptions, DEMO_DATABASE, failpoints, harness, scratch, size, wait,
    with_cluster,
};
use std::collections::BTreeSet;

const COORDINATOR: &str = "coordinator.decide";

#[test]
fn planted_faults_are_reported_and_fail_the_stop_of_their_cluster() -> anyhow::Result<()> {
    harness::block_on(async {
        // A debug build stalls for seconds to print its first backtrace, and its primary would fail over.
        let environment = vec![("RUST_BACKTRACE", "0".to_owned())];
        let options = ClusterOptions { nodes: 3, failpoints: true, environment, ..ClusterOptions::default() };
        let mut cluster = Cluster::start_in(scratch::for_tests(), options).await?;
        plant_faults(&mut cluster).await.inspect_err(|_| cluster.show_logs())?;
        let error = cluster.stop_demo().await.unwrap_err().to_string();
        ensure!(error.contains("has a panic") && error.contains("planted"), "{error}");
        Ok(())
    })
}

/// As on a node that is too busy to get to a new database within the time that its logins wait.
#[test]
fn a_new_database_whose_first_sync_hangs_has_its_functions_and_rights() {
    with_cluster(
        ClusterOptions { nodes: 1, failpoints: true, ..ClusterOptions::default() },
        async |cluster| {
            let admin = cluster.admin().await?;
            admin.rows(&failpoint("tenancy.follow_primaries", "hang")).await?;
            until_problem(&admin, &cluster.nodes()[0], "task_stuck", "tenancy.follow_primaries").await?;
            admin.run_operation("CREATE DATABASE demo.late", HEAL_LIMIT).await?;
            let session = cluster.nodes()[0].app().with_database("late").session().await?;
            // This comes first, because CREATE ROLE causes a sync of its own.
            session.run("SET session_replication_role = replica").await?;
            session.run("CREATE ROLE reader").await?;
            ensure!(session.value("SELECT to_regrole('reader')").await?.as_deref() == Some("reader"));
            Ok(())
        },
    );
}

async fn plant_faults(cluster: &mut Cluster) -> anyhow::Result<()> {
    let primary = primary_node(cluster).await?;
    let observer = AdminClient::open(&cluster.others(&primary.name)).await?;
    observer.until_row("SHOW STATUS", &[("state", "healthy")], HEAL_LIMIT).await?;
    primary.app().session().await?.run("CREATE TABLE survived (task text)").await?;
    ordinary_tasks_restart(&primary, &observer).await?;

    let leader = observer.until_row("SHOW NODES", &[("raft", "leader")], HEAL_LIMIT).await?;
    let leader = cluster.node(&leader.text("node")?)?.clone();
    hangs_show_as_stuck(&leader, &observer).await?;
    let tasks = observer.rows("SHOW TASKS").await?;
    ends_its_daemon(cluster, &leader, COORDINATOR).await?;
    let demo_log = std::fs::read_to_string(cluster.directory().join("demo-1.out"))?;
    ensure!(demo_log.contains("exit status: 70"), "{demo_log}");
    if size::is_full() {
        let mut tested = BTreeSet::from([COORDINATOR.to_owned()]);
        for row in tasks {
            let task = row.text("task")?;
            if row.boolean("critical")? && tested.insert(task.clone()) {
                let found =
                    cluster.admin().await?.until_row("SHOW TASKS", &[("task", &task)], HEAL_LIMIT).await?;
                let node = cluster.node(&found.text("node")?)?.clone();
                ends_its_daemon(cluster, &node, &task).await.context(task)?;
            }
        }
        eprintln!("critical tasks: {tested:?}");
    }
    Ok(())
}

async fn primary_node(cluster: &Cluster) -> anyhow::Result<Node> {
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    cluster.node(&view.primary()?.node).cloned()
}

fn failpoint(task: &str, action: &str) -> String {
    format!("FAILPOINT 'task::{task}' '{action}'")
}

async fn until_problem(admin: &AdminClient, node: &Node, code: &str, task: &str) -> anyhow::Result<()> {
    admin
        .until_row("SHOW STATUS", &[("name", &node.name), ("code", code), ("detail", task)], HEAL_LIMIT)
        .await
        .map(drop)
}

async fn ordinary_tasks_restart(node: &Node, observer: &AdminClient) -> anyhow::Result<()> {
    let admin = AdminClient::open([node]).await?;
    admin.expect_error(&failpoint("no.such_task", "panic")).await?;
    // Tasks come and go, so this goes on until all that are listed have panicked and run again.
    let panicked = wait::until("every ordinary task has panicked", HEAL_LIMIT, async || {
        let mut spared = BTreeSet::new();
        let mut pending = BTreeSet::new();
        let mut all = BTreeSet::new();
        for row in observer.rows("SHOW TASKS").await? {
            if row.text("node")? != node.name || row.boolean("critical")? {
                continue;
            }
            let task = row.text("task")?;
            let is_paused = row.text("activity")? == "idle"
                && row.optional("last_result")?.is_some_and(|result| result.contains("planted"));
            spared.extend((row.text("state")? != "panicked").then(|| task.clone()));
            pending.extend(is_paused.then(|| task.clone()));
            all.insert(task);
        }
        for task in &spared {
            // The task may have ended since it was listed.
            let _ = admin.rows(&failpoint(task, "panic")).await;
        }
        pending.extend(spared);
        Ok(if pending.is_empty() { Ok(all) } else { Err(pending) })
    })
    .await?;
    eprintln!("ordinary tasks: {panicked:?}");
    ensure!(panicked.contains("governor.cycle") && panicked.contains("tenancy.sync_roles"));

    until_problem(observer, node, "task_panicked", "governor.cycle").await?;
    let status = observer.rows("SHOW STATUS").await?;
    ensure!(status[0].text("state")? != "healthy", "{status:?}");
    let (_, metrics) = http_get(node.http, "/metrics").await?;
    for task in panicked {
        let is_reported = status.iter().any(|row| {
            row.text("code").is_ok_and(|code| code == "task_panicked")
                && row.text("detail").is_ok_and(|detail| detail.contains(&format!(" {task} ")))
        });
        ensure!(is_reported, "{task}: {status:?}");
        ensure!(metrics.contains(&format!("quorate_task_panics_total{{task=\"{task}\"}}")), "{task}");
        ensure!(metrics.contains(&format!("quorate_tasks{{task=\"{task}\",state=\"panicked\"}}")), "{task}");
    }
    Ok(())
}

async fn hangs_show_as_stuck(node: &Node, observer: &AdminClient) -> anyhow::Result<()> {
    let admin = AdminClient::open([node]).await?;
    admin.rows(&failpoint("fleet.reconcile", "hang")).await?;
    until_problem(observer, node, "task_stuck", "fleet.reconcile").await?;
    let (_, metrics) = http_get(node.http, "/metrics").await?;
    ensure!(metrics.contains("quorate_tasks{task=\"fleet.reconcile\",state=\"stuck\"} 1"));
    let (_, health) = http_get(node.http, "/healthz").await?;
    ensure!(!health.contains("stuck"), "{health}");

    admin.rows(&failpoint("node.handle_signals", "hang")).await?;
    until_problem(observer, node, "critical_task_stuck", "node.handle_signals").await?;
    let (status, health) = http_get(node.http, "/healthz").await?;
    ensure!(status == 503 && health.contains("node.handle_signals"), "{status} {health}");
    Ok(())
}

async fn ends_its_daemon(cluster: &mut Cluster, node: &Node, task: &str) -> anyhow::Result<()> {
    let others = cluster.others(&node.name);
    let observer = AdminClient::open(&others).await?;
    let admin = AdminClient::open([node]).await?;
    // The daemon may end before it answers.
    let answer = admin.rows(&failpoint(task, "panic")).await;
    failpoints::wait_dead(cluster, node, task).await.with_context(|| format!("{answer:?}"))?;
    observer.until_row("SHOW TASKS", &[("node", &node.name), ("state", "no answer")], HEAL_LIMIT).await?;
    let session = others[0].app().session().await?;
    session.run(&format!("INSERT INTO survived VALUES ('{task}')")).await?;
    cluster.start_node(&node.name).await?;
    until_problem(&observer, node, "daemon_restarted", task).await?;
    primary_node(cluster).await.map(drop)
}
