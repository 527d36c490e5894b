//! Promise: one survivor of three is enough. The commands are those of the manual's page on disaster recovery.

use anyhow::{Context, ensure};
use quorate_integration::cluster::{HEAL_LIMIT, Node};
use quorate_integration::driver::{self, ProgramOutput};
use quorate_integration::ledger::LedgerPlan;
use quorate_integration::{
    AdminClient, ClusterOptions, DEMO_DATABASE, Ledger, binaries, copies, nemesis, process, wait,
    with_cluster,
};

/// Types the page's command that begins so, with this cluster's names.
async fn type_command(at: &Node, start: &str, status: i32) -> anyhow::Result<ProgramOutput> {
    let page = std::fs::read_to_string(binaries::sources().join("../docs/disaster-recovery.md"))?;
    let mut commands = page.lines().filter_map(|line| line.trim().strip_prefix("n1$ quorate "));
    let line =
        commands.find(|line| line.starts_with(start)).with_context(|| format!("the page lacks {start}"))?;
    let line = line.replace("acme.shop", DEMO_DATABASE).replace("n1", &at.name);
    let said = driver::quorate(at.admin, &line, HEAL_LIMIT).await?;
    eprintln!("$ quorate {line}\n{}{}", said.out, said.err);
    ensure!(said.code == Some(status), "quorate {line}: {said:?}");
    Ok(said)
}

#[test]
fn one_survivor_recovers_the_cluster_and_shuts_the_others_out() {
    with_cluster(ClusterOptions { nodes: 3, ..ClusterOptions::default() }, async |cluster| {
        let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let survivor = cluster.node(&view.secondaries().next().context("a secondary")?.node)?.clone();
        let [emptied, away] =
            <[Node; 2]>::try_from(cluster.others(&survivor.name)).ok().context("three nodes")?;
        let ledger = Ledger::begin(LedgerPlan::over(&[survivor.app()], 2)).await?;
        ledger.progress(50, HEAL_LIMIT).await?;
        copies::close(cluster, ledger).await?;
        let digest = copies::ledgers_agree(&view).await?;
        let refusal = type_command(&survivor, "recover-cluster --yes", 1).await?.err;
        ensure!(refusal.contains("needs no recovery"), "{refusal}");

        nemesis::kill_nodes(cluster, [&emptied.name, &away.name])?;
        nemesis::empty(&emptied.data_dir)?;
        cluster.launch_node(&emptied.name)?;
        wait::until("the emptied node answers", HEAL_LIMIT, async || {
            let plan = driver::quorate(survivor.admin, "recover-cluster", HEAL_LIMIT).await?;
            ensure!(plan.code == Some(2), "it did not ask for consent: {plan:?}");
            Ok(if plan.out.contains("has lost its map") { Ok(()) } else { Err(plan) })
        })
        .await?;
        let advice = type_command(&survivor, "status", 3).await?.err;
        ensure!(advice.contains(&format!("quorate recover-cluster on {}", survivor.name)), "{advice}");
        let admin = AdminClient::open([&survivor]).await?;
        let (_, refusal) = admin.expect_error("RECOVER CLUSTER ACCEPT DATA LOSS").await?;
        ensure!(refusal.contains(&format!("{} does not answer", away.name)), "{refusal}");
        let plan = type_command(&survivor, "recover-cluster --yes", 0).await?.out;
        ensure!(plan.contains("shut out for good") && plan.contains("needs quorate force-recover"), "{plan}");

        admin.until_row("SHOW DATABASES", &[("phase", "quorum lost")], HEAL_LIMIT).await?;
        type_command(&survivor, "force-recover", 0).await?;
        wait::until("commits resume", HEAL_LIMIT, async || {
            Ok(survivor.app().session().await?.run("CREATE TABLE IF NOT EXISTS afterwards ()").await)
        })
        .await?;
        let found = survivor.app().session().await?.value(copies::LEDGER_DIGEST).await?;
        ensure!(found.as_ref() == Some(&digest), "the ledger has {found:?}, and had {digest}");

        cluster.launch_node(&away.name)?;
        let pid = cluster.node(&away.name)?.pid;
        wait::until_true("the former voter ends", HEAL_LIMIT, || {
            process::OsProcess::of(pid).is_none_or(|p| !p.is_alive())
        })
        .await?;
        let log = std::fs::read_to_string(cluster.restart_log(&away.name)?)?;
        ensure!(log.contains("was removed from its cluster") && !log.contains("postmaster started"), "{log}");
        Ok(())
    });
}
