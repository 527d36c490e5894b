//! A standby's WAL ends inside a record, and the new timeline forks before that record.

use super::fixture::*;
use crate::instance::segment_size::segments;
use crate::instance::wal::{PAGE_BYTES, SEGMENT_MIB};
use crate::instance::{Instance, InstanceError, PostmasterState};
use quorate_model::{Epoch, Lsn, Timeline};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::time::Duration;
use uuid::Uuid;

const SEGMENT_BYTES: u64 = SEGMENT_MIB << 20;
/// What a walsender sends at once (`MAX_SEND_SIZE`).
const SENT_BYTES: u64 = 128 << 10;

/// Returns a promoted standby, a second standby and their fork point. Both had a partial last record,
/// reaching `behind` bytes past its first page or to the end of the segment.
async fn torn(world: &World, behind: u64) -> (Instance, Instance, Lsn) {
    let primary = world.primary(1).await;
    let (candidate, to_candidate) = world.standby(2, &primary).await;
    let (follower, to_follower) = world.standby(3, &primary).await;
    let app = connect(&primary, "app").await;
    app.batch_execute("CHECKPOINT; SELECT pg_switch_wal()").await.unwrap();
    app.batch_execute("CREATE TABLE t AS SELECT 1 AS n").await.unwrap();
    for standby in [&candidate, &follower] {
        caught_up(standby, &primary).await;
    }
    to_candidate.cut();
    to_follower.cut();
    let begin = candidate.position().await.unwrap().lsn;
    for standby in [&candidate, &follower] {
        stop(standby).await;
    }
    // A record longer than a segment, so that it goes on in the next wherever it begins.
    let long = format!("SELECT pg_logical_emit_message(false, 'test', repeat('x', {}))", SEGMENT_BYTES + 1);
    app.batch_execute(&format!("{long}; INSERT INTO t VALUES (2)")).await.unwrap();
    stop(&primary).await;
    let pg_wal = |instance: &Instance| instance.paths().data.join("pg_wal");
    let log = segments(&pg_wal(&primary)).unwrap();
    let name = log.name(Timeline(1), begin);
    for standby in [&candidate, &follower] {
        std::fs::copy(pg_wal(&primary).join(&name), pg_wal(standby).join(&name)).unwrap();
        let next = log.name(Timeline(1), Lsn(begin.0 + SEGMENT_BYTES));
        let _ = std::fs::remove_file(pg_wal(standby).join(next));
        let held = (log.offset(begin).next_multiple_of(PAGE_BYTES) + behind).min(SEGMENT_BYTES);
        let file = std::fs::OpenOptions::new().write(true).open(pg_wal(standby).join(&name)).unwrap();
        file.write_all_at(&vec![0; (SEGMENT_BYTES - held) as usize], held).unwrap();
        standby.start().await.unwrap();
    }
    let end = candidate.position().await.unwrap().lsn;
    assert_eq!(follower.position().await.unwrap().lsn, end);
    assert_eq!(log.name(Timeline(1), end), name, "the record did not become whole");
    candidate.ensure_slots(&world.slots()).await.unwrap();
    candidate.set_sync_names("ANY 1 (r3)").await.unwrap();
    assert_eq!(candidate.promote().await.unwrap().lsn, end, "the history goes on before the record");
    (candidate, follower, end)
}

/// The standby requests a segment that the new primary never reaches, because commits wait for this standby.
#[tokio::test(flavor = "multi_thread")]
async fn a_standby_whose_log_ends_inside_a_record_follows_who_goes_on_before_it() {
    let world = World::new();
    let (primary, standby, end) = torn(&world, SEGMENT_BYTES).await;
    let barrier =
        async |epoch, limit| primary.write_epoch(Epoch::new(0, epoch, 0), Uuid::from_u128(2), limit).await;
    assert!(standby.is_torn(end).await.unwrap());
    let in_files = standby.inner.scan_log().await.unwrap();
    assert_eq!((in_files.position.lsn, in_files.is_torn), (end, true));
    let relay = Relay::open(&standby, &primary);
    let refused = barrier(2, Duration::from_secs(3)).await;
    assert!(matches!(refused, Err(InstanceError::Timeout { .. })), "PostgreSQL copes with it: {refused:?}");
    relay.cut();

    timed("taking it off", standby.remove_torn_record(end)).await.unwrap();
    standby.start().await.unwrap();
    assert_eq!(standby.position().await.unwrap().lsn, end, "nothing that was whole is gone");
    assert!(!standby.is_torn(end).await.unwrap());
    let _relay = Relay::open(&standby, &primary);
    barrier(3, WAIT).await.unwrap();
    caught_up(&standby, &primary).await;
    let app = connect(&standby, "app").await;
    assert_eq!(value(&app, "SELECT sum(n) FROM t").await, "1");
}

