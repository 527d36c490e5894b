//! The audit trail is complete and lasts, and no secret reaches it or any log, listing, page or report.

use super::three_nodes;
use anyhow::ensure;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::{
    AdminClient, Cluster, DEMO_DATABASE, binaries, driver, nemesis, wait, with_cluster,
};
use std::time::Duration;

const PROGRAM_LIMIT: Duration = Duration::from_secs(300);

async fn run(cluster: &Cluster, program: &str, steps: &[&str]) -> anyhow::Result<()> {
    cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let directory = cluster.demo_dir().display().to_string();
    let binary = binaries::quorate()?.display().to_string();
    let mut args = vec![directory.as_str(), binary.as_str()];
    args.extend(steps);
    driver::python(&format!("audit/{program}"), &args, PROGRAM_LIMIT).await.map(drop)
}

pub async fn actions_are_recorded_without_secrets(cluster: &Cluster) -> anyhow::Result<()> {
    run(cluster, "markers.py", &[]).await?;
    run(cluster, "trail.py", &["records"]).await
}

#[test]
#[ignore = "make soak"]
fn soak_no_marker_password_is_shown_by_a_new_cluster() {
    with_cluster(three_nodes(), async |cluster| run(cluster, "markers.py", &[]).await);
}

#[test]
#[ignore = "make test-all"]
fn the_trail_is_complete_and_keeps_its_limits() {
    let steps = ["records", "databases", "pages", "failing_disk", "flood", "retention"];
    with_cluster(three_nodes(), async |cluster| run(cluster, "trail.py", &steps).await);
}

pub async fn a_record_outlasts_the_loss_of_each_nodes_files_in_turn(
    cluster: &mut Cluster,
) -> anyhow::Result<()> {
    const CHANGE: &str = "CREATE TIER lasting";
    cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    AdminClient::open([cluster.node("n1")?]).await?.rows(CHANGE).await?;
    for (lost, other) in [("n1", "n2"), ("n2", "n3"), ("n3", "n1")] {
        let directory = cluster.node(lost)?.data_dir.join("audit");
        nemesis::kill_node(cluster, lost)?;
        std::fs::remove_dir_all(&directory)?;
        let admin = AdminClient::open([cluster.node(other)?]).await?;
        let mut outcomes = Vec::new();
        for row in admin.rows("SHOW AUDIT KIND change").await? {
            if row.text("statement")? == CHANGE {
                outcomes.push(row.text("outcome")?);
            }
        }
        ensure!(outcomes == ["started", "done"], "without {lost}: {outcomes:?}");
        let warning = format!("may be missing: {lost}");
        ensure!(admin.session.notices().iter().any(|notice| notice.message().contains(&warning)));

        cluster.start_node(lost).await?;
        let has_copy = || {
            let files = std::fs::read_dir(&directory).into_iter().flatten().flatten();
            let mut texts = files.filter_map(|file| std::fs::read_to_string(file.path()).ok());
            texts.any(|text| text.matches(CHANGE).count() == 2)
        };
        wait::until_true("the node has the trail again", HEAL_LIMIT, has_copy).await?;
    }
    Ok(())
}
