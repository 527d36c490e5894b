//! Promise: the recorded interruptions are the gaps that clients saw, with their causes, and they outlive the nodes
//! that measured them.

use anyhow::{Context, ensure};
use quorate_integration::admin::AdminClient;
use quorate_integration::cluster::{HEAL_LIMIT, Node};
use quorate_integration::gaps::{Acknowledged, Gap, Micros};
use quorate_integration::ledger::LedgerPlan;
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, Endpoint, Ledger, binaries, driver, nemesis, size, wait,
    with_cluster,
};
use std::time::{Duration, SystemTime};
use tokio::process::Command;

/// The faults last this long, so that a measurement that misses their beginning cannot pass.
const OUTAGE: Duration = Duration::from_secs(3);
/// How far a recorded time may be from what clients saw: a stamp's age, and clients that connect again.
const ERROR_S: f64 = 2.0;
/// Each fault with the cause that is to be recorded.
const FAULTS: [(Fault, &str); 5] = [
    (Fault::Switchover, "switchover"),
    (Fault::KillPrimary, "failover"),
    (Fault::KillPrimaryWithoutMajority, "failover"),
    (Fault::KillVoters, "no voter"),
    (Fault::KillAll, "nodes stopped"),
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Switchover,
    KillPrimary,
    /// No coordinator sees the primary go.
    KillPrimaryWithoutMajority,
    KillVoters,
    KillAll,
}

/// Seconds on the ledger's clock.
#[derive(Debug)]
struct Recorded {
    from: f64,
    until: Option<f64>,
    cause: String,
}

#[test]
fn recorded_interruptions_are_those_that_clients_saw() {
    with_cluster(ClusterOptions { nodes: 3, ..ClusterOptions::default() }, async |cluster| {
        cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let ports: Vec<Endpoint> = cluster.nodes().iter().map(|n| n.app()).collect();
        let ledger = Ledger::begin(LedgerPlan::over(&ports, 3).without_readers()).await?;
        let origin = SystemTime::now() - Duration::from_micros(ledger.now());
        let mut faults: Vec<(&str, Micros, Micros)> = Vec::new();
        for (fault, cause) in size::select(&FAULTS, &[(Fault::KillVoters, "no voter")]) {
            let from = ledger.now();
            inflict(cluster, fault).await.with_context(|| format!("{fault:?}"))?;
            ledger.progress(50, HEAL_LIMIT).await?;
            faults.push((cause, from, ledger.now()));
            cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
            wait::until(&format!("{cause} is recorded"), HEAL_LIMIT, async || {
                let all = recorded(&cluster.admin().await?, origin).await?;
                let has_ended = all.last().is_some_and(|last| last.until > Some(seconds(from)));
                Ok(if has_ended { Ok(()) } else { Err(all) })
            })
            .await?;
        }
        let verdict = ledger.end(&ports[0]).await?;
        verdict.verify()?;

        let last = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?.primary()?.node.clone();
        nemesis::kill_node(cluster, &last)?;
        cluster.wait_failover(DEMO_DATABASE, &last, HEAL_LIMIT).await?;
        let others = cluster.others(&last);
        let all = recorded(&AdminClient::open(&others).await?, origin).await?;
        for (cause, from, until) in faults {
            let gap = gap_between(&verdict.acks, from, until);
            let (began, ended) = (seconds(gap.from), seconds(gap.from + gap.length));
            let near = |one: &&Recorded| {
                (one.from - began).abs() < ERROR_S
                    && one.until.is_some_and(|end| (end - ended).abs() < ERROR_S)
            };
            let found =
                all.iter().filter(near).find(|one| one.cause == cause && one.until > Some(seconds(from)));
            eprintln!("{cause}: clients saw {began:.3} to {ended:.3} s; {found:.3?}");
            ensure!(found.is_some(), "clients saw {cause} from {began} to {ended}: {all:#?}");
        }
        // Nor is anything counted in which clients committed.
        for one in &all {
            let Some(until) = one.until.filter(|until| *until < seconds(verdict.ended)) else { continue };
            let gap = gap_between(&verdict.acks, (one.from * 1e6) as Micros, (until * 1e6) as Micros);
            ensure!(until - one.from < seconds(gap.length) + ERROR_S, "{one:?}, but clients saw {gap:?}");
        }
        eprintln!("{all:.3?}");

        let mut command = Command::new(binaries::quorate()?);
        command.args(["availability", DEMO_DATABASE, "-o", "json", "--config"]).arg(&others[0].config);
        let output = driver::run(command, "", HEAL_LIMIT).await?;
        let months: Vec<serde_json::Value> = serde_json::from_str(&output.out).context(output.out)?;
        let total: f64 = months.iter().filter_map(|month| month["unavailable_s"].as_f64()).sum();
        let listed: f64 = all.iter().filter_map(|one| Some(one.until? - one.from)).sum();
        ensure!(total > listed - 0.01, "{months:?} lacks some of {all:?}");
        wait::until("the metrics", HEAL_LIMIT, async || {
            let (_, page) = driver::http_get(others[1].http, "/metrics").await?;
            let series = format!("quorate_database_availability_ratio{{database=\"{DEMO_DATABASE}\"}} 0.");
            Ok(if page.contains(&series) { Ok(()) } else { Err(page) })
        })
        .await
    });
}

