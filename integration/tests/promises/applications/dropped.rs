//! A dropped database comes back with every commit, until its time or the disk's room is up.

use super::{expect, login, three_nodes};
use anyhow::ensure;
use quorate_integration::admin::{DatabaseView, ReplicaRow};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::operations::OPERATION_LIMIT;
use quorate_integration::sql::expect_sqlstate;
use quorate_integration::{DEMO_DATABASE, copies, leftovers, nemesis, process, wait, with_cluster};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;

#[test]
#[ignore = "make test-all"]
fn a_drop_is_taken_back_after_restarts_and_without_its_primary() {
    with_cluster(three_nodes(), async |cluster| {
        let view = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let (lost, others) = (view.primary()?.node.clone(), cluster.others(&view.primary()?.node));
        let app = others[0].app();
        app.session().await?.run("CREATE TABLE kept AS SELECT generate_series(1, 1000) i").await?;
        cluster
            .admin()
            .await?
            .run_operation(&format!("DROP DATABASE {DEMO_DATABASE}"), OPERATION_LIMIT)
            .await?;
        expect_sqlstate(app.connect().await, "3D000", "a dropped database")?;
        ensure!(
            view.replicas.iter().all(|replica| process::of_instance(&replica.data_directory).is_empty()),
            "it still runs"
        );

        let admin = cluster.admin().await?;
        let (_, why) = admin.expect_error(&format!("DROP DATABASE {DEMO_DATABASE} PURGE")).await?;
        ensure!(why.contains("PURGE DATABASE demo.app"), "{why}");

        // Meanwhile the name is taken, and the server's roles change.
        admin.run_operation(&format!("CREATE DATABASE {DEMO_DATABASE}"), OPERATION_LIMIT).await?;
        app.session()
            .await?
            .run("CREATE USER max PASSWORD 'max' IN ROLE demo; ALTER ROLE demo PASSWORD 'new'")
            .await?;
        let dropped = admin.rows("SHOW DROPPED").await?;
        ensure!(dropped.len() == 1 && dropped[0].text("by")? == "operator admin", "{dropped:?}");
        ensure!(admin.expect_error(&format!("UNDROP DATABASE {DEMO_DATABASE}")).await?.0 == "42P04");
        cluster.stop_node(&others[1].name).await?;
        cluster.start_node(&others[1].name).await?;
        let now = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
        let users = |view: &DatabaseView| {
            let user = |replica: &ReplicaRow| {
                Some((replica.node.clone(), replica.data_directory.metadata().ok()?.uid()))
            };
            BTreeMap::from_iter(view.replicas.iter().filter_map(user))
        };
        ensure!(users(&now) == users(&view), "the kept data has cost the server its user");
        nemesis::kill_node(cluster, &lost)?;

        let admin = quorate_integration::AdminClient::open(&others).await?;
        let undrop = format!("UNDROP DATABASE {DEMO_DATABASE} ID {} AS before", dropped[0].text("id")?);
        wait::until("the map has a leader", HEAL_LIMIT, async || Ok(admin.rows(&undrop).await)).await?;
        let before = app.with_database("before");
        let max = login(&before, "max", "max").session().await?;
        expect(
            &max,
            "INSERT INTO kept VALUES (0); SELECT count(*) || current_database() FROM kept",
            "1001before",
        )
        .await?;
        expect_sqlstate(before.connect().await, "28P01", "the password that it was dropped with")?;
        cluster.start_node(&lost).await?;
        let whole = cluster.wait_healthy("demo.before", 3, HEAL_LIMIT).await?;
        ensure!(copies::agree(&whole, "SELECT count(*)::text FROM kept").await? == "1001");
        drop(max);
        let events = admin.rows("SHOW EVENTS").await?;
        for reason in ["drop database by operator admin; its data is kept", "undrop database"] {
            ensure!(
                events.iter().any(|row| row.text("reason").is_ok_and(|told| told == reason)),
                "{events:?}"
            );
        }

        app.with_password("new").session().await?.run("DROP DATABASE before").await?;
        ensure!(whole.replicas.iter().all(|replica| replica.data_directory.exists()), "its data is gone");
        admin.rows("ALTER CLUSTER SET keep_dropped_s = 1").await?;
        leftovers::wait_clean(cluster).await?;
        ensure!(admin.expect_error("UNDROP DATABASE demo.before").await?.0 == "3D000");
        Ok(())
    });
}
