//! The commands that are thin clients of the admin port.

use super::{quorate, until_said};
use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::{AdminClient, Cluster, DEMO_DATABASE, binaries, driver, nemesis, wait};
use serde_json::Value;

pub async fn healthy(cluster: &Cluster) -> anyhow::Result<()> {
    let page = until_said(cluster, "status", 0, &["is healthy: 4 nodes", "n4    alive"]).await?;
    ensure!(!page.contains('!') && !page.contains("DATABASE"), "{page}");
    let rows: Value = serde_json::from_str(&quorate(cluster, "status -o json", 0).await?.out)?;
    ensure!(rows.as_array().is_some_and(|rows| rows.len() == 1) && rows[0]["severity"] == "ok", "{rows}");
    ensure!(quorate(cluster, "databases -o tsv", 0).await?.out.contains("demo\tapp\tstable"));
    let checks = quorate(cluster, "doctor -o tsv", 0).await?.out;
    ensure!(checks.contains("tcp\tok\tall 12 ways") && checks.contains("udp\tok\tall 12 ways"), "{checks}");
    ensure!(quorate(cluster, "explain demo.app", 0).await?.err.contains("would take over"));

    quorate(cluster, "admin CREATE OPERATOR vera ROLE viewer PASSWORD 'hidden'", 0).await?;
    let as_viewer =
        format!("report denied.zip --url postgresql://vera:hidden@127.0.0.1:{}", cluster.node("n1")?.admin);
    ensure!(quorate(cluster, &as_viewer, 1).await?.err.contains("takes the role operator"));
    ensure!(!cluster.directory().join("denied.zip").exists());

    let help = driver::psql(&cluster.admin_url, "\\pset format aligned\nSHOW HELP;", HEAL_LIMIT).await?.out;
    ensure!(help.contains("SHOW STATUS") && help.lines().all(|line| line.chars().count() <= 100), "{help}");

    cluster.node("n1")?.app().session().await?.run("DO $$ BEGIN RAISE LOG E'a mark\\x1b[2J'; END $$").await?;
    let log = quorate(cluster, "logs demo.app -n 5", 0).await?.out;
    ensure!(log.lines().count() == 5 && log.contains("a mark [2J"), "{log}");
    ensure!(quorate(cluster, "logs --node n3 -n 9999", 0).await?.out.contains("serving node=\"n3\""));
    Ok(())
}

pub async fn orders(cluster: &Cluster) -> anyhow::Result<()> {
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let (old, new) = (&view.primary()?.node, &view.secondaries().next().context("a secondary")?.node);
    quorate(cluster, &format!("switchover demo.app --to {new}"), 0).await?;
    ensure!(cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?.primary()?.node == *new);

    let is_free = |name: &&String| view.replicas.iter().all(|replica| replica.node != **name);
    let free = cluster.nodes().iter().map(|node| &node.name).find(is_free).context("a free node")?;
    let begun = quorate(cluster, &format!("move demo.app --from {old} --to {free} --detach"), 0).await?.out;
    quorate(cluster, &format!("wait {}", begun.trim()), 0).await?;
    quorate(cluster, &format!("cancel {}", begun.trim()), 1).await?;
    ensure!(
        cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?.replicas.iter().any(|r| r.node == *free)
    );

    quorate(cluster, &format!("drain {old} --for-restart -m kernel"), 0).await?;
    until_said(cluster, "status", 0, &[&format!("- {old} is drained")]).await?;
    until_said(cluster, "events", 0, &["REASON 'kernel'"]).await?;
    quorate(cluster, &format!("undrain {old}"), 0).await?;

    for unconfirmed in ["drop demo.app", "drop demo.app --yes demo.other", "force-recover demo.app"] {
        ensure!(quorate(cluster, unconfirmed, 2).await?.err.contains("--yes demo.app"));
    }
    ensure!(quorate(cluster, "drop demo.ap --yes demo.ap", 1).await?.err.contains("Did you mean"));
    Ok(())
}

pub async fn unwell(cluster: &Cluster) -> anyhow::Result<()> {
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let lost = &view.secondaries().find(|replica| replica.node != "n1").context("a secondary")?.node;
    nemesis::kill_node(cluster, lost)?;
    let waits = format!("{lost}, or a new copy from");
    until_said(cluster, "status", 1, &["is degraded", &format!("! {lost} is down"), "2/3", &waits]).await?;
    until_said(cluster, "status", 1, &["Next steps:", &format!("quorate remove {lost}")]).await?;
    let rows: Vec<Value> = serde_json::from_str(&quorate(cluster, "status -o json", 1).await?.out)?;
    ensure!(rows.iter().any(|row| row["name"] == **lost && row["code"] == "node_down"), "{rows:?}");
    ensure!(quorate(cluster, "doctor", 1).await?.out.contains(&format!("{lost} does not answer")));

    let others = cluster.others("n1");
    nemesis::kill_nodes(cluster, others.iter().map(|node| &node.name).filter(|name| **name != *lost))?;
    until_said(cluster, "status", 3, &["has no majority", "1 of 4 nodes answer", "n1    alive", "demo.app"])
        .await?;
    wait::until("a node that is alone is no leader", HEAL_LIMIT, async || {
        let metrics = driver::http_get(cluster.node("n1")?.http, "/metrics").await?.1;
        Ok(if metrics.contains("\nquorate_map_leader 0") { Ok(()) } else { Err(()) })
    })
    .await?;
    ensure!(quorate(cluster, "explain demo.app", 3).await?.err.contains("nothing fails over"));
    quorate(cluster, "logs --node n4", 1).await?;
    ensure!(quorate(cluster, "top --once", 0).await?.out.contains("no majority"));
    ensure!(!quorate(cluster, "logs", 0).await?.out.is_empty());
    AdminClient::endpoint(cluster.node("n1")?.admin)
        .with_database("pgbouncer")
        .session()
        .await?
        .rows("SHOW POOLS")
        .await?;

    ensure!(quorate(cluster, "report state.zip", 0).await?.err.contains("n4 does not answer"));
    let read = "import sys, zipfile; z = zipfile.ZipFile(sys.argv[1]); print(*(n + z.read(n).decode() for n in z.namelist()))";
    let mut unpack = tokio::process::Command::new(binaries::python()?);
    unpack.args(["-c", read]).arg(cluster.directory().join("state.zip"));
    let all = driver::run(unpack, "", HEAL_LIMIT).await?.out;
    for part in [
        "show-replicas.json[{",
        "status.txt",
        "nodes/n1/node.tomlid = 1",
        "nodes/n1/daemon.log20",
        "quorate_node_info{",
    ] {
        ensure!(all.contains(part), "the report lacks {part}");
    }
    let key = std::fs::read_to_string(cluster.demo_dir().join("cluster.key"))?;
    ensure!(
        ![key.trim(), "SCRAM-SHA", "PRIVATE KEY", "hidden"].iter().any(|secret| all.contains(secret)),
        "a secret is reported"
    );
    Ok(())
}