/// The longest gap. A node that was paused passes on old replies when it wakes, which do not end it.
fn gap_between(acks: &Acknowledged, from: Micros, until: Micros) -> Gap {
    const WAKING: Micros = 100_000;
    let gap = acks.longest(from, until);
    let next = acks.longest(gap.from + gap.length, until);
    let goes_on = next.length > WAKING && next.from < gap.from + gap.length + WAKING;
    if goes_on { Gap { length: next.from + next.length - gap.from, ..gap } } else { gap }
}

async fn inflict(cluster: &mut Cluster, fault: Fault) -> anyhow::Result<()> {
    let primary = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?.primary()?.node.clone();
    let voters = cluster.others(&primary);
    match fault {
        Fault::Switchover => {
            let order = format!("SWITCHOVER DATABASE {DEMO_DATABASE}");
            cluster.admin().await?.run_operation(&order, HEAL_LIMIT).await
        }
        Fault::KillPrimary | Fault::KillPrimaryWithoutMajority => {
            let pause = || nemesis::pause_node(cluster, &voters[0].name, nemesis::Pause::Whole);
            let paused = (fault == Fault::KillPrimaryWithoutMajority).then(pause).transpose()?;
            nemesis::kill_node(cluster, &primary)?;
            if let Some(paused) = paused {
                tokio::time::sleep(OUTAGE).await;
                paused.undo()?;
            }
            wait::until("the end of the failover", HEAL_LIMIT, async || {
                let view = cluster.wait_failover(DEMO_DATABASE, &primary, HEAL_LIMIT).await?;
                Ok(if view.row.phase == "stable" { Ok(()) } else { Err(view) })
            })
            .await?;
            cluster.start_node(&primary).await
        }
        Fault::KillVoters => kill_for_a_while(cluster, &voters).await,
        Fault::KillAll => {
            let nodes = cluster.nodes().to_vec();
            // An older stamp would join this interruption to the last one.
            let now_ms = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?.as_millis();
            for node in &nodes {
                wait::until("a new stamp", HEAL_LIMIT, async || {
                    let stamp = std::fs::read_to_string(node.data_dir.join("measured-until"))?;
                    Ok(if stamp.trim().parse::<u128>()? > now_ms { Ok(()) } else { Err(stamp) })
                })
                .await?;
            }
            kill_for_a_while(cluster, &nodes).await
        }
    }
}

async fn kill_for_a_while(cluster: &mut Cluster, nodes: &[Node]) -> anyhow::Result<()> {
    nemesis::kill_nodes(cluster, nodes.iter().map(|node| &node.name))?;
    tokio::time::sleep(OUTAGE).await;
    nodes.iter().try_for_each(|node| cluster.launch_node(&node.name))?;
    for node in nodes {
        cluster.wait_alive(&node.name).await?;
    }
    Ok(())
}

async fn recorded(admin: &AdminClient, origin: SystemTime) -> anyhow::Result<Vec<Recorded>> {
    let origin = origin.duration_since(SystemTime::UNIX_EPOCH)?.as_secs_f64();
    let mut all = Vec::new();
    for row in admin.rows(&format!("SHOW INTERRUPTIONS DATABASE {DEMO_DATABASE}")).await? {
        let began = humantime::parse_rfc3339(&row.text("began")?)?;
        let from = began.duration_since(SystemTime::UNIX_EPOCH)?.as_secs_f64() - origin;
        let length: f64 = row.number("duration_s")?.context("no duration")?;
        all.push(Recorded {
            from,
            until: row.optional("ended")?.map(|_| from + length),
            cause: row.text("cause")?,
        });
    }
    Ok(all)
}

fn seconds(micros: Micros) -> f64 {
    micros as f64 / 1e6
}
