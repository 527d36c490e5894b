//! The kinds of restore, from the demo's own directory, and what may happen while one runs.

use super::s3::StoreFault;
use super::{MARKS, Scene, below, check_marks, marks_up_to, steps};
use anyhow::{Context, ensure};
use quorate_integration::admin::{AdminRow, DatabaseView, ReplicaRow};
use quorate_integration::backups::{self, ARCHIVE_LIMIT, objects, restore};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::operations::{self, OPERATION_LIMIT};
use quorate_integration::regions::has;
use quorate_integration::{
    AdminClient, Cluster, ClusterOptions, DEMO_DATABASE, Endpoint, copies, failpoints, nemesis, process,
    wait, with_cluster,
};
use std::time::Duration;

type ReplayFault = fn(&[process::OsProcess]) -> anyhow::Result<()>;

#[test]
fn a_time_a_name_and_a_position_are_reached_after_a_failover() {
    with_cluster(ClusterOptions { nodes: 3, archive: true, ..ClusterOptions::default() }, async |cluster| {
        let scene = Scene::around(cluster).await?;
        scene.wait("ok").await?;
        steps! {
            a_secondary_archives_without_archive_command(&scene);
            a_time_on_each_side_of_a_failover(cluster, &scene);
            the_secondaries_read_the_directory_too(cluster, &scene);
            a_name_and_a_position(&scene);
            in_place_and_undone(&scene);
        }
        Ok(())
    });
}

#[test]
#[ignore = "make test-all"]
fn every_kind_of_restore_reaches_its_point() {
    restore_in_every_way(false);
}

#[test]
#[ignore = "make soak"]
fn soak_every_kind_of_restore_follows_restores_in_place() {
    restore_in_every_way(true);
}

#[test]
#[ignore = "make test-all"]
fn a_restore_outlives_a_hung_secondary_and_explains_a_killed_primary() {
    let limit = Some(Duration::from_secs(480));
    with_cluster(
        ClusterOptions { nodes: 3, archive: true, limit, ..ClusterOptions::default() },
        async |cluster| {
            let scene = Scene::around(cluster).await?;
            scene.wait("ok").await?;
            steps! {
                a_secondary_whose_replay_fails_copies_the_primary(cluster, &scene, process::stop);
                a_killed_replay_of_the_primary_names_the_signal(cluster, &scene);
            }
            Ok(())
        },
    );
}

#[test]
#[ignore = "make test-all"]
fn a_repeated_restore_gives_the_server_that_it_created_its_settings() {
    with_cluster(
        ClusterOptions { archive: true, failpoints: true, ..ClusterOptions::default() },
        async |cluster| {
            const RESTORE: &str = "RESTORE DROPPED DATABASE shop.orders KEY 'again'";
            let victim = cluster.nodes()[3].clone();
            let admin = AdminClient::open(&cluster.nodes()[..1]).await?;
            let has_budget = async || {
                let settings = admin.rows("SHOW UNIT OF shop").await?;
                anyhow::Ok(
                    settings.iter().any(|row| has(row, &[("property", "budget_sessions"), ("value", "70")])),
                )
            };
            admin.rows("CREATE SERVER shop ADMIN keeper PASSWORD 'secret'").await?;
            admin.rows("ALTER SERVER shop SET BUDGET (sessions = 70)").await?;
            admin.run_operation("CREATE DATABASE shop.orders", OPERATION_LIMIT).await?;
            backups::wait_state(&admin, "shop.orders", "ok").await?;
            admin.run_operation("DROP DATABASE shop.orders", OPERATION_LIMIT).await?;
            admin.rows_within("DROP SERVER shop", OPERATION_LIMIT).await?;

            failpoints::arm(&victim, "restore::after_server").await?;
            ensure!(AdminClient::open([&victim]).await?.rows(RESTORE).await.is_err());
            failpoints::wait_dead(cluster, &victim, "restore::after_server").await?;
            cluster.start_node(&victim.name).await?;
            admin.run_operation(RESTORE, OPERATION_LIMIT).await?;
            ensure!(has_budget().await?, "the server lacks its budget");

            admin.rows("ALTER SERVER shop RESET BUDGET").await?;
            admin.rows(RESTORE).await?;
            ensure!(!has_budget().await?, "a later repetition has set the budget again");
            Ok(())
        },
    );
}

