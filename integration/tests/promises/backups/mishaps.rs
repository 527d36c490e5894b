//! Credentials move, a pack is lost, a recovery key is replaced, and the replicas to be replaced do not answer.

use super::s3::StoreFault;
use super::{Scene, below, check_marks};
use anyhow::{Context, ensure};
use quorate_integration::backups::{RecoveryKey, restore};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::{AdminClient, Cluster, ClusterOptions, DEMO_DATABASE, nemesis, wait, with_cluster};

#[test]
#[ignore = "make test-all"]
fn an_archive_outlasts_ordinary_mishaps() {
    if RecoveryKey::lacks_tools() {
        return;
    }
    with_cluster(ClusterOptions { nodes: 5, ..ClusterOptions::default() }, async |cluster| {
        let key = RecoveryKey::generate(cluster.directory().join("first.key"))?;
        let scene = Scene::begin(cluster, Some(&key)).await?;
        let (early, folder) = (scene.mark().await?, scene.row().await?.text("folder")?);
        let address = move_credentials(&scene).await?;
        ensure!(scene.row().await?.text("folder")? == folder, "a new archive has begun");
        scene.check_at(early).await?;
        rotate_the_cluster_key_during_a_backup(cluster, &scene).await?;
        lose_a_pack(&scene).await?;

        let last = scene.mark().await?;
        scene.wait_archived(last).await?;
        let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let survivor = cluster.node(&view.secondaries().next().unwrap().node)?.clone();
        let holders = view.replicas.iter().map(|replica| &replica.node);
        nemesis::kill_nodes(cluster, holders.filter(|node| **node != survivor.name))?;
        let scene = Scene { admin: AdminClient::open([&survivor]).await?, app: survivor.app(), ..scene };
        scene.admin.until_row("SHOW DATABASES", &[("phase", "quorum lost")], HEAL_LIMIT).await?;
        let in_place = format!("{DEMO_DATABASE} IN PLACE");
        scene.refusal(&format!("RESTORE DATABASE {in_place}"), "55000", "may go on committing").await?;
        restore(&scene.admin, &format!("{in_place} ACCEPT DATA LOSS")).await?;
        check_marks(&scene.app, last.1).await?;

        let key = RecoveryKey::generate(cluster.directory().join("second.key"))?;
        scene.run(&format!("ALTER CLUSTER SET archive_recovery_key = '{}'", key.public)).await?;
        let store = key.opens(&address).replace(" RECOVERY", &format!(" FOLDER '{folder}' RECOVERY"));
        let explain = format!("EXPLAIN RESTORE DATABASE {DEMO_DATABASE} {store} TO copies.old");
        wait::until("the new key opens the ended archive", HEAL_LIMIT, async || {
            Ok(scene.run(&explain).await.map(drop))
        })
        .await
    });
}

/// Returns the new address. The former credentials stop working.
async fn move_credentials(scene: &Scene) -> anyhow::Result<String> {
    let former = scene.store.address();
    let (_, file) = former.split_once("credentials=").unwrap();
    std::fs::copy(file, format!("{file}-moved"))?;
    let address = format!("{former}-moved");
    scene.run(&format!("ALTER CLUSTER SET archive = '{address}'")).await?;
    scene.store.give_client("revoked");
    scene.wait_archived(scene.mark().await?).await.map(|()| address)
}

async fn rotate_the_cluster_key_during_a_backup(cluster: &Cluster, scene: &Scene) -> anyhow::Result<()> {
    let other = cluster.admin().await?;
    let backup = format!("BACKUP DATABASE {DEMO_DATABASE}");
    let is_running = [("task", "backup.base"), ("activity", "running")];
    scene.store.inject(StoreFault::Slow);
    let rotate = async {
        other.until_row("SHOW TASKS", &is_running, HEAL_LIMIT).await?;
        other.rows_within("ROTATE CLUSTER KEY", HEAL_LIMIT).await?;
        other
            .until_row("SHOW TASKS", &is_running, HEAL_LIMIT)
            .await
            .context("the backup has ended too early")?;
        scene.store.heal();
        Ok(())
    };
    tokio::try_join!(scene.run(&backup), rotate)?;
    let events = format!("{:?}", scene.run("SHOW EVENTS").await?);
    ensure!(!events.contains("backup failed"), "{events}");
    Ok(())
}

async fn lose_a_pack(scene: &Scene) -> anyhow::Result<()> {
    // An old one would be replaced for its age before any listing.
    scene.run(&format!("BACKUP DATABASE {DEMO_DATABASE}")).await?;
    let lost_at = std::time::SystemTime::now();
    below(&scene.folder().await?, "pack").into_iter().try_for_each(std::fs::remove_file)?;
    scene
        .refusal(&format!("EXPLAIN RESTORE DATABASE {DEMO_DATABASE}"), "58030", "is not in the store")
        .await?;
    // The store is listed four times in this time.
    scene.run("ALTER CLUSTER SET archive_keep = '2 min'").await?;
    scene.wait("damaged").await?;
    scene.run("ALTER CLUSTER RESET archive_keep").await?;
    scene.run(&format!("BACKUP DATABASE {DEMO_DATABASE}")).await?;
    scene.run(&format!("VERIFY BACKUP {DEMO_DATABASE}")).await?;
    let from = scene.wait("ok").await?.text("restorable_from")?;
    ensure!(
        humantime::parse_rfc3339(&from)? > lost_at,
        "times of the lost base backups are listed, from {from}"
    );
    Ok(())
}
