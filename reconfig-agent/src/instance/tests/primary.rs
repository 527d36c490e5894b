//! What a primary promises about commits.

use super::fixture::*;
use crate::instance::InstanceError;
use crate::instance::commit::MAX_TERMS;
use crate::instance::session::{SqlPurpose, SqlSession};
use crate::instance::session_pool::{KEPT_SESSIONS, SqlSessionPool};
use quorate_model::Epoch;
use rustix::process::Signal;
use std::time::Duration;
use tokio_postgres::error::SqlState;
use uuid::Uuid;

#[tokio::test(flavor = "multi_thread")]
async fn a_barrier_that_nobody_acknowledges_fails_and_leaves_nothing() {
    let world = World::new();
    let primary = world.primary(1).await;
    let admin = connect(&primary, "postgres").await;
    let outcome = primary.barrier(Duration::from_millis(300)).await;
    assert!(matches!(outcome, Err(InstanceError::Timeout { .. })), "{outcome:?}");
    let waiting = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'quorate_barrier'";
    eventually("the waiting backend is gone", || async { value(&admin, waiting).await == "0" }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_that_takes_the_epoch_writers_name_is_not_waited_for() {
    let world = World::new();
    let primary = world.primary(1).await;
    let mut login = tokio_postgres::Config::new();
    login
        .host_path(&primary.paths().sockets)
        .user(wanted("").login)
        .dbname("app")
        .application_name("quorate_epoch");
    let (tenant, connection) = login.connect(tokio_postgres::NoTls).await.unwrap();
    tokio::spawn(connection);
    tokio::spawn(async move { tenant.batch_execute("SELECT pg_sleep(600)").await });
    let admin = connect(&primary, "postgres").await;
    let active =
        "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'quorate_epoch' AND state = 'active'";
    eventually("the tenant's statement runs", || async { value(&admin, active).await == "1" }).await;
    assert_eq!(primary.position().await.unwrap().epoch, EPOCH);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_table_that_a_tenant_has_filled_is_no_fault() {
    let world = World::new();
    let primary = world.primary(1).await;
    let tenant = connect(&primary, "app").await;
    let locked = tenant.batch_execute("SELECT pg_advisory_lock(g) FROM generate_series(1, 10000000) g").await;
    assert_eq!(locked.unwrap_err().code(), Some(&SqlState::OUT_OF_MEMORY));
    // The failed transaction has given back its own few locks.
    let locked = tenant.batch_execute("SELECT pg_advisory_lock(-g) FROM generate_series(1, 1000) g").await;
    assert!(locked.is_err());
    let refusal =
        SqlSession::open(&primary.paths().sockets, SqlPurpose::Quick).await.err().expect("a refusal");
    assert!(refusal.is_busy(), "{refusal}");
    primary.probe_login(Duration::ZERO);
    eventually("the probe has seen the full table", || async { primary.is_lock_table_full() }).await;
    tenant.batch_execute("SELECT pg_advisory_unlock_all()").await.unwrap();
    eventually("the probe has logged in", || async { !primary.is_lock_table_full() }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_to_the_tenants_database_counts_as_a_wait_unless_it_waits_for_a_lock() {
    const LOCK_WAITS: &str = "SELECT count(*) FROM pg_locks WHERE NOT granted";
    const SOME_PROBES: Duration = Duration::from_secs(2);
    let world = World::new();
    let primary = world.primary(1).await;
    let admin = connect(&primary, "postgres").await;
    let (tenant, waiter) = (connect(&primary, "app").await, connect(&primary, "app").await);
    tenant.batch_execute("BEGIN; LOCK pg_class").await.unwrap();
    primary.probe_login(Duration::from_secs(1));
    eventually("the lock is reported", || async { primary.catalog_locked_for() >= SOME_PROBES }).await;
    eventually("the lock excuses the wait", || async { primary.waits().backend < SOME_PROBES }).await;
    tenant.batch_execute("ROLLBACK").await.unwrap();
    eventually("the login has ended", || async { primary.catalog_locked_for().is_zero() }).await;

    // The wait of an open session explains no login's wait.
    tenant.batch_execute("BEGIN; LOCK pg_description").await.unwrap();
    tokio::spawn(async move { waiter.batch_execute("BEGIN; LOCK pg_description").await });
    eventually("a session waits", || async { value(&admin, LOCK_WAITS).await == "1" }).await;

    // Opening a pipe that has no writer blocks, as a read on a hung disk does.
    let oid = value(&admin, "SELECT oid FROM pg_database WHERE datname = 'app'").await;
    let file = primary.paths().data.join(format!("base/{oid}/PG_VERSION"));
    std::fs::remove_file(&file).unwrap();
    rustix::fs::mkfifoat(rustix::fs::CWD, &file, rustix::fs::Mode::from_raw_mode(0o444)).unwrap();
    eventually("the hung login counts", || async {
        primary.probe_login(Duration::from_secs(1));
        primary.waits().backend >= SOME_PROBES
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_whose_logins_hang_is_impaired_also_after_a_restart() {
    let world = World::new();
    let primary = world.primary(1).await;
    let (standby, _relay) = world.standby(2, &primary).await;
    let oid = "SELECT oid FROM pg_database WHERE datname = 'app'";
    let oid = value(&connect(&standby, "postgres").await, oid).await;
    let file = standby.paths().data.join(format!("base/{oid}/PG_VERSION"));
    std::fs::remove_file(&file).unwrap();
    rustix::fs::mkfifoat(rustix::fs::CWD, &file, rustix::fs::Mode::from_raw_mode(0o444)).unwrap();
    let hangs = || async { standby.impairment(false).is_some_and(|why| why.contains("hangs")) };
    // The probe's first attempt fails, and it has to remember the client.
    let postmaster = standby.inner.postmaster.lock().clone().unwrap();
    postmaster.signal(Signal::STOP);
    standby.probe_login(Duration::from_secs(1));
    eventually("the probe has tried", || async { postmaster.probe.lock().client_login_since.is_none() })
        .await;
    postmaster.signal(Signal::CONT);
    eventually("it is impaired", hangs).await;
    standby.stop(crate::instance::StopMode::Immediate, Duration::from_secs(10)).await.unwrap();
    standby.start().await.unwrap();
    eventually("it is impaired although no client has asked", hangs).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn callers_that_give_up_start_no_further_backends() {
    const WAITERS: &str = "SELECT count(*) FROM pg_locks WHERE NOT granted";
    let world = World::new();
    let primary = world.primary(1).await;
    let admin = connect(&primary, "postgres").await;
    admin.batch_execute("SELECT pg_advisory_lock(1)").await.unwrap();
    let pool = SqlSessionPool::new(primary.paths().sockets.clone());
    let give_up = || async {
        let late = pool.repeated("test", "SELECT pg_advisory_xact_lock(1)", Duration::from_millis(50)).await;
        assert!(late.is_err());
        value(&admin, WAITERS).await.parse::<usize>().unwrap()
    };
    eventually("statements are abandoned", || async { give_up().await >= KEPT_SESSIONS }).await;
    for _ in 0..10 {
        assert!(give_up().await <= KEPT_SESSIONS);
    }
    assert_eq!(pool.row("test", "SELECT 6", WAIT).await.unwrap().text(0), Some("6"));
    admin.batch_execute("SELECT pg_advisory_unlock(1)").await.unwrap();
    assert_eq!(pool.repeated_row("test", "SELECT 7", WAIT).await.unwrap().text(0), Some("7"));
}

/// The result of a barrier whose backend `function` signals during the quorum wait.
async fn barrier_signalled_by(function: &str) -> Result<quorate_model::Lsn, InstanceError> {
    let world = World::new();
    let primary = world.primary(1).await;
    let admin = connect(&primary, "postgres").await;
    let waiter = tokio::spawn({
        let primary = primary.clone();
        async move { primary.barrier(WAIT).await }
    });
    let signal = format!(
        "SELECT coalesce(bool_or({function}(pid)), false) FROM pg_stat_activity
        WHERE application_name = 'quorate_barrier' AND wait_event = 'SyncRep'"
    );
    eventually(function, || async { value(&admin, &signal).await == "t" }).await;
    waiter.await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_barrier_whose_wait_was_cancelled_is_in_doubt() {
    let outcome = barrier_signalled_by("pg_cancel_backend").await;
    assert!(matches!(outcome, Err(InstanceError::Unconfirmed { .. })), "{outcome:?}");
}

/// A backend terminated during the wait has committed locally but cannot reply.
#[tokio::test(flavor = "multi_thread")]
async fn a_barrier_whose_backend_was_terminated_is_no_success() {
    let outcome = barrier_signalled_by("pg_terminate_backend").await;
    assert!(outcome.is_err(), "{outcome:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_sets_nothing_by_way_of_the_view_of_settings() {
    let world = World::new();
    let primary = world.primary(1).await;
    let inside = connect(&primary, "app").await;
    inside.batch_execute("SET ROLE \"demo\"\"s\"").await.unwrap();
    let update = "UPDATE pg_settings SET setting = 'off' WHERE name LIKE 'synch%commit'";
    let refused = inside.batch_execute(update).await.unwrap_err();
    assert_eq!(refused.code().map(|code| code.code()), Some("42501"));
}

/// A position must not wait for an epoch row that waits for its quorum.
#[tokio::test(flavor = "multi_thread")]
async fn the_row_is_visible_while_its_barrier_waits() {
    let world = World::new();
    let primary = world.primary(1).await;
    let next = Epoch::new(0, 2, 0);
    let writer = tokio::spawn({
        let primary = primary.clone();
        async move { primary.write_epoch(next, Uuid::from_u128(2), WAIT).await }
    });
    eventually("the row is seen", || async { primary.position().await.unwrap().epoch == next }).await;
    assert!(!writer.is_finished());
    writer.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn slots_follow_the_replicas() {
    let world = World::new();
    let primary = world.primary(1).await;
    let admin = connect(&primary, "postgres").await;
    let slots =
        "SELECT coalesce(string_agg(slot_name || (restart_lsn IS NOT NULL), ',' ORDER BY slot_name), '')
        FROM pg_replication_slots";
    admin.batch_execute("SELECT pg_create_physical_replication_slot('theirs')").await.unwrap();
    timed("ensure_slots", primary.ensure_slots(&["r2".to_owned(), "r3".to_owned()].into())).await.unwrap();
    assert_eq!(value(&admin, slots).await, "r2true,r3true,theirsfalse");
    primary.ensure_slots(&["r3".to_owned(), "r4".to_owned()].into()).await.unwrap();
    assert_eq!(value(&admin, slots).await, "r3true,r4true,theirsfalse");
}

#[tokio::test(flavor = "multi_thread")]
async fn of_very_many_terms_the_latest_are_kept() {
    let world = World::new();
    let primary = world.primary(1).await;
    let admin = connect(&primary, "postgres").await;
    let many = "SET synchronous_commit = local; INSERT INTO quorate.reigns SELECT 0, g, 1 FROM generate_series(2, 2000) g";
    admin.batch_execute(many).await.unwrap();
    for term in [3000, 3001] {
        primary.write_epoch_alone(Epoch::new(0, term, 0), Uuid::from_u128(2), WAIT).await.unwrap();
    }
    let rows = primary.promote().await.unwrap().rows;
    assert_eq!(rows.len(), MAX_TERMS + 1);
    assert_eq!(rows.last().unwrap().0, Epoch::new(0, 3001, 0));
    assert_eq!(rows.first().unwrap().0, Epoch::new(0, 2000 - (MAX_TERMS as u64 - 2), 0));
}

/// A former primary needs the WAL from the last checkpoint that it shares with its successor, and no more.
#[tokio::test(flavor = "multi_thread")]
async fn a_standbys_slots_trail_its_last_restartpoint() {
    let world = World::new();
    let primary = world.primary(1).await;
    let (standby, _relay) = world.standby(2, &primary).await;
    standby.ensure_slots(&["r1".to_owned(), "r3".to_owned()].into()).await.unwrap();
    let slots = "SELECT string_agg(slot_name || (restart_lsn = redo_lsn), ',' ORDER BY slot_name)
        FROM pg_replication_slots, pg_control_checkpoint()";
    let admin = connect(&standby, "postgres").await;
    assert_eq!(value(&admin, slots).await, "r1true,r3true");
    connect(&primary, "app").await.batch_execute("CREATE TABLE t ()").await.unwrap();
    primary.checkpoint().await.unwrap();
    caught_up(&standby, &primary).await;
    standby.checkpoint().await.unwrap();
    let first = [quorate_model::ReplicaId(1)];
    standby.advance_slots(&first, quorate_model::Lsn(1)).await.unwrap();
    assert_eq!(value(&admin, slots).await, "r1false,r3false", "no other replica has the checkpoint");
    standby.advance_slots(&first, quorate_model::Lsn(u64::MAX)).await.unwrap();
    assert_eq!(value(&admin, slots).await, "r1true,r3false");
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_that_no_gate_has_seen_count_as_use() {
    let world = World::new();
    let primary = world.primary(1).await;
    let app = connect(&primary, "app").await;
    let before = std::time::Instant::now();
    eventually("the probe has seen them", || async {
        app.batch_execute("SELECT txid_current(), pg_sleep(0.1)").await.unwrap();
        primary.last_use() > before
    })
    .await;
}