fn restore_in_every_way(repeats_quick_steps: bool) {
    // Two steps wait out limits of the daemon: for a drop's log, and for a lost node.
    let limit = Some(Duration::from_secs(360));
    let options = ClusterOptions { archive: true, failpoints: true, limit, ..ClusterOptions::default() };
    with_cluster(options, async |cluster| {
        let mut scene = Scene::around(cluster).await?;
        let row = scene.wait("ok").await?;
        ensure!(row.text("encryption")? == "age", "the demo's archive: {row:?}");
        steps! {
            a_secondary_archives_without_archive_command(&scene);
            the_directory_is_not_mounted(cluster, &scene);
            a_secondary_whose_replay_fails_copies_the_primary(cluster, &scene, process::kill);
        }
        if repeats_quick_steps {
            steps! {
                a_name_and_a_position(&scene);
                in_place_and_undone(&scene);
            }
        }
        steps! {
            dropped_with_its_server_and_purged(cluster, &scene);
            a_server_outlasts_log_that_the_store_lacks(cluster, &scene);
            the_coordinator_dies(cluster, &mut scene);
            cancelled_and_then_its_node_is_lost(cluster, &mut scene);
        }
        Ok(())
    });
}

async fn a_secondary_archives_without_archive_command(scene: &Scene) -> anyhow::Result<()> {
    scene.wait_archived(scene.mark().await?).await?;
    let (view, archiver) = (scene.admin.database(DEMO_DATABASE).await?, scene.archiver().await?);
    ensure!(view.secondaries().any(|replica| replica.node == archiver), "{archiver}: {view:?}");
    ensure!(copies::query(view.primary()?, "app", "SHOW archive_mode").await? == "off");
    Ok(())
}

/// A commit follows each time at once, so a restore that goes too far has a mark too many.
async fn a_time_on_each_side_of_a_failover(cluster: &Cluster, scene: &Scene) -> anyhow::Result<()> {
    let view = scene.admin.database(DEMO_DATABASE).await?;
    let (before, _) = (scene.mark().await?, scene.mark().await?);
    nemesis::kill_postmaster(view.primary()?)?;
    cluster.wait_failover(DEMO_DATABASE, &view.primary()?.node, HEAL_LIMIT).await?;
    let (after, last) = (scene.mark().await?, scene.mark().await?);
    cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    scene.wait_archived(last).await?;
    scene.check_at(before).await?;
    scene.check_at(after).await
}

/// How a replica got its data. `None` while that is incomplete.
fn origin_of(replica: &ReplicaRow) -> Option<String> {
    let marker = std::fs::read_to_string(replica.data_directory.with_file_name("complete")).ok()?;
    Some(marker.split_once(" by PostgreSQL")?.0.to_owned())
}

/// The source has failed over, so a secondary that kept its epoch would outrank the restored primary.
async fn the_secondaries_read_the_directory_too(cluster: &Cluster, scene: &Scene) -> anyhow::Result<()> {
    let mark = scene.mark().await?;
    let copy = scene.copy("").await?;
    let name = format!("copies.{}", copy.database);
    let view = cluster.wait_healthy(&name, 3, HEAL_LIMIT).await?;
    for replica in view.secondaries() {
        ensure!(origin_of(replica).as_deref() == Some("restore"), "{:?}: {replica:?}", origin_of(replica));
    }
    // A scan of a standby's WAL begins at this checkpoint, which must not be the source's.
    copies::agree(&view, "SELECT timeline_id::text FROM pg_control_checkpoint()").await?;
    ensure!(copies::agree(&view, MARKS).await? == marks_up_to(mark.1));
    copy.session().await?.run(&format!("INSERT INTO marks VALUES ({})", mark.1 + 1)).await?;
    nemesis::kill_postmaster(view.primary()?)?;
    cluster.wait_failover(&name, &view.primary()?.node, HEAL_LIMIT).await?;
    check_marks(&copy, mark.1 + 1).await?;
    scene.drop_copy(&copy).await
}

