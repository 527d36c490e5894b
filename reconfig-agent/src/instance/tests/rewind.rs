//! A copy whose WAL left the history becomes a copy of the primary again, or is never used again.

use super::fixture::*;
use crate::instance::wal_scan::end_after_last_checkpoint;
use crate::instance::{Instance, InstanceError, PostmasterState, StopMode};
use quorate_model::position::{Relation, fork, relate};
use quorate_model::{Epoch, HistoryEntry, Lsn, Position, Timeline};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::Ordering;
use uuid::Uuid;

fn entry(primary: u64, timeline: u32, start_lsn: Lsn) -> HistoryEntry {
    HistoryEntry {
        epoch: Epoch::new(0, primary, 0),
        timeline: Timeline(timeline),
        start_lsn,
        uuid: Uuid::from_u128(u128::from(primary)),
    }
}

/// A former primary that wrote on after its standby was promoted.
struct Parted {
    world: World,
    former: Instance,
    primary: Instance,
    lineage: Vec<HistoryEntry>,
}

impl Parted {
    async fn new() -> Parted {
        Parted::new_in(World::new()).await
    }

    async fn new_in(world: World) -> Parted {
        let (world, former, primary) = Parted::apart(world).await;
        let fork = primary.promote().await.unwrap().lsn;
        Parted::promoted(world, former, primary, fork).await
    }

    /// The standby has lost its primary, which wrote on, and is not promoted yet.
    async fn apart(world: World) -> (World, Instance, Instance) {
        let former = world.primary(1).await;
        let app = connect(&former, "app").await;
        // Enough of it to keep the checkpoint after a promotion busy for a while.
        app.batch_execute(
            "CREATE TABLE t AS SELECT n, repeat('x', 200) AS filler FROM generate_series(1, 20000) n",
        )
        .await
        .unwrap();
        let (primary, relay) = world.standby(2, &former).await;
        caught_up(&primary, &former).await;
        relay.cut();
        app.batch_execute("UPDATE t SET filler = 'lost' WHERE n <= 5000; CREATE TABLE lost ()")
            .await
            .unwrap();
        (world, former, primary)
    }

    async fn promoted(world: World, former: Instance, primary: Instance, fork: Lsn) -> Parted {
        advance(&primary, 2).await;
        // What has been written and not flushed when the rewind ends comes by the stream.
        primary.ensure_slots(&world.slots()).await.unwrap();
        let app = connect(&primary, "app").await;
        app.batch_execute("UPDATE t SET filler = 'kept' WHERE n > 15000; CREATE TABLE kept ()")
            .await
            .unwrap();
        let lineage = vec![entry(1, 1, Lsn(0)), entry(2, 2, fork)];
        Parted { world, former, primary, lineage }
    }

    /// The former primary's position after a restart as a standby.
    async fn floor(&self) -> Position {
        stop(&self.former).await;
        self.former.start().await.unwrap();
        self.former.position().await.unwrap()
    }

    /// Rewinds and checks that both instances have the same data. Returns how many bytes the primary has sent.
    async fn rewind(&self) -> u64 {
        let relay = Relay::open(&self.former, &self.primary);
        timed("rewind", self.former.rewind(&self.former.paths().tunnel)).await.unwrap();
        assert!(self.former.unusable_reason().is_some(), "not to be trusted before it has answered");
        timed("start after the rewind", self.former.finish_rewind()).await.unwrap();
        assert_eq!(self.former.unusable_reason(), None);
        assert!(self.former.was_rewound());
        caught_up(&self.former, &self.primary).await;
        let app = connect(&self.former, "app").await;
        let rows = "SELECT string_agg(filler, ',' ORDER BY filler) FROM (SELECT DISTINCT left(filler, 4) AS filler FROM t) s";
        assert_eq!(value(&app, rows).await, "kept,xxxx");
        assert_eq!(
            value(&app, "SELECT to_regclass('lost') IS NULL AND to_regclass('kept') IS NOT NULL").await,
            "t"
        );
        let received = u64::MAX - relay.budget.load(Ordering::SeqCst);
        relay.cut();
        let end = self.former.position().await.unwrap();
        assert_eq!(relate(&self.lineage, &end), Relation::Prefix);
        received
    }
}

