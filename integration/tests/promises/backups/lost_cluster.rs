//! One statement brings a lost cluster back, and another takes its archives over.

use super::{Scene, check_marks};
use anyhow::ensure;
use quorate_integration::backups::{self, ARCHIVE_LIMIT, as_of, restore};
use quorate_integration::{Cluster, ClusterOptions, Endpoint, size, wait, with_cluster};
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
    let options = ClusterOptions { nodes: 3, ..ClusterOptions::default() };
    with_cluster(options.clone(), async |cluster| {
        let early_time = SystemTime::now();
        let scene = Scene::begin(cluster, None).await?;
        scene.run("CREATE TIER small").await?;
        scene.run("CREATE SERVER shop ADMIN keeper PASSWORD 'secret'").await?;
        for name in ["orders", "scratch"] {
            scene.operate(&format!("CREATE DATABASE shop.{name}")).await?;
        }
        for (owner, name, value) in SETTINGS {
            scene.run(&format!("ALTER {owner} SET {name} = '{value}'")).await?;
        }
        for name in ["shop.orders", "shop.scratch"] {
            backups::wait_state(&scene.admin, name, "ok").await?;
        }
        let before_drop = as_of(SystemTime::now());
        scene.operate("DROP DATABASE shop.scratch").await?;
        let (address, early, last) = (scene.store.address(), scene.mark().await?, scene.mark().await?);
        scene.wait_archived(last).await?;
        scene.run("SHOW RESTORE POINTS shop.orders").await?;
        let explain = format!("EXPLAIN RESTORE DATABASE shop.scratch FROM ARCHIVE '{address}' {before_drop}");
        wait::until("the store knows that it has all up to the drop", ARCHIVE_LIMIT, async || {
            let rows =
                scene.run(&format!("SHOW RESTORE POINTS shop.scratch FROM ARCHIVE '{address}'")).await?;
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

        let new = Cluster::start(options).await?;
        let scene = Scene { admin: new.admin().await?, app: new.nodes()[0].app(), ..scene };
        scene.operate("DROP DATABASE demo.app PURGE").await?;
        scene.run("DROP SERVER demo").await?;
        refusals(&scene, early_time).await?;
        for outcome in ["restored", "exists"] {
            let rows = scene.run(&format!("RESTORE CLUSTER FROM ARCHIVE '{address}'")).await?;
            let found =
                rows.iter().map(|row| Ok(format!("{} {}", row.text("database")?, row.text("outcome")?)));
            let mut found = found.collect::<anyhow::Result<Vec<_>>>()?;
            found.sort();
            ensure!(
                found == [format!("app {outcome}"), "orders exists".to_owned(), "scratch skipped".to_owned()],
                "{rows:?}"
            );
        }
        check_marks(&scene.app, last.1).await?;
        let after = settings(&scene).await?;
        ensure!(after == before && after.contains("small"), "{before}\n{after}");
        let orders = Endpoint::new(scene.app.port, "keeper@shop", "secret", "orders");
        ensure!(orders.session().await?.value("SHOW work_mem").await?.as_deref() == Some("5MB"));

        scene.refusal(&format!("ADOPT ARCHIVE '{address}'"), "55000", "may be running").await?;
        let adopted = scene.run(&format!("ADOPT ARCHIVE '{address}' FORCE")).await?;
        ensure!(adopted.len() == 3 && scene.run(&format!("ADOPT ARCHIVE '{address}'")).await?.is_empty());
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

/// Neither a time before all backups nor a damaged description passes for a restored cluster.
async fn refusals(scene: &Scene, before_all: SystemTime) -> anyhow::Result<()> {
    let store = format!("FROM ARCHIVE '{}'", scene.store.address());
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
    let about = super::below(&scene.store.files().join("databases/demo"), "about").remove(0);
    let content = std::fs::read(&about)?;
    std::fs::write(&about, "damaged")?;
    scene
        .refusal(
            &format!("RESTORE CLUSTER {store}"),
            "58000",
            "1 of 2 databases are not restored, among them demo/app-",
        )
        .await?;
    Ok(std::fs::write(about, content)?)
}