/// Begins a restore to `copies.mixed`, and gives the fault to the first of these replicas that replays the archive.
async fn interrupt_replay(
    cluster: &Cluster,
    scene: &Scene,
    key: &str,
    candidates: fn(&DatabaseView) -> Vec<&ReplicaRow>,
    fault: ReplayFault,
) -> anyhow::Result<(String, ReplicaRow)> {
    let statement = "RESTORE DATABASE demo.app TO copies.mixed";
    let operation = operations::begin(cluster.nodes(), statement, key).await?;
    let (victim, standby) = wait::until("a replica replays", OPERATION_LIMIT, async || {
        let view = scene.admin.database("copies.mixed").await?;
        let running = |replica: &ReplicaRow| (replica.clone(), process::of_instance(&replica.data_directory));
        Ok(candidates(&view).into_iter().map(running).find(|(_, processes)| !processes.is_empty()).ok_or(()))
    })
    .await?;
    fault(&standby)?;
    ensure!(origin_of(&victim).is_none(), "the replica was complete before the fault");
    Ok((operation, victim))
}

async fn a_killed_replay_of_the_primary_names_the_signal(
    cluster: &Cluster,
    scene: &Scene,
) -> anyhow::Result<()> {
    // A primary waits for no other replica, so only a long replay leaves the time to kill it.
    scene.app.session().await?.run("CREATE TABLE filler AS SELECT generate_series(1, 1000000)").await?;
    let (operation, _) =
        interrupt_replay(cluster, scene, "killed", |view| Vec::from_iter(view.primary()), process::kill)
            .await?;
    let failure = scene.admin.wait_operation(&operation, OPERATION_LIMIT).await.err().context("a failure")?;
    ensure!(failure.to_string().contains("SIGKILL"), "{failure}");
    Ok(())
}

async fn a_secondary_whose_replay_fails_copies_the_primary(
    cluster: &Cluster,
    scene: &Scene,
    fault: ReplayFault,
) -> anyhow::Result<()> {
    const STALL_LIMIT: Duration = Duration::from_secs(120);
    let mark = scene.mark().await?;
    let (operation, victim) =
        interrupt_replay(cluster, scene, "mixed", |view| view.secondaries().collect(), fault).await?;
    scene.admin.wait_operation(&operation, STALL_LIMIT + OPERATION_LIMIT).await?;
    ensure!(origin_of(&victim).as_deref() == Some("base backup"), "{:?}", origin_of(&victim));
    let view = cluster.wait_healthy("copies.mixed", 3, HEAL_LIMIT).await?;
    ensure!(copies::agree(&view, MARKS).await? == marks_up_to(mark.1));
    scene.operate("DROP DATABASE copies.mixed PURGE").await
}

async fn the_directory_is_not_mounted(cluster: &Cluster, scene: &Scene) -> anyhow::Result<()> {
    let [store, away] = ["archive", "away"].map(|name| cluster.demo_dir().join(name));
    std::fs::rename(&store, &away)?;
    std::fs::create_dir(&store)?;
    let mark = scene.mark().await?;
    wait::until("the reason", ARCHIVE_LIMIT, async || {
        let row = scene.row().await?;
        Ok(if row.text("detail")?.contains("Mount its disk") { Ok(()) } else { Err(row) })
    })
    .await?;
    std::fs::rename(&away, &store).context("something was written below the mount point")?;
    scene.wait_archived(mark).await
}

