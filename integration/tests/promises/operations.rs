//! Promise: CREATE and DROP DATABASE survive the death of their coordinator at any step, take effect once and
//! leave nothing behind.

use anyhow::ensure;
use quorate_integration::admin::AdminClient;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::failpoints::{self, PassedSteps};
use quorate_integration::operations::{self, OPERATION_LIMIT};
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, leftovers, nemesis, size, wait, with_cluster,
};

const CREATE: &[&str] = &[
    "create::before_claim",
    "create::after_claim",
    "create::after_initialising",
    "create::after_copying",
    "creating::after_barrier",
    "creating::after_open",
    "create::after_opening",
    // The second time it records the database as stable.
    "create::after_opening*2",
    "create::before_end",
    "create::after_end",
];

/// A creation promotes its primary only if that has restarted.
const PROMOTE: &str = "creating::after_promote";

const DROP: &[&str] = &[
    "drop::before_claim",
    "drop::after_claim",
    "drop::after_deleting",
    "drop::before_end",
    "drop::after_end",
];

#[test]
fn creating_and_dropping_survive_their_executor() {
    with_cluster(ClusterOptions { failpoints: true, ..ClusterOptions::default() }, async |cluster| {
        cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let mut passed = PassedSteps::default();
        let drops = size::select(DROP, &["drop::before_end"]);
        for (i, create) in size::select(CREATE, &["create::after_copying"]).into_iter().enumerate() {
            let name = format!("demo.made{i}");
            operations::run_with_crash(cluster, &[], &format!("CREATE DATABASE {name}"), create).await?;
            let made = cluster.wait_healthy(&name, 3, HEAL_LIMIT).await?;
            ensure!(made.row.phase == "stable", "{made:?}");
            let order = format!("DROP DATABASE {name}");
            match drops.get(i) {
                Some(drop) => {
                    operations::run_with_crash(cluster, &[], &order, drop).await?;
                }
                None => cluster.admin().await?.run_operation(&order, OPERATION_LIMIT).await?,
            }
            let left = cluster.admin().await?.databases().await?;
            ensure!(left.len() == 1, "{order}: {left:?}");
            cluster.admin().await?.rows(&format!("PURGE DATABASE {name}")).await?;
            passed.collect(cluster.nodes()).await?;
        }
        if size::is_full() {
            create_with_restarted_primary(cluster).await?;
            passed.collect(cluster.nodes()).await?;
        }
        leftovers::wait_clean(cluster).await?;
        passed.check_covered(&["create", "creating", "drop"], &[CREATE, &[PROMOTE], DROP])
    });
}

/// The first coordinator's death stalls the creation, which needs all three nodes. Meanwhile the primary
/// restarts as a standby, and the second coordinator dies once it has promoted it.
async fn create_with_restarted_primary(cluster: &mut Cluster) -> anyhow::Result<()> {
    const NAME: &str = "demo.promoted";
    const COPYING: &str = "create::after_copying";
    let first = failpoints::leader(cluster).await?;
    let others = cluster.others(&first.name);
    failpoints::arm(&first, COPYING).await?;
    let operation = operations::begin(&others, &format!("CREATE DATABASE {NAME}"), NAME).await?;
    failpoints::wait_dead(cluster, &first, COPYING).await?;

    let second = failpoints::leader_of(&others).await?;
    failpoints::arm(&second, PROMOTE).await?;
    let primary = wait::until("the primary runs, unless its node is down", HEAL_LIMIT, async || {
        let primary = AdminClient::open([&second]).await?.database(NAME).await?.primary()?.clone();
        Ok(if primary.node == first.name || primary.is_healthy() { Ok(primary) } else { Err(primary) })
    })
    .await?;
    if primary.node != first.name {
        nemesis::kill_postmaster(&primary)?;
    }
    cluster.launch_node(&first.name)?;
    failpoints::wait_dead(cluster, &second, PROMOTE).await?;
    cluster.start_node(&second.name).await?;

    cluster.admin().await?.wait_operation(&operation, OPERATION_LIMIT).await?;
    cluster.wait_healthy(NAME, 3, HEAL_LIMIT).await?;
    // The other replicas must have followed the primary to its new timeline.
    cluster.admin().await?.run_operation(&format!("SWITCHOVER DATABASE {NAME}"), OPERATION_LIMIT).await?;
    let switched = cluster.wait_healthy(NAME, 3, HEAL_LIMIT).await?;
    ensure!(switched.primary()?.replica != primary.replica, "{switched:?}");
    Ok(())
}
