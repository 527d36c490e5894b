//! Failovers, switchovers and moves under load. Then restores to random seconds, each compared with the ledger.
//!
//! `make restores` runs it for longer.

use super::Scene;
use anyhow::{Context, ensure};
use quorate_integration::backups::{self, RecoveryKey};
use quorate_integration::cluster::{HEAL_LIMIT, Node};
use quorate_integration::gaps::Micros;
use quorate_integration::harness::BODY_LIMIT;
use quorate_integration::ledger::{self, LedgerPlan};
use quorate_integration::{Cluster, ClusterOptions, DEMO_DATABASE, Ledger, nemesis, size, with_cluster};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use std::ops::RangeInclusive;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

#[derive(Clone, Copy, Debug)]
enum Upset {
    KillPostmaster,
    KillPrimarysNode,
    KillArchiversNode,
    Switchover,
    MoveArchiver,
}

fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().expect(variable))
}

#[test]
#[ignore = "make test-all"]
fn any_second_is_restored_after_failovers_switchovers_and_moves() {
    if RecoveryKey::lacks_tools() {
        return;
    }
    let time = Duration::from_secs(60 * number("QUORATE_RESTORES_MINUTES", 0));
    let (count, seed) = (number("QUORATE_RESTORES_COUNT", 4), size::seed());
    let limit = Some(BODY_LIMIT + time + Duration::from_secs(30 * count));
    with_cluster(ClusterOptions { limit, ..ClusterOptions::default() }, async |cluster| {
        let key = RecoveryKey::generate(cluster.directory().join("recovery.key"))?;
        let mut scene = Scene::begin(cluster, Some(&key)).await?;
        // So that base backups are under way too.
        scene.run("ALTER CLUSTER SET archive_max_replay = '1 s'").await?;
        let ports = Vec::from_iter(cluster.nodes().iter().map(Node::app));
        let ledger = Ledger::begin(LedgerPlan::over(&ports, 4).without_readers()).await?;
        let (mut random, began, mut upsets) = (StdRng::seed_from_u64(seed), Instant::now(), 0);
        let rounds = async {
            while upsets == 0 || began.elapsed() < time {
                use Upset::*;
                let mut round =
                    [KillPostmaster, KillPrimarysNode, KillArchiversNode, Switchover, MoveArchiver];
                round.shuffle(&mut random);
                for kind in round {
                    upset(cluster, &mut scene, kind).await.with_context(|| format!("{kind:?}"))?;
                    ledger.progress(100, HEAL_LIMIT).await?;
                    upsets += 1;
                }
                eprintln!("{upsets} upsets in {:.0} s", began.elapsed().as_secs_f64());
            }
            anyhow::Ok(())
        };
        let mut seconds = Vec::new();
        tokio::select! {
            done = rounds => done?,
            () = note_seconds(&ledger, &mut seconds) => {}
        }
        let (verdict, history) = ledger.end_with_history(&ports[0]).await?;
        verdict.verify()?;

        let (mut sizes, mut last) = (Vec::new(), None);
        for (second, moment) in seconds.sample(&mut random, count as usize) {
            let point = backups::as_of(*second);
            let copy = scene.copy(&point).await?;
            let rows = ledger::present(&copy).await?;
            history.check_copy(&rows, moment).with_context(|| point)?;
            scene.drop_copy(&copy).await?;
            sizes.push(rows.len());
            last = Some(rows);
        }
        ensure!(sizes.len() as u64 == count, "only {} seconds have passed", seconds.len());
        let rows = last.context("no restore")?;
        let fitting = seconds.iter().filter(|(_, moment)| history.check_copy(&rows, moment).is_ok()).count();
        ensure!(fitting * 2 < seconds.len(), "the check cannot tell one second from another");
        let kinds = backups::kinds_of_points(&scene.admin, DEMO_DATABASE).await?;
        ensure!(kinds == ["interval"] && scene.events("archive gap").await? == 0, "{kinds:?}");
        eprintln!(
            "{} commits; {count} restores were equal to the ledger, with these rows: {sizes:?}",
            verdict.acknowledged
        );
        Ok(())
    });
}

/// Notes each whole second of the wall clock, by the ledger's clock.
async fn note_seconds(ledger: &Ledger, seconds: &mut Vec<(SystemTime, RangeInclusive<Micros>)>) {
    loop {
        let past = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap().subsec_nanos().into();
        tokio::time::sleep(Duration::from_nanos(1_001_000_000 - past(SystemTime::now()))).await;
        let (before, now, after) = (ledger.now(), SystemTime::now(), ledger.now());
        let (past, micros) = (Duration::from_nanos(past(now)), past(now) / 1_000);
        seconds.push((now - past, before.saturating_sub(micros + 1)..=after.saturating_sub(micros) + 1));
    }
}

async fn upset(cluster: &mut Cluster, scene: &mut Scene, kind: Upset) -> anyhow::Result<()> {
    let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let (primary, archiver) = (view.primary()?, scene.row().await?.optional("archiver")?);
    let archiver = view.secondaries().find(|replica| Some(&replica.node) == archiver.as_ref());
    let archiver = &archiver.or(view.secondaries().next()).context("a secondary")?.node;
    // More than two segments, so that whole ones are under way too.
    let filler = "SELECT pg_logical_emit_message(false, 'filler', repeat('x', 9000000))";
    quorate_integration::copies::execute(primary, "app", filler).await?;
    match kind {
        Upset::KillPostmaster => {
            nemesis::kill_postmaster(primary)?;
            cluster.wait_failover(DEMO_DATABASE, &primary.node, HEAL_LIMIT).await?;
        }
        Upset::KillPrimarysNode | Upset::KillArchiversNode => {
            let node = if matches!(kind, Upset::KillPrimarysNode) { &primary.node } else { archiver };
            nemesis::kill_node(cluster, node)?;
            if *node == primary.node {
                cluster.wait_failover(DEMO_DATABASE, node, HEAL_LIMIT).await?;
            }
            cluster.start_node(node).await?;
            scene.admin = cluster.admin().await?;
        }
        Upset::Switchover => scene.operate(&format!("SWITCHOVER DATABASE {DEMO_DATABASE}")).await?,
        Upset::MoveArchiver => {
            scene.admin.wait_verdicts_ok(HEAL_LIMIT).await?;
            let is_free = |node: &&Node| view.replicas.iter().all(|replica| replica.node != node.name);
            let to = &cluster.nodes().iter().find(is_free).context("a free node")?.name;
            scene.operate(&format!("MOVE REPLICA {DEMO_DATABASE} FROM {archiver} TO {to}")).await?;
        }
    }
    cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await.map(drop)
}