async fn a_name_and_a_position(scene: &Scene) -> anyhow::Result<()> {
    let named = scene.mark().await?;
    scene.run("CREATE RESTORE POINT 'it''s before' FOR demo.app").await?;
    let placed = scene.mark().await?;
    let lsn = scene.app.session().await?.value("SELECT pg_current_wal_lsn()").await?.context("a position")?;
    scene.app.session().await?.run("DROP TABLE marks").await?;
    ensure!(backups::kinds_of_points(&scene.admin, DEMO_DATABASE).await? == ["interval", "point"]);
    scene
        .refusal("EXPLAIN RESTORE DATABASE demo.app AS OF NAME 'other'", "55000", "no restore point")
        .await?;
    scene
        .refusal("RESTORE DATABASE demo.app TO demo.x KEY 'AGE-SECRET-KEY-1X'", "22023", "RECOVERY KEY")
        .await?;
    let plan = &scene.run("EXPLAIN RESTORE DATABASE demo.app AS OF NAME 'it''s before'").await?[0];
    ensure!(
        plan.number::<u64>("fetched_bytes")? > Some(0) && plan.number::<f64>("estimated_s")? > Some(0.0),
        "{plan:?}"
    );
    scene.check_restore("AS OF NAME 'it''s before'", named.1).await?;
    restore(&scene.admin, &format!("demo.app IN PLACE AS OF LSN '{lsn}'")).await?;
    scene.refusal("PURGE DATABASE demo.app", "55000", "KEEP BACKUPS").await?;
    wait::until("a purge", OPERATION_LIMIT, async || {
        Ok(scene.run("PURGE DATABASE demo.app KEEP BACKUPS").await)
    })
    .await?;
    scene.run("EXPLAIN RESTORE DATABASE demo.app AS OF NAME 'it''s before'").await?;
    check_marks(&scene.app, placed.1).await
}

async fn in_place_and_undone(scene: &Scene) -> anyhow::Result<()> {
    scene.wait("ok").await?;
    let session = scene.app.session().await?;
    session.run("CREATE ROLE reader LOGIN PASSWORD 'former'; GRANT SELECT ON marks TO reader").await?;
    session.run("GRANT CONNECT ON DATABASE app TO reader").await?;
    let (good, _) = (scene.mark().await?, scene.mark().await?);
    session.run("ALTER ROLE reader PASSWORD 'present'").await?;
    restore(&scene.admin, &format!("demo.app IN PLACE {}", backups::as_of(good.0))).await?;
    ensure!(session.run("SELECT 1").await.is_err(), "a session goes on with the former data");
    let reader = Endpoint::new(scene.app.port, "reader", "present", "app");
    check_marks(&reader, good.1).await?;
    ensure!(reader.with_password("former").connect().await.is_err(), "a restore has brought a password back");
    let undone = scene.wait("ok").await?.text("id")?;
    let session = scene.app.session().await?;
    session.run("DELETE FROM marks WHERE mark > 1").await?;
    let meanwhile = backups::as_of(std::time::SystemTime::now());
    // The map counts in milliseconds.
    tokio::time::sleep(Duration::from_millis(2)).await;
    scene.run("UNDO RESTORE DATABASE demo.app").await?;
    ensure!(session.run("SELECT 1").await.is_err(), "a session goes on with the restored data");
    check_marks(&scene.app, good.1 + 1).await?;
    scene.check_restore(&meanwhile, 1).await?;
    // The archive that is left spans that time too, with other data.
    scene.run(&format!("PURGE DATABASE demo.app ID {undone}")).await?;
    scene.refusal(&format!("EXPLAIN RESTORE DATABASE demo.app {meanwhile}"), "55000", "undone").await?;
    scene.wait_archived(scene.mark().await?).await
}

