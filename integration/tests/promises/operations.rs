//! Promise: CREATE and DROP DATABASE survive the death of their coordinator at any step, take effect once and
//! leave nothing behind.

use anyhow::ensure;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::failpoints::PassedSteps;
use quorate_integration::operations::{self, OPERATION_LIMIT};
use quorate_integration::{ClusterOptions, DEMO_DATABASE, leftovers, size, with_cluster};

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
        leftovers::wait_clean(cluster).await?;
        passed.check_covered(&["create", "creating", "drop"], &[CREATE, DROP])
    });
}
