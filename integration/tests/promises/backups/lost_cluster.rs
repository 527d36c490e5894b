//! One statement brings a lost cluster back, even if its client and the leader die. Another takes its archives over.

use super::{Scene, check_marks};
use anyhow::ensure;
use quorate_integration::backups::{self, ARCHIVE_LIMIT, RecoveryKey, as_of, restore};
use quorate_integration::{
    Cluster, ClusterOptions, Endpoint, failpoints, operations, size, wait, with_cluster,
};
use std::time::SystemTime;

/// Each with the owner that has it.
const SETTINGS: [(&str, &str, &str); 6] = [
    ("CLUSTER", "archive_keep", "3 days"),
    ("CLUSTER", "work_mem", "5MB"),
    ("TIER small", "sessions", "50"),
    ("SERVER shop", "max_databases", "7"),
    ("SERVER shop", "tier", "small"),
    ("DATABASE shop.orders", "output_rate", "9MB/s"),
];

#[test]
fn a_lost_cluster_is_restored_with_its_settings_and_its_archives_are_adopted() {
    let options = ClusterOptions { nodes: 3, failpoints: true, ..ClusterOptions::default() };
    with_cluster(options.clone(), async |cluster| {
        let early_time = SystemTime::now();
        let key_file = cluster.directory().join("recovery.key");
        let key = (!RecoveryKey::lacks_tools()).then(|| RecoveryKey::generate(key_file)).transpose()?;
        let scene = Scene::begin(cluster, key.as_ref()).await?;
        let with_key = key.map(|key| format!("RECOVERY KEY '{}'", key.secret)).unwrap_or_default();
        let archive = format!("ARCHIVE '{}' {with_key}", scene.store.address());
        scene.run("CREATE TIER small").await?;
        scene.run("CREATE SERVER shop ADMIN keeper PASSWORD 'secret'").await?;
        for name in ["shop.orders", "shop.scratch", "demo.second"] {
            scene.operate(&format!("CREATE DATABASE {name}")).await?;
        }
        let fill = "CREATE TABLE marks AS SELECT generate_series(1, 100) AS mark";
        scene.app.with_database("second").session().await?.run(fill).await?;
        for (owner, name, value) in SETTINGS {
            scene.run(&format!("ALTER {owner} SET {name} = '{value}'")).await?;
        }
        for name in ["shop.orders", "shop.scratch", "demo.second"] {
            backups::wait_state(&scene.admin, name, "ok").await?;
        }
        let before_drop = as_of(SystemTime::now());
        scene.operate("DROP DATABASE shop.scratch").await?;
        let early = scene.mark().await?;
        let last = scene.mark().await?;
        scene.wait_archived(last).await?;
        scene.run("SHOW RESTORE POINTS shop.orders").await?;
        scene.run("SHOW RESTORE POINTS demo.second").await?;
        let explain = format!("EXPLAIN RESTORE DATABASE shop.scratch FROM {archive} {before_drop}");
        wait::until("the store knows that it has all up to the drop", ARCHIVE_LIMIT, async || {
            let rows = scene.run(&format!("SHOW RESTORE POINTS shop.scratch FROM {archive}")).await?;
            rows[0].text("ended")?;
            Ok(scene.run(&explain).await)
        })
        .await?;
        let settings = async |scene: &Scene| {
            let rows =
                [scene.run("SHOW SETTINGS OF shop.orders").await?, scene.run("SHOW SETTINGS OF shop").await?];
            anyhow::Ok(format!("{rows:?}"))
        };
        let before = settings(&scene).await?;
        cluster.kill_everything()?;

        let mut new = Cluster::start(options).await?;
        let scene = Scene { admin: new.admin().await?, app: new.nodes()[0].app(), ..scene };
        scene.operate("DROP DATABASE demo.app PURGE").await?;
        scene.run("DROP SERVER demo").await?;
        refusals(&scene, &archive, early_time).await?;
        let order = format!("RESTORE CLUSTER FROM {archive}");
        finish_without_client_and_leader(&mut new, &order).await?;
        let scene = Scene { admin: new.admin().await?, ..scene };
        for (clause, outcome) in [("KEY 'first'", "restored"), ("", "exists")] {
            let rows = scene.run(&format!("{order} {clause}")).await?;
            let found =
                rows.iter().map(|row| Ok(format!("{} {}", row.text("database")?, row.text("outcome")?)));
            let mut found = found.collect::<anyhow::Result<Vec<_>>>()?;
            found.sort();
            ensure!(
                found
                    == [
                        format!("app {outcome}"),
                        "orders exists".to_owned(),
                        "scratch skipped".to_owned(),
                        format!("second {outcome}")
                    ],
                "{rows:?}"
            );
        }
        check_marks(&scene.app, last.1).await?;
        check_marks(&scene.app.with_database("second"), 100).await?;
        let after = settings(&scene).await?;
        ensure!(after == before && after.contains("small"), "{before}\n{after}");
        let orders = Endpoint::new(scene.app.port, "keeper@shop", "secret", "orders");
        ensure!(orders.session().await?.value("SHOW work_mem").await?.as_deref() == Some("5MB"));

        scene.refusal(&format!("ADOPT {archive}"), "55000", "may be running").await?;
        let adopted = scene.run(&format!("ADOPT {archive} FORCE")).await?;
        ensure!(adopted.len() == 4 && scene.run(&format!("ADOPT {archive}")).await?.is_empty());
        scene.wait("ok").await?;
        if size::is_full() {
            restore(&scene.admin, &format!("demo.app TO demo.early {}", as_of(early.0))).await?;
            check_marks(&scene.app.with_database("early"), early.1).await?;
        }
        scene.run(&format!("EXPLAIN RESTORE DATABASE demo.app {}", as_of(early.0))).await?;
        scene.run(&format!("EXPLAIN RESTORE DROPPED DATABASE shop.scratch {before_drop}")).await?;
        scene.run("PURGE DATABASE shop.scratch").await?;
        wait::until("the purged archive is deleted", ARCHIVE_LIMIT, async || {
            let mut left = backups::objects(&scene.store.files()).into_iter();
            Ok(left.find(|file| file.to_string_lossy().contains("/scratch-")).map_or(Ok(()), Err))
        })
        .await?;
        new.stop().await
    });
}