async fn dropped_with_its_server_and_purged(cluster: &Cluster, scene: &Scene) -> anyhow::Result<()> {
    scene.run("CREATE SERVER shop ADMIN keeper PASSWORD 'former'").await?;
    scene.run("ALTER SERVER shop SET archive_keep = '90 days'").await?;
    scene.operate("CREATE DATABASE shop.orders SET (sessions = 60)").await?;
    let folder = backups::wait_state(&scene.admin, "shop.orders", "ok").await?.text("folder")?;
    let orders = Endpoint::new(scene.app.port, "keeper@shop", "secret", "orders");
    orders.with_password("former").session().await?.run("CREATE TABLE marks AS SELECT 1 AS mark").await?;
    let former = backups::as_of(std::time::SystemTime::now());
    scene.operate("DROP DATABASE shop.orders").await?;
    scene.run("ALTER SERVER shop PASSWORD 'secret'; ALTER SERVER shop SET BUDGET (sessions = 70)").await?;
    scene.run("DROP SERVER shop").await?;
    backups::wait_state(&scene.admin, "shop.orders", "dropped").await?;
    scene.operate("RESTORE DROPPED DATABASE shop.orders").await?;
    check_marks(&orders, 1).await?;
    let settings = scene.admin.rows("SHOW UNIT OF shop").await?;
    for (name, value) in [("archive_keep", "90"), ("budget_sessions", "70"), ("sessions", "60")] {
        let is_restored = |row: &AdminRow| {
            row.text("property").is_ok_and(|found| found == name)
                && row.text("value").is_ok_and(|found| found.starts_with(value))
        };
        ensure!(settings.iter().any(is_restored), "{name} is not {value}: {settings:?}");
    }

    let store = cluster.demo_dir().join("archive");
    let own = backups::wait_state(&scene.admin, "shop.orders", "ok").await?.text("folder")?;
    let files =
        |folder: &str| ["keys", "databases"].map(|part| objects(&store.join(part).join(folder)).len());
    scene.refusal(&format!("EXPLAIN RESTORE DATABASE shop.orders {former}"), "55000", "the earliest").await?;
    ensure!(files(&own).iter().all(|count| *count > 0));
    scene.operate("DROP DATABASE shop.orders PURGE").await?;
    wait::until_true("the key and the objects are gone", ARCHIVE_LIMIT, || files(&own) == [0, 0]).await?;
    ensure!(files(&folder).iter().all(|count| *count > 0), "another database's archive was purged");
    Ok(())
}

async fn a_server_outlasts_log_that_the_store_lacks(cluster: &Cluster, scene: &Scene) -> anyhow::Result<()> {
    scene.run(&format!("ALTER SERVER shop SET archive = '{}'", scene.store.address())).await?;
    scene.operate("CREATE DATABASE shop.late").await?;
    let folder = backups::wait_state(&scene.admin, "shop.late", "ok").await?.text("folder")?;
    // The end of the log arrives, but follows no base backup, and only the dropped database's voters can notice.
    scene.store.inject(StoreFault::Unavailable);
    let bases = below(&scene.store.files().join("databases").join(folder), "base");
    ensure!(!bases.is_empty());
    bases.iter().try_for_each(std::fs::remove_file)?;
    scene.operate("DROP DATABASE shop.late").await?;
    scene.store.heal();
    wait::until("the loss is told", ARCHIVE_LIMIT, async || {
        let row = backups::row(&scene.admin, "shop.late").await?;
        Ok(if row.optional("last_base")?.is_none() { Ok(()) } else { Err(row) })
    })
    .await?;
    scene.refusal("DROP SERVER shop", "55000", "UNDROP DATABASE shop.late").await?;
    scene.run("UNDROP DATABASE shop.late").await?;
    cluster.wait_healthy("shop.late", 3, HEAL_LIMIT).await?;
    backups::wait_state(&scene.admin, "shop.late", "ok").await?;

    scene.store.inject(StoreFault::Unavailable);
    let late = Endpoint::new(scene.app.port, "keeper@shop", "secret", "late");
    late.session().await?.run("CREATE TABLE marks AS SELECT 1 AS mark").await?;
    scene.operate("DROP DATABASE shop.late").await?;
    scene.refusal("DROP SERVER shop", "55000", "UNDROP DATABASE shop.late").await?;
    // As the hint says.
    scene.run("UNDROP DATABASE shop.late").await?;
    scene.store.heal();
    cluster.wait_healthy("shop.late", 3, HEAL_LIMIT).await?;
    backups::wait_state(&scene.admin, "shop.late", "ok").await?;
    late.session().await?.run("INSERT INTO marks VALUES (2)").await?;
    scene.operate("DROP DATABASE shop.late").await?;
    scene.run("DROP SERVER shop").await?;
    scene.operate("RESTORE DROPPED DATABASE shop.late").await?;
    check_marks(&late, 2).await?;
    scene.operate("DROP DATABASE shop.late PURGE").await
}

