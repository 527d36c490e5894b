//! Promise: servers share a node fairly, a database gets its objective and a server its budget and no more, a machine in
//! danger stops those who endanger it, and clients and operators are told why.

mod budget;
mod fairness;
mod limits;
mod machine;
mod parallel;
mod queue;
pub mod quota;
mod usage;

use anyhow::Context;
use quorate_integration::admin::AdminRow;
use quorate_integration::throttling::{add_database, move_primary};
use quorate_integration::{
    AdminClient, Cluster, ClusterOptions, DEMO_DATABASE, Endpoint, size, wait, with_cluster,
};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(60);
/// A slow test machine must not be throttled for being slow.
const PATIENT: [(&str, &str); 7] = [
    ("cycle_s", "1"),
    ("queue_wait_ms", "1000"),
    ("flush_soft_ms", "600000"),
    ("flush_hard_ms", "600000"),
    ("io_soft_percent", "100"),
    ("io_hard_percent", "100"),
    ("late_hard_ms", "600000"),
];

fn three_patient_nodes(changes: &[(&'static str, &str)]) -> ClusterOptions {
    let settings = PATIENT.iter().chain(changes).map(|&(name, value)| (name, value.to_owned())).collect();
    ClusterOptions { nodes: 3, settings, ..ClusterOptions::default() }
}

/// The demo's database, with its primary on n1.
struct Tenant<'a> {
    cluster: &'a Cluster,
    /// On n1, whose map is current once it has answered.
    admin: AdminClient,
    /// Through the primary's node and through another.
    ports: [Endpoint; 2],
}

impl Tenant<'_> {
    async fn of(cluster: &Cluster) -> anyhow::Result<Tenant<'_>> {
        move_primary(cluster, DEMO_DATABASE, "n1").await?;
        let (here, there) = (cluster.node("n1")?, cluster.node("n2")?);
        Ok(Tenant { cluster, admin: AdminClient::open([here]).await?, ports: [here.app(), there.app()] })
    }

    /// Says so if there are none.
    async fn has_cgroups(&self) -> anyhow::Result<bool> {
        let shares = self.admin.rows("SHOW NODES").await?[0].text("shares")?;
        if !shares.starts_with("cgroup v") {
            anyhow::ensure!(shares.starts_with("none: "), "{shares}");
            eprintln!("no CPU groups here ({shares})");
        }
        Ok(shares.starts_with("cgroup v"))
    }

    /// For steps that wait for each port in turn. The quick size takes only the way through another node.
    fn each_port(&self) -> &[Endpoint] {
        &self.ports[size::pick(1, 0)..]
    }

    /// Replaces the objective. A passing limit of active statements shows when the gate has it.
    async fn set(&self, values: &str) -> anyhow::Result<()> {
        self.admin.rows("ALTER DATABASE demo.app RESET ALL").await?;
        self.admin.rows(&format!("ALTER DATABASE demo.app SET ({values})")).await?;
        if values.contains("active_statements") {
            return self
                .until("workers", |row| row.optional("promised").is_ok_and(|own| own.is_some()))
                .await
                .map(drop);
        }
        for (most, own) in [("3", Some("3")), ("unlimited", None)] {
            self.admin.rows(&format!("ALTER DATABASE demo.app SET (active_statements = {most})")).await?;
            wait::until("the gate has the objective", LIMIT, async || {
                let seen =
                    self.row("workers").await?.map(|row| row.optional("promised")).transpose()?.flatten();
                Ok(if seen.as_deref() == own { Ok(()) } else { Err(seen) })
            })
            .await?;
        }
        Ok(())
    }

    /// New sessions through both nodes get this mode.
    async fn pool(&self, mode: &str) -> anyhow::Result<()> {
        self.admin.rows(&format!("ALTER DATABASE demo.app SET pool_mode = '{mode}'")).await?;
        AdminClient::open([self.cluster.node("n2")?]).await?.databases().await?;
        self.admin.databases().await.map(drop)
    }

    async fn row(&self, resource: &str) -> anyhow::Result<Option<AdminRow>> {
        let is = |row: &AdminRow, column, value: &str| row.text(column).is_ok_and(|found| found == value);
        Ok(self
            .admin
            .rows("SHOW THROTTLE")
            .await?
            .into_iter()
            .find(|row| is(row, "tenant", DEMO_DATABASE) && is(row, "resource", resource)))
    }

    async fn until(&self, resource: &str, holds: impl Fn(&AdminRow) -> bool) -> anyhow::Result<AdminRow> {
        wait::until(&format!("SHOW THROTTLE of {resource}"), LIMIT, async || {
            let row = self.row(resource).await?.context("no row")?;
            Ok(if holds(&row) { Ok(row) } else { Err(row) })
        })
        .await
    }

    async fn until_code(&self, resource: &str, code: Option<u64>) -> anyhow::Result<AdminRow> {
        self.until(resource, |row| row.number("code").is_ok_and(|found| found == code)).await
    }
}

