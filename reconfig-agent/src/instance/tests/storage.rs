//! Disks that fail, fill up or hang. See [`super::shim`].

use super::fixture::*;
use super::shim::Disk;
use crate::instance::{Instance, InstanceError, PostmasterState, StopMode};
use quorate_model::damage::Damage;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

async fn write(client: &tokio_postgres::Client) {
    client.batch_execute("INSERT INTO t SELECT generate_series(1, 1000)").await.unwrap();
}

async fn stop_in_order(instance: &Instance) {
    instance.stop(StopMode::Fast, WAIT).await.unwrap();
}

/// The kernel may have dropped what could not be flushed, and the next flush reports success: a standby that was started
/// again would acknowledge WAL that is not on its disk. So it is marked as lost, for this daemon and the next.
#[tokio::test(flavor = "multi_thread")]
async fn a_standby_whose_flush_fails_is_never_started_again() {
    let world = World::with_disks();
    let primary = world.primary(1).await;
    let app = connect(&primary, "app").await;
    app.batch_execute("CREATE TABLE t (n int)").await.unwrap();
    let (standby, _relay) = world.standby(2, &primary).await;
    // Moves into a segment first: a failure to create one ends only the walreceiver.
    write(&app).await;
    caught_up(&standby, &primary).await;
    let disk = Disk::fails(&standby);
    write(&app).await;
    let state = wait_for(&standby, |state| !state.is_live()).await;
    assert!(
        matches!(&state, PostmasterState::Exited { reason, .. } if reason.contains("could not f")),
        "{state:?}"
    );
    // The disk is well again, which proves nothing.
    drop(disk);
    for handle in [standby.clone(), world.instance(2)] {
        assert!(handle.unusable_reason().is_some());
        let started = handle.start().await;
        assert!(matches!(started, Err(InstanceError::Unusable(_))), "{started:?}");
    }
    // Its place is taken by a copy under another id; of this one nothing is left.
    standby.destroy().await.unwrap();
    assert!(!standby.paths().root.exists());
}

/// The flush may fail in the very stop that was ordered: its end looks like any other.
#[tokio::test(flavor = "multi_thread")]
async fn a_flush_that_fails_in_an_ordered_stop_counts_as_well() {
    let world = World::with_disks();
    let primary = world.primary(1).await;
    let app = connect(&primary, "app").await;
    app.batch_execute("CREATE TABLE t (n int)").await.unwrap();
    write(&app).await;
    drop(app);
    let disk = Disk::fails(&primary);
    stop_in_order(&primary).await;
    drop(disk);
    assert!(primary.unusable_reason().is_some());
}

/// The marker goes to the disk that has just failed.
#[tokio::test(flavor = "multi_thread")]
async fn a_failed_flush_is_remembered_where_its_mark_cannot_be_written() {
    let world = World::with_disks();
    let primary = world.primary(1).await;
    let in_the_way = primary.paths().distrusted.with_extension("tmp").join("x");
    std::fs::create_dir_all(&in_the_way).unwrap();
    let disk = Disk::fails(&primary);
    stop_in_order(&primary).await;
    drop(disk);
    assert!(!primary.paths().distrusted.exists());
    let started = primary.start().await;
    assert!(matches!(started, Err(InstanceError::Unusable(_))), "{started:?}");
    // For the next daemon it is written as soon as that can be done.
    std::fs::remove_dir_all(in_the_way.parent().unwrap()).unwrap();
    eventually("the mark is written", || async { world.instance(1).unusable_reason().is_some() }).await;
}

/// A read error does not prove that the marker is absent.
#[test]
fn an_unreadable_marker_counts_as_present() {
    let world = World::new();
    let instance = world.instance(1);
    let mark = &instance.paths().distrusted;
    assert_eq!(instance.unusable_reason(), None);
    std::fs::create_dir_all(mark.parent().unwrap()).unwrap();
    std::os::unix::fs::symlink(mark, mark).unwrap();
    assert!(!mark.exists() && instance.unusable_reason().is_some());
}

