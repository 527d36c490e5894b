//! The region key changes while the regions stay paired, and a revoked password reaches the follower.

use anyhow::{Context, ensure};
use quorate_integration::regions::RegionSide::{East, West};
use quorate_integration::regions::{RegionPair, SETTLE_LIMIT, with_regions};
use quorate_integration::sql::expect_sqlstate;
use quorate_integration::{AdminClient, Cluster, ClusterOptions, failpoints, operations};
use quorate_model::regions::RegionSecret;
use quorate_transport::region::RegionKey;
use quorate_transport::{PeerStream, read_frame};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const ROTATE: &str = "ROTATE REGION KEY";

/// The key that the cluster uses, as a node's disk has it.
async fn key_on_disk(cluster: &Cluster) -> anyhow::Result<RegionKey> {
    const END: &str = "-----END PRIVATE KEY-----";
    let node = &cluster.nodes()[0];
    let admin = AdminClient::open([node]).await?;
    let name =
        admin.until_row("SHOW CREDENTIALS", &[("kind", "region key")], SETTLE_LIMIT).await?.text("name")?;
    let hash = u32::from_str_radix(&name, 16)?.to_be_bytes();
    let file = std::fs::read(node.data_dir.join("map/map.redb"))?;
    let text = String::from_utf8_lossy(&file);
    let pems = text.split_inclusive(END).filter_map(|part| part.get(part.rfind("-----BEGIN")?..));
    let mut keys = pems.filter_map(|pem| RegionKey::load(&RegionSecret(pem.to_owned())).ok());
    keys.find(|key| key.hash.starts_with(&hash)).context("the key is not in the map's file")
}

async fn ask_for_copies(link: &mut PeerStream) -> anyhow::Result<String> {
    link.write_all(b"\0\0\0\x09\"Copies\"\n").await?;
    link.flush().await?;
    Ok(String::from_utf8_lossy(&read_frame(link, 1 << 20).await?).into_owned())
}

pub async fn the_former_key_opens_nothing(rotating: &Cluster, other: &Cluster) -> anyhow::Result<()> {
    let former = key_on_disk(rotating).await?;
    let theirs = key_on_disk(other).await?.hash;
    let connect = |port: u16| former.connect(([127, 0, 0, 1], port).into(), theirs);
    let mut link = connect(other.nodes()[0].peer).await?;
    let answer = ask_for_copies(&mut link).await?;
    ensure!(answer.contains("Copies"), "{answer}");

    rotating.admin().await?.rows(ROTATE).await?;
    // An idle link is closed after a minute anyway.
    let end = tokio::time::timeout(std::time::Duration::from_secs(30), link.read_u8()).await;
    ensure!(matches!(end, Ok(Err(_))), "the former key's link stays open");
    for node in other.nodes() {
        let answer = ask_for_copies(&mut connect(node.peer).await?).await?;
        ensure!(answer.contains("not paired"), "{answer}");
    }
    are_connected([rotating, other]).await
}

async fn are_connected(clusters: [&Cluster; 2]) -> anyhow::Result<()> {
    for cluster in clusters {
        cluster.admin().await?.until_row("SHOW REGIONS", &[("state", "connected")], SETTLE_LIMIT).await?;
    }
    Ok(())
}

#[test]
#[ignore = "make test-all"]
fn an_interrupted_rotation_keeps_the_link_and_a_cut_link_is_reported() {
    with_regions(ClusterOptions { failpoints: true, ..ClusterOptions::default() }, async |regions| {
        regions.copy_demo().await?;
        let through_west = regions.cluster(West).nodes()[0].app();
        let mut session = through_west.session().await?;
        for step in ["geo::before_use_key", "geo::after_use_key"] {
            let former = key_on_disk(regions.cluster(West)).await?.hash;
            let (victim, job) =
                operations::interrupt_job(regions.cluster(West).nodes(), ROTATE, step, step).await?;
            failpoints::wait_dead(regions.cluster(West), &victim, step).await?;
            regions.cluster_mut(West).start_node(&victim.name).await?;
            regions.admin(West).await?.wait_operation(&job, SETTLE_LIMIT).await?;
            ensure!(key_on_disk(regions.cluster(West)).await?.hash != former, "{step}");
            if victim.client == through_west.port {
                session = through_west.session().await?;
            }
            are_connected([East, West].map(|side| regions.cluster(side))).await.context(step)?;
            the_former_key_opens_nothing(regions.cluster(West), regions.cluster(East)).await.context(step)?;
            session.run("SELECT 1").await?;
        }
        the_former_key_opens_nothing(regions.cluster(East), regions.cluster(West)).await?;
        regions.settle(East).await?;
        session.run("ALTER ROLE demo PASSWORD 'second'").await?;
        ensure!(session.notices().is_empty(), "{:?}", session.notices());
        expect_sqlstate(through_west.connect().await, "28P01", "the former password")?;

        regions.set_cut(true).await?;
        let admin = regions.admin(East).await?;
        let (code, why) = admin.expect_error(ROTATE).await?;
        ensure!(code == "57P03" && why.contains("nothing was changed"), "{why}");
        admin.rows("ALTER SERVER demo PASSWORD 'demo'").await?;
        ensure!(admin.session.notices().iter().any(|notice| notice.message().contains("has not confirmed")));
        Ok(())
    });
}