/// Writes a later term's epoch row, without a quorum.
async fn advance(primary: &Instance, term: u64) {
    let admin = connect(primary, "postgres").await;
    admin.batch_execute(&format!("UPDATE quorate.epoch SET primary_epoch = {term}")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_source_is_prepared_without_plpgsql() {
    let world = World::new();
    let primary = world.primary(1).await;
    let admin = connect(&primary, "postgres").await;
    admin.batch_execute("DROP EXTENSION plpgsql CASCADE").await.unwrap();
    primary.prepare_source().await.unwrap();
    admin.batch_execute("DROP OWNED BY quorate_rewind; DROP ROLE quorate_rewind").await.unwrap();
    primary.prepare_source().await.unwrap();
    let may_connect = "SELECT has_database_privilege('quorate_rewind', current_database(), 'CONNECT')";
    assert_eq!(value(&admin, may_connect).await, "t");
}

/// The configuration must be regenerated too, because pg_rewind copies the primary's.
#[tokio::test(flavor = "multi_thread")]
async fn a_divergent_copy_is_rewound_and_follows() {
    let parted = Parted::new().await;
    // From PostgreSQL 17 on, instances refuse ALTER SYSTEM.
    fs::write(parted.primary.paths().data.join("postgresql.auto.conf"), "work_mem = '9MB'\n").unwrap();
    let floor = parted.floor().await;
    assert_eq!(relate(&parted.lineage, &floor), Relation::Divergent);
    assert_eq!(fork(&parted.lineage, &floor), Some(parted.lineage[1].start_lsn));
    timed("prepare the source", parted.primary.prepare_source()).await.unwrap();
    parted.rewind().await;
    let end = parted.former.position().await.unwrap();
    assert!(end.rank() > floor.rank());
    let admin = connect(&parted.former, "postgres").await;
    assert_eq!(value(&admin, "SHOW work_mem").await, "4MB", "configuration of its own");
    assert_eq!(value(&admin, "SHOW primary_slot_name").await, "r1");
    // It is a standby like any other: it stops, starts, and can be promoted.
    parted.former.stop(StopMode::Fast, WAIT).await.unwrap();
    parted.former.start().await.unwrap();
    parted.former.forget_rewind().await.unwrap();
    assert!(!parted.former.was_rewound());
    assert_eq!(parted.former.promote().await.unwrap().timeline, Timeline(3));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_standby_whose_control_file_is_current_needs_no_second_recovery() {
    let parted = Parted::new().await;
    let former = &parted.former;
    let control = former.paths().data.join("global/pg_control");
    let stop_in_order = async || former.stop(StopMode::Fast, WAIT).await.unwrap();
    parted.floor().await;
    stop(former).await;
    assert!(!former.inner.is_recovered_standby().await.unwrap(), "it has crashed");
    parted.floor().await;
    stop_in_order().await;
    assert!(former.inner.is_recovered_standby().await.unwrap());

    let primary = &parted.primary;
    primary.prepare_source().await.unwrap();
    parted.rewind().await;
    stop_in_order().await;
    let outdated = fs::read(&control).unwrap();
    let _relay = Relay::open(former, primary);
    connect(primary, "app").await.batch_execute("CREATE TABLE later ()").await.unwrap();
    former.start().await.unwrap();
    caught_up(former, primary).await;
    stop_in_order().await;
    fs::write(&control, outdated).unwrap();
    assert!(!former.inner.is_recovered_standby().await.unwrap(), "WAL follows what it has replayed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rewind_recovers_again_if_the_control_file_cannot_be_read() {
    let parted = Parted::new_in(World::with_disks()).await;
    parted.floor().await;
    parted.former.stop(StopMode::Fast, WAIT).await.unwrap();
    parted.primary.prepare_source().await.unwrap();

    let [program, marks] = ["bin/pg_controldata", "marks"].map(|name| parted.world.path().join(name));
    let real = fs::read_link(&program).unwrap();
    let failed = marks.join("failed");
    let fail_once =
        format!("#!/bin/sh\nmkdir {} 2>&- && exit 1\nexec {} \"$@\"\n", failed.display(), real.display());
    fs::remove_file(&program).unwrap();
    fs::write(&program, fail_once).unwrap();
    fs::create_dir(&marks).unwrap();
    for path in [&program, &marks] {
        fs::set_permissions(path, Permissions::from_mode(0o777)).unwrap();
    }
    parted.rewind().await;
    assert!(failed.exists(), "pg_controldata has not run");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scan_notices_a_later_checkpoint() {
    let world = World::new();
    let primary = world.primary(1).await;
    primary.checkpoint().await.unwrap();
    let control = primary.inner.control_data().await.unwrap();
    let checkpoint = control.get("Latest checkpoint location").unwrap();
    let scan = || end_after_last_checkpoint(primary.paths().wal(), checkpoint, Timeline(1)).unwrap();
    assert!(scan().is_some_and(|(end, _)| end > checkpoint));
    primary.checkpoint().await.unwrap();
    assert_eq!(scan(), None);
}

/// The divergent WAL begins within a segment, or with one.
#[tokio::test(flavor = "multi_thread")]
async fn the_wal_before_the_fork_is_neither_copied_nor_streamed() {
    const WAL_BYTES: u64 = 32 << 20;
    for switches_segment in [false, true] {
        let world = World::new();
        let former = world.primary(1).await;
        let app = connect(&former, "app").await;
        app.batch_execute("CREATE TABLE t AS SELECT n, 'xxxx' AS filler FROM generate_series(1, 20000) n")
            .await
            .unwrap();
        let (primary, relay) = world.standby(2, &former).await;
        let write = format!("SELECT pg_logical_emit_message(true, 'filler', repeat('x', {WAL_BYTES}))");
        app.batch_execute(&write).await.unwrap();
        if switches_segment {
            app.batch_execute("SELECT pg_switch_wal()").await.unwrap();
        }
        caught_up(&primary, &former).await;
        relay.cut();
        app.batch_execute("UPDATE t SET filler = 'lost' WHERE n <= 5000; CREATE TABLE lost ()")
            .await
            .unwrap();
        let fork = primary.promote().await.unwrap().lsn;
        let parted = Parted::promoted(world, former, primary, fork).await;
        parted.floor().await;
        parted.primary.prepare_source().await.unwrap();
        let received = parted.rewind().await;
        assert!(received < WAL_BYTES / 2, "{received} bytes");
        assert!(!parted.former.paths().kept_wal().exists());
    }
}

/// The process of an instance that writes its checkpoints.
fn checkpointer_of(instance: &Instance) -> i32 {
    let postmaster = instance.process().borrow().pid().unwrap();
    let children = format!("/proc/{postmaster}/task/{postmaster}/children");
    let children = fs::read_to_string(children).unwrap();
    let is_checkpointer = |pid: &&str| {
        fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|name| name.starts_with(b"postgres: checkpointer"))
    };
    let pid = children.split_whitespace().find(is_checkpointer);
    pid.expect("every instance has a checkpointer").parse().unwrap()
}

/// pg_rewind takes the source's timeline from its control file. Right after a promotion that is the old one, and it
/// finds nothing to do: without the check the copy would start with its divergent WAL.
#[tokio::test(flavor = "multi_thread")]
async fn the_source_writes_a_checkpoint_first() {
    let (world, former, primary) = Parted::apart(World::new()).await;
    stop(&former).await;
    let relay = Relay::open(&former, &primary);
    // Keeps PostgreSQL's own checkpoint from happening before the first attempt.
    let checkpointer = Pid::from_raw(checkpointer_of(&primary)).unwrap();
    kill_process(checkpointer, Signal::STOP).unwrap();
    let fork = primary.promote().await.unwrap().lsn;
    let early = former.rewind(&former.paths().tunnel).await;
    kill_process(checkpointer, Signal::CONT).unwrap();
    assert!(matches!(early, Err(InstanceError::SourceNotReady(_))), "{early:?}");
    assert_eq!(former.unusable_reason(), None, "nothing was touched");
    relay.cut();
    let parted = Parted::promoted(world, former, primary, fork).await;
    parted.primary.prepare_source().await.unwrap();
    parted.rewind().await;
}

/// A former primary that crashed and was never started since. Without the recovery, pg_rewind refuses it; with the
/// signal of a standby in place, the recovery does.
#[tokio::test(flavor = "multi_thread")]
async fn an_unclean_target_is_recovered_first() {
    let parted = Parted::new().await;
    let pid = parted.former.process().borrow().pid().unwrap();
    kill_process(Pid::from_raw(pid as i32).unwrap(), Signal::KILL).unwrap();
    wait_for(&parted.former, |state| matches!(state, PostmasterState::Exited { .. })).await;
    let signal = parted.former.paths().data.join("standby.signal");
    fs::write(&signal, "").unwrap();
    parted.primary.prepare_source().await.unwrap();
    parted.rewind().await;
    assert!(signal.exists());
}

/// A new primary fails before its first checkpoint and restarts as a standby. Without single-user recovery,
/// pg_rewind assumes the old timeline and fails with "could not find previous WAL record".
#[tokio::test(flavor = "multi_thread")]
async fn who_was_lost_soon_after_its_promotion_is_rewound() {
    let world = World::new();
    let first = world.primary(1).await;
    let app = connect(&first, "app").await;
    app.batch_execute("CREATE TABLE t (n int)").await.unwrap();
    let (lost, to_first) = world.standby(2, &first).await;
    let (next, also_to_first) = world.standby(3, &first).await;
    caught_up(&next, &first).await;
    // With one record more than `lost`, `next` could never follow it.
    also_to_first.cut();
    caught_up(&lost, &first).await;
    to_first.cut();
    stop(&first).await;

    let checkpointer = Pid::from_raw(checkpointer_of(&lost)).unwrap();
    kill_process(checkpointer, Signal::STOP).unwrap();
    lost.promote().await.unwrap();
    advance(&lost, 2).await;
    lost.ensure_slots(&world.slots()).await.unwrap();
    let to_lost = Relay::open(&next, &lost);
    let app = connect(&lost, "app").await;
    // Far enough for the WAL of the former timeline to end segments before.
    let write = "INSERT INTO t SELECT generate_series(1, 100000)";
    app.batch_execute(write).await.unwrap();
    caught_up(&next, &lost).await;
    to_lost.cut();
    app.batch_execute("CREATE TABLE lost ()").await.unwrap();
    stop(&lost).await;
    lost.start().await.unwrap();

    assert_eq!(next.promote().await.unwrap().timeline, Timeline(3));
    let lacks_table = "SELECT to_regclass('lost') IS NULL";
    assert_eq!(value(&connect(&next, "app").await, lacks_table).await, "t", "the cut relay passed WAL");
    advance(&next, 3).await;
    next.ensure_slots(&world.slots()).await.unwrap();
    next.prepare_source().await.unwrap();
    let _relay = Relay::open(&lost, &next);
    lost.rewind(&lost.paths().tunnel).await.unwrap();
    lost.finish_rewind().await.unwrap();
    caught_up(&lost, &next).await;
    let app = connect(&lost, "app").await;
    assert_eq!(value(&app, lacks_table).await, "t");
}

/// A half-rewound directory might start if there were no marker.
#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_rewind_is_the_end_of_a_copy() {
    let parted = Parted::new().await;
    parted.floor().await;
    parted.primary.prepare_source().await.unwrap();
    let relay = Relay::open(&parted.former, &parted.primary);
    // It dies while it copies: the tables alone are several times as large.
    relay.budget.store(1_000_000, Ordering::SeqCst);
    let tunnel = parted.former.paths().tunnel.clone();
    let outcome = parted.former.rewind(&tunnel).await;
    assert!(matches!(outcome, Err(InstanceError::Tool { program: "pg_rewind", .. })), "{outcome:?}");
    assert_eq!(relay.budget.load(Ordering::SeqCst), 0, "it was the relay that ended it");
    relay.cut();
    let _whole = Relay::open(&parted.former, &parted.primary);
    // Neither this daemon nor the next starts it or tries once more.
    for handle in [parted.former.clone(), parted.world.instance(1)] {
        // Tried, such a start may wait for ever for a WAL that makes the directory consistent.
        let started = tokio::time::timeout(WAIT, handle.start()).await.expect("refused at once");
        assert!(matches!(started, Err(InstanceError::Unusable(_))), "{started:?}");
        let again = handle.rewind(&tunnel).await;
        assert!(matches!(again, Err(InstanceError::Unusable(_))), "{again:?}");
    }
    parted.former.destroy().await.unwrap();
    assert!(!parted.former.paths().rewinding.exists());
}

/// Two standbys were promoted from one WAL and both chose timeline 2. Their logs differ, and pg_rewind calls them one:
/// without the history, the second would stream garbage.
#[tokio::test(flavor = "multi_thread")]
async fn the_same_timeline_twice_is_no_prefix_and_not_rewound() {
    let world = World::new();
    let former = world.primary(1).await;
    let (first, relay1) = world.standby(2, &former).await;
    let (second, relay2) = world.standby(3, &former).await;
    caught_up(&first, &former).await;
    caught_up(&second, &former).await;
    relay1.cut();
    relay2.cut();
    stop(&former).await;
    let fork_at = first.promote().await.unwrap().lsn;
    advance(&first, 2).await;
    assert_eq!(second.promote().await.unwrap().timeline, Timeline(2), "the same number");
    let app = connect(&second, "app").await;
    app.batch_execute("CREATE TABLE lost AS SELECT generate_series(1, 1000)").await.unwrap();
    second.checkpoint().await.unwrap();
    stop(&second).await;
    second.start().await.unwrap();
    let end = second.position().await.unwrap();
    let lineage = [entry(1, 1, Lsn(0)), entry(2, 2, fork_at)];
    assert_eq!(end.timeline, Timeline(2));
    assert_eq!(relate(&lineage, &end), Relation::Divergent);
    assert_eq!(fork(&lineage, &end), None, "flattened without a try");

    // pg_rewind would do nothing and leave the replica divergent.
    first.prepare_source().await.unwrap();
    let _relay = Relay::open(&second, &first);
    let tried = second.rewind(&second.paths().tunnel).await;
    assert!(matches!(tried, Err(InstanceError::NotRewound(_))), "{tried:?}");
    let started = second.start().await;
    assert!(matches!(started, Err(InstanceError::Unusable(_))), "{started:?}");
}

/// The tunnel's SQL connection uses this role, so it must allow only what pg_rewind needs.
#[tokio::test(flavor = "multi_thread")]
async fn the_role_of_rewinds_can_do_nothing_else() {
    let world = World::new();
    let primary = world.primary(1).await;
    let as_role = async |database: &str| {
        let (client, connection) = tokio_postgres::Config::new()
            .host_path(&primary.paths().sockets)
            .user("quorate_rewind")
            .dbname(database)
            .connect(tokio_postgres::NoTls)
            .await?;
        tokio::spawn(connection);
        Ok::<_, tokio_postgres::Error>(client)
    };
    assert!(as_role("app").await.is_err(), "no tenant's database");
    let client = as_role("postgres").await.unwrap();
    let read = client.simple_query("SELECT pg_read_binary_file('global/pg_control')").await;
    assert!(read.is_ok(), "{read:?}");
    for refused in [
        "UPDATE quorate.epoch SET config = 9",
        "SELECT pg_read_file('/etc/passwd')",
        "SELECT pg_read_binary_file('/etc/passwd')",
        "COPY (SELECT 1) TO PROGRAM 'true'",
        "SELECT rolpassword FROM pg_authid",
        "SELECT pg_create_physical_replication_slot('x')",
        "CREATE TABLE x ()",
        "CHECKPOINT",
    ] {
        assert!(client.simple_query(refused).await.is_err(), "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unfinished_rewind_is_undone_without_its_source() {
    let parted = Parted::new().await;
    let former = &parted.former;
    let floor = parted.floor().await;
    parted.primary.prepare_source().await.unwrap();
    let relay = Relay::open(former, &parted.primary);
    former.rewind_reversibly(&former.paths().tunnel).await.unwrap();
    relay.cut();
    // A daemon that starts after an interrupted undo makes an empty data directory.
    fs::remove_dir_all(&former.paths().data).unwrap();
    fs::create_dir(&former.paths().data).unwrap();
    assert!(former.undo_rewind().await.unwrap());
    assert!(!former.undo_rewind().await.unwrap());
    former.start().await.unwrap();
    assert_eq!(former.position().await.unwrap(), floor);
    let app = connect(former, "app").await;
    assert_eq!(value(&app, "SELECT count(*) FROM t WHERE filler = 'lost'").await, "5000");
}