/// The leader dies after it has begun the first of two restores, and before it has recorded that operation's id.
async fn finish_without_client_and_leader(cluster: &mut Cluster, order: &str) -> anyhow::Result<()> {
    let point = "job::after_restore_databases";
    let (leader, job) = operations::interrupt_job(cluster.nodes(), order, "first", point).await?;
    failpoints::wait_dead(cluster, &leader, point).await?;
    cluster.start_node(&leader.name).await?;
    let admin = cluster.admin().await?;
    admin.rows_within(&format!("WAIT OPERATION {job}"), ARCHIVE_LIMIT).await?;
    let notices = admin.session.notices();
    let begun_by_successor = notices.iter().filter(|notice| notice.message().contains(": begun;")).count();
    ensure!(begun_by_successor == 1, "the job was not midway: {notices:?}");
    for node in cluster.nodes() {
        let map = std::fs::read(node.data_dir.join("map/map.redb"))?;
        let text = String::from_utf8_lossy(&map);
        ensure!(
            text.contains("RestoreDatabases") && !text.contains("AGE-SECRET-KEY-1"),
            "the map of {}",
            node.name
        );
    }
    Ok(())
}

/// Neither a time before all backups nor a damaged description passes for a restored cluster.
async fn refusals(scene: &Scene, archive: &str, before_all: SystemTime) -> anyhow::Result<()> {
    let store = format!("FROM {archive}");
    scene
        .refusal(
            &format!("RESTORE SERVER shop {store} {}", as_of(before_all)),
            "55000",
            "no database can be restored",
        )
        .await?;
    ensure!(
        scene.admin.session.notices().iter().any(|notice| notice.message().contains("its backups begin at"))
    );
    let mut originals = Vec::new();
    for about in super::below(&scene.store.files().join("databases/demo"), "about") {
        originals.push((about.clone(), std::fs::read(&about)?));
        std::fs::write(about, "damaged")?;
    }
    scene
        .refusal(
            &format!("RESTORE CLUSTER {store}"),
            "58000",
            "2 of 3 databases are not restored, among them demo/app-",
        )
        .await?;
    Ok(originals.into_iter().try_for_each(|(about, content)| std::fs::write(about, content))?)
}