#[test]
fn a_database_gets_its_objective_and_no_more() {
    with_cluster(three_patient_nodes(&[]), async |cluster| {
        let tenant = Tenant::of(cluster).await?;
        limits::logins(&tenant).await.context("logins")?;
        limits::memory_and_files(&tenant).await.context("memory and files")?;
        limits::rates(&tenant).await.context("rates")?;
        limits::paced_writers(&tenant).await.context("paced writers")?;
        limits::transactions(&tenant).await.context("transactions")?;
        limits::processors(&tenant).await.context("processors")?;
        parallel::memory_and_files(&tenant).await.context("parallel queries")?;
        queue::run(&tenant).await.context("the queue")?;
        quota::run(&tenant).await.context("the quota")
    });
}

#[test]
fn the_databases_of_a_server_share_its_budget_and_its_cpus() {
    with_cluster(three_patient_nodes(&[]), async |cluster| {
        let tenant = Tenant::of(cluster).await?;
        let more = add_database(cluster, "demo", "more", "n1").await?;
        fairness::equal_shares(&tenant, &more).await.context("equal shares")?;
        budget::run(&tenant, &more).await
    });
}

#[test]
fn usage_has_the_wal_of_primaries_that_have_moved_or_gone() {
    with_cluster(three_patient_nodes(&[]), async |cluster| {
        usage::wal_is_counted(&Tenant::of(cluster).await?).await
    });
}

#[test]
#[ignore = "make test-all"]
fn usage_has_the_wal_of_a_handover() {
    with_cluster(three_patient_nodes(&[("drain_ms", "10000")]), usage::handover_is_counted);
}

#[test]
fn usage_has_the_wal_of_a_single_node() {
    with_cluster(ClusterOptions { nodes: 1, ..three_patient_nodes(&[]) }, async |cluster| {
        usage::lone_wal_is_counted(&cluster.admin().await?, &cluster.node("n1")?.app()).await
    });
}

#[test]
#[ignore = "make test-all"]
fn without_cgroups_priorities_and_the_queue_share_the_cpus() {
    // Priorities count only within a CPU group, such as a container's; see the script.
    const IS_IN_GROUP: &str = "QUORATE_TEST_IN_CPU_GROUP";
    if std::env::var_os(IS_IN_GROUP).is_none() {
        let script = quorate_integration::binaries::sources().join("../scripts/in-cpu-group");
        let mut again = std::process::Command::new(script);
        again.arg(std::env::current_exe().unwrap()).env(IS_IN_GROUP, "yes");
        again.args(["--ignored", "--nocapture", "throttle::without_cgroups_priorities"]);
        let output = again.stderr(std::process::Stdio::inherit()).output().unwrap();
        let report = String::from_utf8_lossy(&output.stdout);
        return assert!(report.contains("ok. 1 passed"), "{report}");
    }
    // The demo's file has no line for `processors` to replace.
    with_cluster(three_patient_nodes(&[("cgroups", "false\nprocessors = 1")]), async |cluster| {
        let tenant = Tenant::of(cluster).await?;
        fairness::equal_shares(&tenant, &add_database(cluster, "demo", "more", "n1").await?).await?;
        fairness::crowd_takes_turns(&tenant).await
    });
}

#[test]
#[ignore = "make test-all"]
fn neither_parallel_workers_nor_new_replicas_escape_the_shares() {
    with_cluster(ClusterOptions { nodes: 4, ..three_patient_nodes(&[]) }, async |cluster| {
        let tenant = Tenant::of(cluster).await?;
        if tenant.has_cgroups().await? {
            parallel::short_workers(&tenant).await.context("short workers")?;
            fairness::copies_run_in_the_background(&tenant).await.context("a new replica")?;
        }
        Ok(())
    });
}

#[test]
fn a_slow_disk_slows_the_heavy_writer() {
    with_cluster(three_patient_nodes(&[]), machine::shared_slow_disk);
}

#[test]
#[ignore = "make test-all"]
fn a_machine_in_danger_stops_only_who_endangers_it() {
    with_cluster(ClusterOptions { nodes: 3, disks: true, ..ClusterOptions::default() }, async |cluster| {
        cluster.configure(&PATIENT).await?;
        if cluster.has_disks() {
            machine::filling_disks(&Tenant::of(cluster).await?).await.context("filling disks")?;
        } else {
            eprintln!("filling disks is left out: nothing can be mounted here");
        }
        cluster.set_for_node("n1", &[("flush_soft_ms", "0"), ("flush_hard_ms", "0")])?;
        cluster.configure(&[]).await?;
        machine::busy(&Tenant::of(cluster).await?).await.context("a busy node")
    });
}
