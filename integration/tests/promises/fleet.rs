//! Promise: eight nodes in four fault domains keep their databases writable and whole while they are upgraded, drained,
//! emptied, lost and joined, and then come to rest in balance. Only the loss of a node may fail a statement.

use anyhow::{Context, ensure};
use quorate_integration::cluster::set_number;
use quorate_integration::fleet_load::FleetLoad;
use quorate_integration::{Cluster, ClusterOptions, binaries, driver, nemesis, upgrade, wait, with_cluster};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

const STEP_LIMIT: Duration = Duration::from_secs(400);
/// Asking all nodes for all replicas is not free.
const POLL: Duration = Duration::from_millis(500);
/// Longer than a lost node is waited for.
const LONG_ABSENCE: Duration = Duration::from_secs(19);

const FEW_DATABASES: usize = 12;

/// Each is three instances, and all share the test's processors. `make fleet` takes 60.
fn databases() -> usize {
    std::env::var("QUORATE_TEST_DATABASES").map_or(FEW_DATABASES, |count| count.parse().unwrap())
}

#[test]
fn a_small_fleet_is_drained_joined_and_balanced_under_load() {
    with_cluster(ClusterOptions { nodes: 3, ..ClusterOptions::default() }, async |cluster| {
        let names = create_databases(cluster, 3).await?;
        let load = FleetLoad::begin(cluster.nodes(), &names).await?;
        let began = Instant::now();
        restart(cluster, &load, &busiest(&primaries(cluster).await?)?, Duration::ZERO).await?;
        tell("Drain for a restart, restart, undrain", began, &load, false).await?;

        let began = Instant::now();
        cluster.join_node("n4", "fd4").await?;
        rebalance(cluster).await?;
        let nodes = cluster.admin().await?.nodes().await?;
        let is_even = nodes.iter().all(|node| node.primaries <= 1 && node.primaries + node.secondaries >= 2);
        ensure!(is_even, "{nodes:?}");
        tell("A new node, and rebalancing", began, &load, false).await?;
        load.end(&cluster.nodes()[0].app()).await.map(drop)
    });
}

#[test]
#[ignore = "make test-all"]
fn a_burst_of_creations_waits_in_the_work_queue() {
    with_cluster(ClusterOptions { nodes: 3, ..ClusterOptions::default() }, async |cluster| {
        let admin = cluster.admin().await?;
        let places = std::thread::available_parallelism()?.get().max(2);
        let mut operations = Vec::new();
        for index in 0..FEW_DATABASES {
            operations
                .push(admin.rows(&format!("CREATE DATABASE demo.d{index}")).await?[0].text("operation")?);
        }
        let created = async {
            for operation in &operations {
                admin.wait_operation(operation, STEP_LIMIT).await?;
            }
            anyhow::Ok(())
        };
        let mut created = std::pin::pin!(created);
        let mut has_waited = false;
        loop {
            for node in cluster.nodes() {
                let (_, page) = driver::http_get(node.http, "/metrics").await?;
                let creations = |state: &str| {
                    let series = format!("quorate_work_{state}{{kind=\"creation\"}} ");
                    page.lines()
                        .find_map(|line| line.strip_prefix(&series)?.parse::<usize>().ok())
                        .context(series)
                };
                let running = creations("running")?;
                ensure!(running <= places, "{running} creations run on one node");
                has_waited |= creations("waiting")? > 0;
            }
            if let Ok(result) = tokio::time::timeout(POLL, &mut created).await {
                result?;
                break;
            }
        }
        ensure!(has_waited || 3 * places >= FEW_DATABASES, "no creation has waited");
        whole(cluster, &[]).await
    });
}