/// Flushed data survives a full disk, so the replica is kept. It reports only the WAL that it has, and
/// resumes when there is space.
#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_is_waited_out() {
    let world = World::with_disks();
    let primary = world.primary(1).await;
    let app = connect(&primary, "app").await;
    app.batch_execute("CREATE TABLE t (n int)").await.unwrap();
    let (standby, relay) = world.standby(2, &primary).await;
    caught_up(&standby, &primary).await;
    let disk = Disk::is_full(&standby);
    write(&app).await;
    // In the middle of a segment the server ends itself; at the beginning of one only its walreceiver does.
    eventually("the standby finds its disk full", || async {
        std::fs::read_to_string(&standby.paths().log).unwrap().contains("No space left on device")
    })
    .await;
    let end = primary.position().await.unwrap().lsn;
    standby.stop(StopMode::Immediate, WAIT).await.unwrap();
    assert_eq!(standby.unusable_reason(), None);
    drop(disk);
    relay.cut();
    standby.start().await.unwrap();
    assert!(standby.position().await.unwrap().lsn < end, "it does not claim what it could not write");
    let _relay = Relay::open(&standby, &primary);
    caught_up(&standby, &primary).await;
}

/// Queries are answered while the disk hangs, and every commit waits for ever. Without the probe of the WAL nobody would
/// notice.
#[tokio::test(flavor = "multi_thread")]
async fn a_primary_whose_log_does_not_get_to_the_disk_is_hung() {
    let world = World::with_disks();
    let primary = world.primary(1).await;
    let pid = primary.process().borrow().pid().unwrap();
    let app = connect(&primary, "app").await;
    app.batch_execute("CREATE TABLE t (n int)").await.unwrap();
    // Written and not committed: nothing has to be flushed, and nothing is wrong.
    app.batch_execute("BEGIN; INSERT INTO t VALUES (1)").await.unwrap();
    let mut process = primary.process();
    let quiet = tokio::time::timeout(
        Duration::from_secs(3),
        process.wait_for(|s| *s != PostmasterState::Running { pid }),
    );
    assert!(quiet.await.is_err(), "an open transaction is no stall");
    app.batch_execute("COMMIT").await.unwrap();

    let disk = Disk::hangs(&primary);
    let begin = Instant::now();
    let commit = tokio::spawn(async move { write(&app).await });
    assert_eq!(
        wait_for(&primary, |s| *s == PostmasterState::Hung { pid }).await,
        PostmasterState::Hung { pid }
    );
    println!("TIMING stalled log noticed: {:.1} ms", begin.elapsed().as_secs_f64() * 1e3);
    assert!(!commit.is_finished());
    eventually("the wait is measured", || async { !primary.waits().flush.is_zero() }).await;
    let other = connect(&primary, "app").await;
    assert_eq!(value(&other, "SELECT 1").await, "1", "queries are answered all the while");
    drop(disk);
    commit.await.unwrap();
    wait_for(&primary, |s| *s == PostmasterState::Running { pid }).await;
}

#[tokio::test]
async fn wiping_the_data_clears_its_storage_failure() {
    let world = World::new();
    let instance = world.instance(1);
    instance.paths().prepare(&world.user).unwrap();
    instance.inner.storage_failed("could not fsync".to_owned()).await;
    assert!(instance.unusable_reason().is_some());
    instance.inner.wipe().await.unwrap();
    assert_eq!(instance.unusable_reason(), None);
}

/// Runs a statement that fails, and returns the verdict on the file that its error names.
async fn damage_behind(primary: &Instance, failing: &str) -> Option<Damage> {
    connect(primary, "app").await.batch_execute(failing).await.unwrap_err();
    eventually("the log has named a file", || async { !primary.inner.suspect_files.lock().0.is_empty() })
        .await;
    primary.check_suspect_file().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unreadable_or_missing_file_is_damage_and_an_invented_error_is_not() {
    let world = World::new();
    let primary = world.primary(1).await;
    let app = connect(&primary, "app").await;
    app.batch_execute("CREATE TABLE t (n int); INSERT INTO t VALUES (1)").await.unwrap();
    let file = value(&app, "SELECT pg_relation_filepath('t')").await;
    let closed = value(&app, "SELECT oid::text FROM pg_database WHERE datname = 'template0'").await;
    for named in [file.clone(), format!("{file}0"), format!("{file}.1"), format!("base/{closed}/99999")] {
        let invented = format!("DO $$ BEGIN RAISE 'could not open file \"{named}\"'; END $$");
        assert_eq!(damage_behind(&primary, &invented).await, None, "{named}");
    }

    let path = primary.paths().data.join(&file);
    for mode in [0o000, 0o400] {
        std::fs::set_permissions(&path, PermissionsExt::from_mode(mode)).unwrap();
        let forbidden = damage_behind(&primary, "TABLE t").await.unwrap();
        assert!(forbidden.reason.contains(&file) && forbidden.short_file.is_none(), "{forbidden:?}");
    }
    std::fs::remove_file(&path).unwrap();
    assert_eq!(damage_behind(&primary, "TABLE t").await.unwrap().short_file, Some(file));
}
