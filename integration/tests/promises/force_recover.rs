//! Promise: only an operator can give up data. With two of three replicas lost, `EXPLAIN FAILOVER` shows why
//! none can take over. `FORCE RECOVER` continues with the third, read-only until a second exists. The lost
//! replicas are quarantined and never count again.

use anyhow::{Context, ensure};
use quorate_integration::cluster::{HEAL_LIMIT, Node};
use quorate_integration::ledger::LedgerPlan;
use quorate_integration::{
    AdminClient, ClusterOptions, DEMO_DATABASE, Endpoint, Ledger, leftovers, nemesis, operations, wait,
    with_cluster,
};
use std::collections::BTreeSet;
use std::time::Duration;

const LOST_LIMIT: Duration = Duration::from_secs(40);
const OPERATION_LIMIT: Duration = Duration::from_secs(90);

#[test]
fn only_an_operator_can_give_up_data() {
    // Five nodes: with two of them lost, the map keeps its majority and a second copy finds a place.
    with_cluster(ClusterOptions { nodes: 5, ..ClusterOptions::default() }, async |cluster| {
        let before = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let admin = cluster.admin().await?;
        let force = format!("FORCE RECOVER DATABASE {DEMO_DATABASE} ACCEPT DATA LOSS");
        let (code, reply) = admin.expect_error(&force).await?;
        ensure!(code == "55000" && reply.contains("nothing is lost"), "a healthy database: {reply}");
        let rows = admin.rows(&format!("EXPLAIN FAILOVER {DEMO_DATABASE}")).await?;
        let leaders = rows.iter().filter(|r| r.boolean("could_lead").unwrap_or(false)).count();
        ensure!(rows.len() == 3 && leaders >= 2, "the primary, and who would take over: {rows:?}");

        let ports: Vec<Endpoint> = cluster.nodes().iter().map(Node::app).collect();
        let ledger = Ledger::begin(LedgerPlan::over(&ports, 4)).await?;
        ledger.progress(100, Duration::from_secs(20)).await?;
        ledger.end(&ports[0]).await?.verify()?;

        let survivor = before.secondaries().next().context("a secondary")?.clone();
        let lost: Vec<String> =
            before.replicas.iter().filter(|r| r.node != survivor.node).map(|r| r.node.clone()).collect();
        nemesis::kill_nodes(cluster, &lost)?;
        let alive: Vec<Node> = cluster.nodes().iter().filter(|n| !lost.contains(&n.name)).cloned().collect();
        check_cancellation(&alive, &force).await?;
        let lost_phase = wait::until("quorum lost", LOST_LIMIT, async || {
            let row = AdminClient::open(&alive).await?.database(DEMO_DATABASE).await?.row;
            Ok(if row.phase == "quorum lost" { Ok(row) } else { Err(row) })
        })
        .await?;
        let admin = AdminClient::open(&alive).await?;
        let rows = admin.rows(&format!("EXPLAIN FAILOVER {DEMO_DATABASE}")).await?;
        ensure!(rows.iter().all(|r| !r.boolean("could_lead").unwrap_or(true)), "{rows:?}");

        admin.run_operation(&format!("{force} CANDIDATE {}", survivor.node), OPERATION_LIMIT).await?;
        let view = admin.database(DEMO_DATABASE).await?;
        ensure!(view.primary()?.replica == survivor.replica, "{view:?}");
        ensure!(view.row.epoch.starts_with("1.") && lost_phase.epoch.starts_with("0."), "{:?}", view.row);
        let aside: BTreeSet<&str> =
            view.replicas.iter().filter(|r| r.state == "quarantined").map(|r| r.node.as_str()).collect();
        ensure!(aside == lost.iter().map(String::as_str).collect(), "{view:?}");
        read_only_or_open(&alive).await?;

        // Commits resume with a second replica.
        let port = alive[0].app();
        wait::until("commits are acknowledged again", HEAL_LIMIT, async || {
            let session = port.session().await?;
            Ok(session.run("INSERT INTO ledger VALUES (77, 1)").await.map_err(|e| format!("{e:#}")))
        })
        .await?;

        // Returning replicas are kept, but neither started nor counted, until they are dropped.
        for node in &lost {
            cluster.start_node(node).await?;
        }
        let admin = cluster.admin().await?;
        let view = wait::until("three copies beside the lost", HEAL_LIMIT, async || {
            let view = admin.database(DEMO_DATABASE).await?;
            let healthy = view.replicas.iter().filter(|r| r.is_healthy()).count();
            Ok(if healthy == 3 && view.row.open { Ok(view) } else { Err(view) })
        })
        .await?;
        for replica in view.replicas.iter().filter(|r| r.state == "quarantined") {
            ensure!(replica.pid.is_none() && replica.role == "learner", "{replica:?}");
            let node = cluster.node(&replica.node)?;
            let kept = node.data_dir.join("replicas").join(&replica.replica).join("data/PG_VERSION");
            ensure!(kept.is_file(), "{} is not kept for salvage", kept.display());
        }
        let healthy = view.secondaries().next().context("a secondary")?.replica.clone();
        let (code, _) = admin.expect_error(&format!("DROP REPLICA {DEMO_DATABASE} {healthy}")).await?;
        ensure!(code == "55000", "a copy that counts was dropped");
        for replica in view.replicas.iter().filter(|r| r.state == "quarantined") {
            admin.rows(&format!("DROP REPLICA {DEMO_DATABASE} {}", replica.replica)).await?;
        }
        cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        leftovers::wait_clean(cluster).await?;
        events(&admin).await
    });
}