async fn the_coordinator_dies(cluster: &mut Cluster, scene: &mut Scene) -> anyhow::Result<()> {
    // Its other steps are those of a creation.
    for (name, point) in [("early", "restore::after_claim"), ("late", "restore::after_opening")] {
        let mark = scene.mark().await?;
        let statement = format!("RESTORE DATABASE demo.app TO copies.{name}");
        let operation =
            operations::run_with_crash(cluster, &[], &statement, point).await?.text("operation")?;
        // At the node of the login, which may just have been restarted.
        scene.admin = AdminClient::open(&cluster.nodes()[..1]).await?;
        scene.admin.wait_operation(&operation, OPERATION_LIMIT).await?;
        let copy = Endpoint::new(scene.app.port, "demo@copies", "demo", name);
        check_marks(&copy, mark.1).await?;
        scene.drop_copy(&copy).await?;
    }
    cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await.map(drop)
}

/// A slow store keeps each restore busy.
async fn cancelled_and_then_its_node_is_lost(cluster: &mut Cluster, scene: &mut Scene) -> anyhow::Result<()> {
    scene.run(&format!("ALTER DATABASE demo.app SET archive = '{}'", scene.store.address())).await?;
    scene.run("BACKUP DATABASE demo.app").await?;
    let mark = scene.mark().await?;
    scene.wait_archived(mark).await?;
    let statement = "RESTORE DATABASE demo.app TO copies.slow";
    let begin = async |key: &str| {
        let operation = operations::begin(cluster.nodes(), statement, key).await?;
        scene.store.inject(StoreFault::Slow);
        wait::until("the restore tells its progress", OPERATION_LIMIT, async || {
            let row = operations::row(&scene.admin, &operation).await?;
            Ok(if row.text("step")?.contains("fetch") { Ok(()) } else { Err(row) })
        })
        .await?;
        anyhow::Ok((operation, scene.admin.database("copies.slow").await?.primary()?.clone()))
    };
    let (operation, replica) = begin("cancelled").await?;
    scene.refusal("DROP DATABASE demo.app PURGE", "55006", &operation).await?;
    operations::cancel(&scene.admin, &operation, OPERATION_LIMIT).await?;
    wait::until_true("its files are gone", OPERATION_LIMIT, || !replica.data_directory.exists()).await?;
    ensure!(scene.admin.databases().await?.iter().all(|row| row.database != "slow"));
    scene.store.heal();

    let (operation, replica) = begin("moved").await?;
    nemesis::kill_node(cluster, &replica.node)?;
    scene.store.heal();
    scene.admin = cluster.admin().await?;
    scene.admin.wait_operation(&operation, OPERATION_LIMIT).await?;
    check_marks(
        &Endpoint::new(cluster.others(&replica.node)[0].client, "demo@copies", "demo", "slow"),
        mark.1,
    )
    .await
}