#[test]
#[ignore = "make test-all"]
fn a_fleet_is_upgraded_drained_healed_and_balanced_under_load() {
    let first = binaries::previous_release().unwrap();
    let is_old = first.is_some();
    let options =
        ClusterOptions { nodes: 8, first, limit: Some(4 * STEP_LIMIT), ..ClusterOptions::default() };
    with_cluster(options, async |cluster| {
        let names = populate(cluster).await?;
        let load = FleetLoad::begin(cluster.nodes(), &names).await?;
        eprintln!(
            "| Event | Took | Inserts | Errors | Insert, p99 | Slowest of a database, median / worst |"
        );
        if is_old {
            let began = Instant::now();
            roll(cluster, &load).await?;
            tell("Upgrade from the previous release", began, &load, false).await?;
        }

        // The restarts have left the primaries on the nodes that came first.
        let began = Instant::now();
        rebalance(cluster).await?;
        tell("Rebalancing", began, &load, false).await?;

        let began = Instant::now();
        restart(cluster, &load, &busiest(&primaries(cluster).await?)?, LONG_ABSENCE).await?;
        tell("Drain for a restart, restart, undrain", began, &load, false).await?;

        let began = Instant::now();
        let said = quorate(cluster, &["drain", "n5", "--empty"]).await?;
        ensure!(said.success && said.err.contains(" left; "), "{}", said.err);
        whole(cluster, &["n5"]).await?;
        tell("Emptying a node", began, &load, false).await?;

        let before = primaries(cluster).await?;
        let victim = &*busiest(&before)?;
        let _out = load.take_out(victim).await?;
        let replicas = cluster.admin().await?.replicas().await?;
        let lost = replicas.iter().find(|r| r.node == victim && r.is_primary()).context("a primary")?;
        let partner = replicas
            .iter()
            .find(|r| r.database == lost.database && !r.is_primary())
            .context("a secondary")?;
        let fault = nemesis::kill_node(cluster, victim)?;
        load.hurry();
        eprintln!("all writable {:.2?} after the kill", load.report(fault.at).await?.all_wrote_after);
        let refused = quorate(cluster, &["can-stop", &partner.node]).await?;
        ensure!(!refused.success && refused.err.contains("cannot stop"), "{}", refused.err);
        let after = primaries(cluster).await?;
        let heirs: BTreeSet<_> =
            before.iter().filter(|(_, node)| *node == victim).map(|(name, _)| &after[name]).collect();
        eprintln!("its primaries went to {heirs:?}");
        tell_slowest_changes(cluster).await?;
        whole(cluster, &["n5", victim]).await?;
        tell("A kill, until all have three copies", fault.at, &load, true).await?;

        let began = Instant::now();
        cluster.join_node("n9", "fd1").await?;
        balance(cluster, victim).await?;
        tell("A new node, until all is even", began, &load, false).await?;
        eprintln!("{} acknowledged rows are there", load.end(&cluster.nodes()[0].app()).await?);
        Ok(())
    });
}

async fn populate(cluster: &mut Cluster) -> anyhow::Result<Vec<String>> {
    cluster.stop_demo().await?;
    for (index, node) in cluster.nodes().iter().enumerate() {
        let (text, rack) = (std::fs::read_to_string(&node.config)?, index % 4 + 1);
        let text = set_number(&text, "fault_domain", format!("\"fd{rack}\""))?;
        let text = set_number(&text, "update_domain", format!("\"fd{rack}\""))?;
        std::fs::write(&node.config, set_number(&text, "shared_buffers_mib", 8)?)?;
    }
    cluster.start_demo().await?;
    let names = create_databases(cluster, databases()).await?;
    if databases() > FEW_DATABASES {
        // The default is for nodes with processors of their own.
        cluster.admin().await?.rows("ALTER CLUSTER SET swaps_at_once = 1").await?;
    }
    Ok(names)
}

/// Returns the names of `count` databases, of which the demo's is one.
async fn create_databases(cluster: &Cluster, count: usize) -> anyhow::Result<Vec<String>> {
    let (admin, began) = (cluster.admin().await?, Instant::now());
    let names: Vec<String> = (1..count).map(|index| format!("d{index}")).collect();
    for some in names.chunks(2) {
        let orders: Vec<String> = some.iter().map(|name| format!("CREATE DATABASE demo.{name}")).collect();
        let mut operations = Vec::new();
        for order in orders {
            operations.push(admin.rows(&order).await?[0].text("operation")?);
        }
        for operation in operations {
            admin.wait_operation(&operation, STEP_LIMIT).await?;
        }
    }
    whole(cluster, &[]).await?;
    eprintln!("{count} databases after {:.0?}", began.elapsed());
    Ok(names.into_iter().chain(["app".to_owned()]).collect())
}

