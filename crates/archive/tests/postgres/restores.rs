//! A restore holds exactly the commits up to its target, across failovers and on every major.

use crate::instance::{Instance, majors, until};
use crate::s3::S3Server;
use crate::scene::{BRANCH, FOLDER, Scene, archiver_at, ledger, now, received, restore, store_at};
use chrono::TimeDelta;
use quorate_archive::archive::Archive;
use quorate_archive::error::ArchiveError;
use quorate_archive::keys::Keyring;
use quorate_archive::names::{ObjectName, moment};
use quorate_archive::planner::{PlanRefusal, RestoreTarget};
use quorate_archive::prune::prune;
use quorate_archive::retention::RetentionPolicy;
use quorate_model::Lsn;
use quorate_pg_files::wal;
use std::time::Duration;

/// Commits, and writes records that reach over pages and segments, until the primary is gone.
async fn write_until_killed(primary: &Instance) {
    let [ledger, filler] = [primary.session().await, primary.session().await];
    tokio::spawn(async move {
        while ledger
            .batch_execute("INSERT INTO ledger VALUES (DEFAULT); SELECT pg_sleep(0.005)")
            .await
            .is_ok()
        {}
    });
    let long = "SELECT pg_logical_emit_message(false, 'x', repeat('x', 700000)), pg_sleep(0.1)";
    tokio::spawn(async move { while filler.batch_execute(long).await.is_ok() {} });
}

/// Kills the primary under load, while both standbys archive. The one with more log is promoted.
pub async fn fail_over(mut scene: Scene) -> Scene {
    let other = Instance::standby_of(&scene.primary).await;
    // The new standby lacks the log before its copy.
    scene.archive().await.unwrap();
    let Scene { mut primary, standby, branch, archiver, patience, leftovers } = scene;
    let mut standbys = [(archiver_at(&other, &branch).await, other), (archiver, standby)];
    write_until_killed(&primary).await;
    for _ in 0..4 {
        tokio::time::sleep(Duration::from_millis(50)).await;
        let rounds = standbys.iter_mut().map(async |(archiver, standby)| {
            archiver.advance(until("it streams", async || received(standby).await).await).await.unwrap()
        });
        assert!(futures::future::join_all(rounds).await.iter().all(|round| round.gap.is_none()));
    }
    primary.kill();
    let mut ends = Vec::new();
    for (_, standby) in &standbys {
        until("its stream ends", async || received(standby).await.is_none().then_some(())).await;
        ends.push(standby.value("SELECT pg_last_wal_receive_lsn()").await.parse::<Lsn>().unwrap());
    }
    if ends[0] < ends[1] {
        standbys.reverse();
    }
    let [(_, primary), (archiver, mut standby)] = standbys;
    primary.promote().await;
    // As the daemon does: a standby cannot follow while it holds a torn record that reaches into a later segment.
    standby.kill();
    let history =
        "SELECT pg_read_file('pg_wal/' || left(pg_walfile_name(pg_current_wal_lsn()), 8) || '.history')";
    let fork = wal::parse_history(&primary.value(history).await).unwrap().pop().unwrap().1;
    for file in std::fs::read_dir(standby.data().join("pg_wal")).unwrap().map(Result::unwrap) {
        let number = branch.facts.segments.number_of_file(file.file_name().to_str().unwrap());
        if number.is_some_and(|number| number << 20 >= fork.0) {
            std::fs::remove_file(file.path()).unwrap();
        } else if number == Some(fork.0 >> 20) {
            // With the beginning of that record, it would still wait for the later segment.
            let mut segment = std::fs::read(file.path()).unwrap();
            segment[fork.0 as usize % (1 << 20)..].fill(0);
            std::fs::write(file.path(), segment).unwrap();
        }
    }
    standby.start(Some(primary.home.path()));
    Scene { primary, standby, branch, archiver, patience, leftovers }
}

