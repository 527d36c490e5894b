//! Tests the harness itself: a panic in one task of a daemon fails a test whose steps all succeed.

use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::{Cluster, ClusterOptions, harness, panics, scratch, wait};

#[test]
fn a_planted_panic_fails_the_stop_of_its_cluster() -> anyhow::Result<()> {
    harness::block_on(async {
        let options = ClusterOptions { nodes: 1, failpoints: true, ..ClusterOptions::default() };
        let mut cluster = Cluster::start_in(scratch::for_tests(), options).await?;
        let admin = cluster.admin().await?;
        admin.rows("FAILPOINT 'coordinator::create::after_end' 'panic(planted)'").await?;
        admin.rows("CREATE DATABASE demo.other").await?;
        let log = cluster.demo_dir().join("n1/log");
        let has_panicked = || std::fs::read_to_string(&log).is_ok_and(|text| text.contains(panics::MARKER));
        wait::until_true("the planted panic", HEAL_LIMIT, has_panicked).await?;

        let error = cluster.stop_demo().await.unwrap_err().to_string();
        anyhow::ensure!(error.contains("n1/log has a panic") && error.contains("planted"), "{error}");
        Ok(())
    })
}