async fn roll(cluster: &mut Cluster, load: &FleetLoad) -> anyhow::Result<()> {
    let output = upgrade::with_hooks(cluster, Duration::from_secs(1), async |cluster, hook, node| {
        let _out = load.take_out(node).await?;
        upgrade::restart(cluster, hook, node).await?;
        cluster.wait_alive(node).await.map(|()| true)
    });
    let output = output.await?;
    ensure!(output.success, "the upgrade failed:\n{}", output.err);
    whole(cluster, &[]).await
}

async fn rebalance(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.admin().await?.rows("ALTER CLUSTER SET balance_count = 1").await?;
    let said = quorate(cluster, &["rebalance"]).await?;
    ensure!(said.success, "{}", said.err);
    whole(cluster, &[]).await
}

async fn restart(
    cluster: &mut Cluster,
    load: &FleetLoad,
    name: &str,
    absence: Duration,
) -> anyhow::Result<()> {
    let (before, replicas) = (primaries(cluster).await?, replica_ids(cluster).await?);
    ensure!(before.values().any(|node| node == name), "{name} has no primary to give away");
    let said = quorate(cluster, &["drain", name, "--for-restart"]).await?;
    ensure!(said.success && said.out.contains("may be stopped"), "{}", said.err);
    ensure!(primaries(cluster).await?.values().all(|node| node != name), "{name} has kept a primary");
    let said = quorate(cluster, &["can-stop", name]).await?;
    ensure!(said.success, "{}", said.err);
    let refused = quorate(cluster, &["drain", "n1", "--for-restart"]).await?;
    ensure!(!refused.success && refused.err.contains(&format!("{name} is drained")), "{}", refused.err);
    let http = cluster.node(name)?.http;
    let tells_balancers = async || {
        let (status, body) = driver::http_get(http, "/healthz").await?;
        Ok(if status == 503 && body.contains("drained") { Ok(()) } else { Err(body) })
    };
    wait::until("/healthz says drained", STEP_LIMIT, tells_balancers).await?;

    let _out = load.take_out(name).await?;
    cluster.stop_node(name).await?;
    tokio::time::sleep(absence).await;
    cluster.launch_node(name)?;
    wait::until("it serves, still drained", STEP_LIMIT, tells_balancers).await?;
    ensure!(quorate(cluster, &["undrain", name]).await?.success, "not undrained");
    wait_for_plan(cluster).await?;
    whole(cluster, &[]).await?;
    ensure!(replica_ids(cluster).await? == replicas, "a replica was rebuilt");
    ensure!(primaries(cluster).await? == before, "the primaries are not where they were");
    Ok(())
}

async fn balance(cluster: &Cluster, victim: &str) -> anyhow::Result<()> {
    let admin = cluster.admin().await?;
    admin.rows("ALTER CLUSTER SET balance_count = 2").await?;
    let plan = admin.rows("REBALANCE DRY RUN").await?;
    ensure!(plan.iter().any(|step| step.text("to_node").is_ok_and(|node| node == "n9")), "{plan:?}");
    eprintln!("a plan of {} steps", plan.len());
    admin.rows("ALTER CLUSTER SET balance_quiet_s = 2").await?;
    admin.rows("ALTER CLUSTER SET balance_rest_s = 0").await?;
    admin.rows("ALTER CLUSTER SET balance = 'automatic'").await?;
    wait::until("every node even", STEP_LIMIT, async || {
        tokio::time::sleep(POLL).await;
        let mut rows = admin.rows("SHOW BALANCE").await?;
        rows.retain(|row| row.text("balance").is_ok_and(|s| s.contains("primaries") || s.contains("copies")));
        rows.extend(admin.rows("SHOW PLAN").await?);
        Ok(if rows.is_empty() { Ok(()) } else { Err(rows) })
    })
    .await?;
    wait_for_plan(cluster).await?;
    whole(cluster, &["n5", victim]).await?;
    let rest = admin.map().await?;
    tokio::time::sleep(Duration::from_secs(7)).await;
    ensure!(
        admin.map().await? == rest && admin.rows("SHOW PLAN").await?.is_empty(),
        "the fleet is not at rest"
    );
    Ok(())
}