/// Within one segment PostgreSQL streams from before the fork and rereads the record, so no repair is needed.
#[tokio::test(flavor = "multi_thread")]
async fn what_a_standby_acknowledged_in_the_place_of_a_torn_record_is_found() {
    let world = World::new();
    let (primary, standby, end) = torn(&world, SENT_BYTES).await;
    assert!(!standby.is_torn(end).await.unwrap());
    let relay = Relay::open(&standby, &primary);
    let epoch = Epoch::new(0, 2, 0);
    let passed = primary.write_epoch(epoch, Uuid::from_u128(2), WAIT).await.unwrap();
    stop(&primary).await;
    relay.cut();
    let position = standby.position().await.unwrap();
    assert!(position.lsn >= passed, "{position:?} is before {passed}");
    assert_eq!((position.epoch, position.timeline), (epoch, Timeline(2)));
}

/// Waiting for the primary to reach the segment is unsafe: the standby flushes WAL after a gap and then
/// exits.
#[tokio::test(flavor = "multi_thread")]
async fn a_torn_standby_that_streams_ends_before_a_hole() {
    let world = World::new();
    let (primary, standby, end) = torn(&world, SEGMENT_BYTES).await;
    let app = connect(&primary, "app").await;
    let _relay = Relay::open(&standby, &primary);
    app.batch_execute("SELECT pg_switch_wal()").await.unwrap();
    app.batch_execute("INSERT INTO t VALUES (3)").await.unwrap();
    let state = wait_for(&standby, |state| !state.is_live()).await;
    assert!(matches!(state, PostmasterState::Exited { .. }), "{state:?}");
    let pg_wal = standby.paths().data.join("pg_wal");
    let log = segments(&pg_wal).unwrap();
    assert!(!pg_wal.join(log.name(Timeline(2), end)).exists(), "what the new primary wrote first");
    assert!(pg_wal.join(log.name(Timeline(2), Lsn(end.0 + SEGMENT_BYTES))).exists(), "what it wrote later");
}

/// Stopped when it had just begun to receive the segment in which a new timeline begins, a standby is as far as before.
#[tokio::test(flavor = "multi_thread")]
async fn a_segment_that_was_begun_on_a_new_timeline_is_in_nobodys_way() {
    for has_checkpoint in [false, true] {
        let world = World::new();
        let primary = world.primary(1).await;
        let (candidate, to_candidate) = world.standby(2, &primary).await;
        let (follower, to_follower) = world.standby(3, &primary).await;
        let app = connect(&primary, "app").await;
        let message = "SELECT pg_logical_emit_message(true, 'test', repeat('x', 300000))";
        for sql in ["CHECKPOINT", "SELECT pg_switch_wal()", message, "CHECKPOINT"] {
            app.batch_execute(sql).await.unwrap();
        }
        caught_up(&follower, &primary).await;
        to_follower.cut();
        if has_checkpoint {
            connect(&follower, "app").await.batch_execute("CHECKPOINT").await.unwrap();
        }
        let held = follower.position().await.unwrap().lsn;
        stop(&follower).await;
        caught_up(&candidate, &primary).await;
        to_candidate.cut();
        stop(&primary).await;
        candidate.ensure_slots(&world.slots()).await.unwrap();
        assert!(candidate.promote().await.unwrap().lsn >= held);
        let pg_wal = |instance: &Instance| instance.paths().data.join("pg_wal");
        let log = segments(&pg_wal(&candidate)).unwrap();
        assert!(log.offset(held) > 2 * SENT_BYTES, "{held}");
        let (name, history) = (log.name(Timeline(2), held), "00000002.history");
        let owner = std::fs::metadata(pg_wal(&follower)).unwrap();
        for received in [SENT_BYTES, SEGMENT_BYTES] {
            std::fs::copy(pg_wal(&candidate).join(history), pg_wal(&follower).join(history)).unwrap();
            let mut segment = std::fs::read(pg_wal(&candidate).join(&name)).unwrap();
            segment[received as usize..].fill(0);
            std::fs::write(pg_wal(&follower).join(&name), segment).unwrap();
            for file in [history, &name] {
                let file = pg_wal(&follower).join(file);
                std::os::unix::fs::chown(file, Some(owner.uid()), Some(owner.gid())).unwrap();
            }
            let started = tokio::time::timeout(Duration::from_secs(20), follower.start()).await;
            started.expect("it takes connections").unwrap();
            assert!(follower.position().await.unwrap().lsn >= held);
            // Only what is not filled.
            assert_eq!(pg_wal(&follower).join(&name).exists(), received == SEGMENT_BYTES);
            stop(&follower).await;
        }
    }
}
