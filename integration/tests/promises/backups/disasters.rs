//! All copies of a database are lost, and then the whole cluster.

use super::{Scene, check_marks};
use anyhow::{Context, ensure};
use quorate_integration::backups::{self, RecoveryKey, as_of, restore};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::{
    Cluster, ClusterOptions, DEMO_DATABASE, Endpoint, nemesis, process, wait, with_cluster,
};

#[test]
#[ignore = "make test-all"]
fn the_archive_outlives_all_copies_and_the_cluster() {
    if RecoveryKey::lacks_tools() {
        return;
    }
    let options = ClusterOptions { nodes: 3, ..ClusterOptions::default() };
    with_cluster(options.clone(), async |cluster| {
        let key = RecoveryKey::generate(cluster.directory().join("recovery.key"))?;
        let scene = Scene::begin(cluster, Some(&key)).await?;
        lose_all_copies(&scene).await?;

        scene.run("CREATE SERVER shop ADMIN keeper PASSWORD 'secret'").await?;
        scene.operate("CREATE DATABASE shop.orders").await?;
        let orders = Endpoint::new(scene.app.port, "keeper@shop", "secret", "orders");
        orders.session().await?.run("CREATE TABLE marks AS SELECT 1 AS mark").await?;
        let session = orders.session().await?;
        session.run("CREATE ROLE clerk LOGIN PASSWORD 'former'; GRANT SELECT ON marks TO clerk").await?;
        session.run("GRANT CONNECT ON DATABASE orders TO clerk").await?;
        scene.run("BACKUP DATABASE shop.orders").await?;
        scene.run("CREATE RESTORE POINT 'early' FOR shop.orders").await?;
        session.run("ALTER ROLE clerk PASSWORD 'last'").await?;
        scene.run("SHOW RESTORE POINTS shop.orders").await?;
        scene.wait("ok").await?;
        let (early, last) = (scene.mark().await?, scene.mark().await?);
        scene.wait_archived(last).await?;
        cluster.kill_everything()?;

        let new = Cluster::start(options).await?;
        let (address, app) = (scene.store.address(), new.nodes()[0].app());
        let scene = Scene { admin: new.admin().await?, app, ..scene };
        let (store, other) = (key.opens(&address), RecoveryKey::generate(new.directory().join("other.key"))?);
        for words in [format!("FROM ARCHIVE '{address}'"), other.opens(&address)] {
            scene.refusal(&format!("RESTORE DATABASE shop.orders {words}"), "22023", "RECOVERY KEY").await?;
        }
        // The lost cluster's address, with its names in it.
        scene.run(&format!("ALTER SERVER demo SET archive = '{address}'")).await?;
        restore(&scene.admin, &format!("shop.orders {store}")).await?;
        check_marks(&Endpoint::new(scene.app.port, "keeper@shop", "secret", "orders"), 1).await?;
        // The roles are the server's again, as they last were.
        restore(&scene.admin, &format!("shop.orders {store} TO shop.early AS OF NAME 'early'")).await?;
        check_marks(&Endpoint::new(scene.app.port, "clerk@shop", "last", "early"), 1).await?;
        let own = scene.wait("ok").await?.text("folder")?;
        scene.refusal(&format!("RESTORE DATABASE demo.app {store} TO demo.lost"), "55000", "FOLDER").await?;
        let points = scene.run(&format!("SHOW RESTORE POINTS demo.app {store}")).await?;
        let lost = points.iter().filter(|row| row.text("folder").is_ok_and(|folder| folder != own));
        let lost = lost.max_by_key(|row| row.text("until").ok()).map(|row| row.text("folder")).transpose()?;
        let store = store.replace(" RECOVERY", &format!(" FOLDER '{}' RECOVERY", lost.unwrap_or_default()));
        restore(&scene.admin, &format!("demo.app {store} TO demo.early {}", as_of(early.0))).await?;
        check_marks(&scene.app.with_database("early"), early.1).await?;
        restore(&scene.admin, &format!("demo.app {store} IN PLACE")).await?;
        check_marks(&scene.app, last.1).await?;

        let secret = key.secret.split_whitespace().last().unwrap_or_default().as_bytes();
        let files = new.nodes().iter().flat_map(|node| backups::objects(node.data_dir.parent().unwrap()));
        for file in files.filter(|file| !file.components().any(|part| part.as_os_str() == "replicas")) {
            let bytes = std::fs::read(&file).unwrap_or_default();
            ensure!(
                !bytes.windows(secret.len()).any(|part| part == secret),
                "{} has the key",
                file.display()
            );
        }
        new.stop().await
    });
}

async fn lose_all_copies(scene: &Scene) -> anyhow::Result<()> {
    let recover = format!("FORCE RECOVER DATABASE {DEMO_DATABASE} FROM ARCHIVE ACCEPT DATA LOSS");
    scene.refusal(&recover, "55000", "").await?;
    let mark = scene.mark().await?;
    scene.wait_archived(mark).await?;
    let replicas = scene.admin.database(DEMO_DATABASE).await?.replicas;
    // None must be copied from another that is still whole.
    process::stop(&Vec::from_iter(
        replicas.iter().flat_map(|replica| process::of_instance(&replica.data_directory)),
    ))?;
    replicas.iter().try_for_each(|replica| nemesis::lose_disk(replica).map(drop))?;
    wait::until("quorum lost", HEAL_LIMIT, async || {
        let row = scene.admin.database(DEMO_DATABASE).await?.row;
        Ok(if row.phase == "quorum lost" { Ok(()) } else { Err(row) })
    })
    .await?;
    // As after a crash in an upload: a name in the index shows log that has not arrived.
    let index = backups::objects(&scene.folder().await?)
        .into_iter()
        .rfind(|path| path.to_string_lossy().contains("/index/quiet_"));
    let index = index.context("a mark of a quiet time")?;
    let name = index.file_name().unwrap().to_string_lossy();
    std::fs::write(index.with_file_name(name.replacen("quiet_00000000", "quiet_00000001", 1)), "")?;
    scene.operate(&recover).await?;
    ensure!(
        scene.admin.session.notices().iter().any(|notice| notice.message().contains("later log was begun"))
    );
    check_marks(&scene.app, mark.1).await
}