async fn wait_for_plan(cluster: &Cluster) -> anyhow::Result<()> {
    let said = quorate(cluster, &["admin", "WAIT REBALANCE"]).await?;
    ensure!(said.success, "{}", said.err);
    Ok(())
}

/// Waits until every database has three running voters in three fault domains, none of them on these nodes.
async fn whole(cluster: &Cluster, without: &[&str]) -> anyhow::Result<()> {
    wait::until("three copies of everything", STEP_LIMIT, async || {
        tokio::time::sleep(POLL).await;
        let admin = cluster.admin().await?;
        let domains: BTreeMap<_, _> =
            admin.nodes().await?.into_iter().map(|n| (n.node, n.fault_domain)).collect();
        let mut replicas = admin.replicas().await?;
        let places: BTreeSet<_> = replicas.iter().map(|r| (r.database.clone(), &domains[&r.node])).collect();
        let databases = admin.databases().await?;
        let is_apart = places.len() == 3 * databases.len() && replicas.len() == places.len();
        let is_stable = databases.iter().all(|database| database.open && database.phase == "stable");
        replicas.retain(|r| !r.is_healthy() || r.role == "learner" || without.contains(&r.node.as_str()));
        Ok(if is_apart && is_stable && replicas.is_empty() { Ok(()) } else { Err((places.len(), replicas)) })
    })
    .await
}

async fn primaries(cluster: &Cluster) -> anyhow::Result<BTreeMap<String, String>> {
    let rows = cluster.admin().await?.databases().await?;
    rows.into_iter()
        .map(|row| Ok((row.database, row.primary.context("a database without a primary")?)))
        .collect()
}

/// The node with the most primaries, but for n1, to which the commands talk, and n5, which is emptied.
fn busiest(primaries: &BTreeMap<String, String>) -> anyhow::Result<String> {
    let others = primaries.values().filter(|node| !["n1", "n5"].contains(&node.as_str()));
    others
        .max_by_key(|node| primaries.values().filter(|other| other == node).count())
        .cloned()
        .context("no primary")
}

async fn replica_ids(cluster: &Cluster) -> anyhow::Result<BTreeSet<String>> {
    Ok(cluster.admin().await?.replicas().await?.into_iter().map(|row| row.replica).collect())
}

async fn quorate(cluster: &Cluster, args: &[&str]) -> anyhow::Result<driver::ProgramOutput> {
    let mut command = tokio::process::Command::new(binaries::quorate()?);
    command.args(args).args(["--url", &cluster.admin_url]);
    driver::run(command, "", STEP_LIMIT).await
}

async fn tell(event: &str, began: Instant, load: &FleetLoad, may_fail: bool) -> anyhow::Result<()> {
    let (took, report) = (began.elapsed(), load.report(began).await?);
    let (inserts, errors, p99) = (report.latency.count(), report.errors.len(), report.latency.quantile(0.99));
    let (median, worst) = (report.stalls.quantile(0.5), report.stalls.max());
    eprintln!("| {event} | {took:.0?} | {inserts} | {errors} | {p99:.0?} | {median:.0?} / {worst:.0?} |");
    ensure!(may_fail || errors == 0, "{event}: {:#?}", report.errors);
    Ok(())
}

/// Says where the time of the longest stalls went.
async fn tell_slowest_changes(cluster: &Cluster) -> anyhow::Result<()> {
    let mut changes = Vec::new();
    for row in cluster.admin().await?.rows("SHOW EVENTS").await? {
        if let (false, Some(ms)) = (row.text("event")? == "order", row.number::<f64>("total_ms")?) {
            let words =
                ["time", "database", "event", "steps"].map(|column| row.text(column).unwrap_or_default());
            changes.push((ms as u64, words.join(" ")));
        }
    }
    changes.sort();
    changes.iter().rev().take(5).for_each(|(ms, what)| eprintln!("{ms} ms: {what}"));
    Ok(())
}