#[tokio::test(flavor = "multi_thread")]
async fn any_moment_is_restored_across_failovers_on_every_major() {
    for (index, bin) in majors().iter().enumerate() {
        let (server, recovery) = (S3Server::start().await, Keyring::generate());
        let mut scene = Scene::begin(bin, &server.address(), Some(&recovery)).await;
        let first = scene.base().await.finished;
        for _ in 0..if index == 0 { 3 } else { 1 } {
            scene = fail_over(scene).await;
        }
        scene.commit().await;
        assert_eq!(scene.archive().await.unwrap().gap, None);
        let catalogue = scene.branch.catalogue().await.unwrap();
        assert_eq!(
            (catalogue.runs.len(), catalogue.timelines.current().0),
            (1, if index == 0 { 4 } else { 2 })
        );

        // The very times of commits, and just before them.
        let times = "SELECT string_agg((extract(epoch FROM pg_xact_commit_timestamp(xmin)) * 1e6)::int8::text, ' ' ORDER BY id) FROM ledger";
        let times =
            Vec::from_iter(scene.primary.value(times).await.split(' ').map(|us| us.parse::<i64>().unwrap()));
        let count = if index == 0 { 4 } else { 1 };
        for number in 1..=count {
            let time = moment(times[number * times.len() / (count + 1)] - number as i64 % 2);
            assert!(time > first);
            scene.check_time(time).await;
        }

        // With nothing but the store and the recovery key.
        let store = store_at(&server.address());
        assert_eq!(Archive::folders(&store, None).await.unwrap(), [FOLDER]);
        let archive = Archive::new(store, FOLDER.to_owned());
        assert_eq!(archive.branches().await.unwrap(), [BRANCH]);
        assert!(matches!(archive.load_keys(&Keyring::generate()).await, Err(ArchiveError::NoKey(_))));
        let branch = archive.open(BRANCH, archive.load_keys(&recovery).await.unwrap()).await.unwrap();
        let (copy, _) = restore(bin, &branch, &RestoreTarget::Latest).await.unwrap();
        assert_eq!(ledger(&copy).await, ledger(&scene.primary).await);
        archive.destroy_keys().await.unwrap();
        let keys = archive.load_keys(&recovery).await.unwrap();
        assert!(matches!(archive.open(BRANCH, keys).await, Err(ArchiveError::NoKey(_))));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_kind_of_target_is_reached_or_refused() {
    let folder = tempfile::tempdir().unwrap();
    let mut scene = Scene::begin(&majors()[0], folder.path().to_str().unwrap(), None).await;
    assert_eq!(scene.plan(&RestoreTarget::Latest).await, Err(PlanRefusal::NoBase));
    let too_early = scene.commit().await;
    let first = scene.base().await;
    let refusal = scene.plan(&RestoreTarget::Time(too_early)).await;
    assert_eq!(refusal, Err(PlanRefusal::Time { before: None, after: Some(first.finished) }));

    let named = scene.commit().await;
    for name in ["before the migration", "twice", "twice"] {
        scene.primary.value(&format!("SELECT pg_create_restore_point('{name}')")).await;
    }
    scene.primary.value("SELECT pg_switch_wal()").await;
    scene.primary.value("BEGIN; INSERT INTO ledger VALUES (DEFAULT); PREPARE TRANSACTION 'open'").await;
    let prepared = now();
    scene.primary.value("COMMIT PREPARED 'open'").await;
    let (before_long, start) =
        (scene.commit().await, scene.primary.value("SELECT pg_current_wal_lsn()").await);
    scene.write_segments(5).await;
    let quiet = scene.commit().await;
    scene.archive().await.unwrap();

    scene.check(RestoreTarget::Name("before the migration".to_owned()), named).await;
    scene.check(RestoreTarget::Lsn(Lsn(start.parse::<Lsn>().unwrap().0 + (4 << 20))), before_long).await;
    // No commit follows it, which PostgreSQL's own recovery takes for a failure.
    scene.check_time(quiet).await;
    let (copy, _) = scene.restore(&RestoreTarget::Time(prepared)).await.unwrap();
    assert_eq!(copy.value("SELECT gid FROM pg_prepared_xacts").await, "open");
    assert!(matches!(
        scene.plan(&RestoreTarget::Time(now())).await,
        Err(PlanRefusal::Time { after: None, .. })
    ));
    assert!(matches!(
        scene.plan(&RestoreTarget::Name("twice".to_owned())).await,
        Err(PlanRefusal::AmbiguousName(_))
    ));
    assert_eq!(scene.plan(&RestoreTarget::Name("never".to_owned())).await, Err(PlanRefusal::UnknownName));

    // The restored copy has chosen the timeline that a failover chooses too, and must stay out of the branch.
    let mut scene = fail_over(scene).await;
    scene.commit().await;
    scene.archive().await.unwrap();
    let stray = Instance::standby_of(&copy).await;
    let flushed = until("it streams", async || received(&stray).await).await;
    let refused = archiver_at(&stray, &scene.branch).await.advance(flushed).await;
    assert!(matches!(refused, Err(ArchiveError::Diverged(_))), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_deletes_the_old_and_leaves_the_promised() {
    let folder = tempfile::tempdir().unwrap();
    let mut scene = Scene::begin(&majors()[0], folder.path().to_str().unwrap(), None).await;
    let old = scene.base().await;
    scene.write_segments(2).await;
    let anchor = scene.base().await;
    let promised = scene.commit().await;
    scene.write_segments(2).await;
    scene.commit().await;
    let young =
        folder.path().join(scene.branch.path(&ObjectName::Base(scene.try_base(true).await.unwrap().0.id)));
    let in_an_hour = std::time::SystemTime::now() + Duration::from_secs(3600);
    std::fs::File::open(young).unwrap().set_modified(in_an_hour).unwrap();
    scene.archive().await.unwrap();
    let policy = RetentionPolicy { keep: TimeDelta::days(1), grace: TimeDelta::zero() };
    assert_eq!(prune(&scene.branch, policy, &Default::default()).await.unwrap(), []);
    let deleted =
        prune(&scene.branch, RetentionPolicy { keep: TimeDelta::zero(), ..policy }, &Default::default())
            .await
            .unwrap();
    assert!(
        deleted.contains(&ObjectName::Base(old))
            && deleted.iter().any(|name| matches!(name, ObjectName::Segment(_)))
    );
    // The standby still has the deleted log.
    scene.archiver.recheck();
    assert_eq!(scene.archive().await.unwrap().gap, None);
    assert!(scene.names().await.iter().all(|name| !deleted.contains(name)));
    assert_eq!(scene.check_time(promised).await, anchor);
}
