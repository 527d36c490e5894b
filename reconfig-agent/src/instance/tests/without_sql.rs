//! Positions read from files, compared with what PostgreSQL itself says, and starts that take long.

use super::fixture::*;
use crate::instance::lifecycle::{START_DEADLINE, StartRole};
use crate::instance::{Instance, process};
use quorate_model::{Epoch, Timeline};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use rustix::process::Signal;
use uuid::Uuid;

/// Lets the standby catch up, then compares the two ways to its position.
async fn compare(standby: &Instance, primary: &Instance, epoch: Epoch, after: &str) {
    let relay = Relay::open(standby, primary);
    caught_up(standby, primary).await;
    relay.cut();
    let by_sql = standby.position().await.unwrap();
    assert_eq!(by_sql.epoch, epoch, "after {after}");
    let horizon =
        value(&connect(standby, "postgres").await, "SELECT pg_snapshot_xmax(pg_current_snapshot())").await;
    for scan in ["continued", "fresh"] {
        let in_files = standby.inner.scan_log().await.unwrap();
        assert_eq!(in_files.position, by_sql, "a {scan} scan after {after}");
        assert!(in_files.next_xid >= horizon.parse().unwrap(), "{in_files:?}, {horizon} after {after}");
        if scan == "continued" {
            standby.inner.without_sql.end();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_files_give_the_position_that_sql_gives() {
    const WORK: [&str; 7] = [
        "CHECKPOINT",
        "SELECT pg_switch_wal()",
        "SELECT pg_logical_emit_message(true, 'test', repeat('x', 4500000))",
        "BEGIN; UPDATE quorate.epoch SET primary_epoch = 999; ROLLBACK",
        "DO $$ BEGIN FOR i IN 1..300 LOOP UPDATE quorate.epoch SET uuid = gen_random_uuid(); END LOOP; END $$",
        "VACUUM FREEZE quorate.epoch",
        "VACUUM FULL quorate.epoch",
    ];
    let world = World::new();
    let primary = world.primary(1).await;
    let (standby, relay) = world.standby(2, &primary).await;
    relay.cut();
    let (mut random, mut epoch) = (StdRng::seed_from_u64(20), EPOCH);
    for timeline in 1..=2 {
        let own = connect(&primary, "postgres").await;
        for work in WORK.iter().cycle().take(2 * WORK.len()) {
            if random.random() {
                epoch.config += 1;
                primary.write_epoch_alone(epoch, Uuid::from_u128(1), WAIT).await.unwrap();
            }
            own.batch_execute(work).await.unwrap();
            // A commit flushes what came before.
            own.batch_execute("SELECT pg_logical_emit_message(true, 'test', '')").await.unwrap();
            compare(&standby, &primary, epoch, work).await;
            if random.random_ratio(1, 4) {
                standby.checkpoint().await.unwrap();
            }
        }
        assert_eq!(standby.position().await.unwrap().timeline, Timeline(timeline));
        if timeline == 1 {
            stop(&primary).await;
            primary.start().await.unwrap();
            primary.promote().await.unwrap();
            epoch = epoch.next_primary();
            primary.write_epoch_alone(epoch, Uuid::from_u128(2), WAIT).await.unwrap();
        }
    }
}

/// On one thread, so that the postmaster is paused before the probe has run.
#[tokio::test]
async fn a_recovery_of_an_hour_ends_well() {
    let world = World::new();
    let instance = world.primary(1).await;
    stop(&instance).await;
    instance.inner.prepare(StartRole::Standby).await.unwrap();
    process::launch(&instance.inner).await.unwrap();
    let postmaster = instance.inner.postmaster.lock().clone().unwrap();
    postmaster.signal(Signal::STOP);
    let mut seconds = 0;
    let clock = || {
        seconds += 1;
        let is_over = seconds > 3600;
        if is_over {
            postmaster.signal(Signal::CONT);
        }
        async move {
            if is_over {
                tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            }
        }
    };
    instance.inner.wait_until_running(START_DEADLINE, clock).await.unwrap();
    assert!(seconds > 3600);
    assert_eq!(instance.position().await.unwrap().epoch, EPOCH);
}