/// A recovery that is cancelled while it still polls the replicas gives up nothing.
async fn check_cancellation(alive: &[Node], force: &str) -> anyhow::Result<()> {
    let electing = wait::until("an election", LOST_LIMIT, async || {
        let row = AdminClient::open(alive).await?.database(DEMO_DATABASE).await?.row;
        Ok(if row.phase == "electing" { Ok(row) } else { Err(row) })
    })
    .await?;
    let operation = operations::begin(alive, force, "to be taken back").await?;
    let admin = AdminClient::open(alive).await?;
    operations::cancel(&admin, &operation, LOST_LIMIT).await?;
    let row = admin.database(DEMO_DATABASE).await?.row;
    ensure!(row.epoch == electing.epoch && row.phase != "stable", "something was given up: {row:?}");
    Ok(())
}

/// The survivor serves reads and refuses writes until it has a secondary.
async fn read_only_or_open(alive: &[Node]) -> anyhow::Result<()> {
    let session = alive[0].app().session().await?;
    let rows = session.value("SELECT count(*) FROM ledger").await?;
    ensure!(rows.is_some_and(|r| r != "0"), "the survivor's rows cannot be read");
    let limit = Duration::from_secs(5);
    match tokio::time::timeout(limit, session.client.batch_execute("INSERT INTO ledger VALUES (78, 1)")).await
    {
        Ok(Ok(())) => {
            let view = AdminClient::open(alive).await?.database(DEMO_DATABASE).await?;
            ensure!(!view.row.secondaries.is_empty(), "a commit was acknowledged by nobody: {view:?}");
            eprintln!("the second copy came before the first write");
        }
        Ok(Err(error)) => {
            ensure!(quorate_integration::sql::sqlstate(&error) == Some("25006"), "{error:?}");
            eprintln!("read-only meanwhile: 25006");
        }
        Err(_) => anyhow::bail!("a write neither failed nor passed within {limit:?}"),
    }
    Ok(())
}

async fn events(admin: &AdminClient) -> anyhow::Result<()> {
    let events = admin.rows("SHOW EVENTS").await?;
    let reply: Vec<String> = events.iter().map(|e| e.text("event").unwrap_or_default()).collect();
    ensure!(reply.iter().filter(|e| *e == "forced recovery").count() == 1, "{reply:?}");
    Ok(())
}
