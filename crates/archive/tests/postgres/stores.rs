//! Whatever the store does, the archiver says so, and the archive heals.

use crate::instance::majors;
use crate::s3::{S3Server, StoreFault};
use crate::scene::{BRANCH, FOLDER, Scene, archiver_at, store_at};
use quorate_archive::archive::Archive;
use quorate_archive::branch::BranchFacts;
use quorate_archive::error::ArchiveError;
use quorate_archive::keys::Keyring;
use quorate_archive::log::archiver::FlushedLog;
use quorate_archive::names::ObjectName;
use quorate_archive::planner::{PlanRefusal, RestoreTarget};
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn a_store_that_fails_lies_hangs_or_wants_new_credentials_loses_nothing() {
    let server = S3Server::start().await;
    let mut scene = Scene::begin(&majors()[0], &server.address(), None).await;
    scene.base().await;
    for fault in [
        StoreFault::Unavailable,
        StoreFault::Lies,
        StoreFault::Cuts,
        StoreFault::LosesAnswers,
        StoreFault::RefusesConditions,
    ] {
        scene.commit().await;
        scene.write_segments(1).await;
        server.inject(fault);
        let failed = scene.archive().await;
        assert!(matches!(failed, Err(ArchiveError::Store { .. })), "{fault:?}: {failed:?}");
        if fault == StoreFault::Lies {
            assert!(scene.try_base(true).await.is_err());
        }
        server.heal();
        if fault == StoreFault::Cuts {
            scene.archiver.recheck();
        }
        assert_eq!(scene.archive().await.unwrap().gap, None);
    }

    scene.write_segments(1).await;
    server.inject(StoreFault::Races);
    scene.archive().await.unwrap();
    server.heal();

    let in_between = scene.commit().await;
    server.inject(StoreFault::Hangs);
    tokio::select! {
        round = scene.archive() => panic!("{round:?}"),
        () = async { while server.faulty_answers() == 0 { tokio::time::sleep(Duration::from_millis(5)).await } } => server.heal(),
    }
    server.demand("second-secret");
    let refusal = scene.archive().await.unwrap_err().to_string();
    assert!(refusal.contains("403") && !refusal.contains("first-secret"), "{refusal}");
    server.give_client("second-secret");
    scene.archive().await.unwrap();

    server.inject(StoreFault::RefusesConditions);
    let plain = Archive::new(store_at(&format!("{}&conditional=no", server.address())), FOLDER.to_owned());
    scene.archiver = archiver_at(&scene.standby, &plain.open(BRANCH, None).await.unwrap()).await;
    let last = scene.commit().await;
    scene.archive().await.unwrap();
    scene.check_time(in_between).await;
    scene.check(RestoreTarget::Latest, last).await;

    let other = BranchFacts { system: 1, ..scene.branch.facts };
    assert!(matches!(plain.begin(BRANCH, other, None).await, Err(ArchiveError::Diverged(_))));
    assert!(matches!(
        plain.begin("b1-1", other, Some(Keyring::generate())).await,
        Err(ArchiveError::BadKey(_))
    ));
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_log_is_sent_again_or_named_as_a_gap_until_the_next_base() {
    let folder = tempfile::tempdir().unwrap();
    let mut scene = Scene::begin(&majors()[0], folder.path().to_str().unwrap(), None).await;
    scene.base().await;
    scene.write_segments(3).await;
    let before = scene.commit().await;
    scene.archive().await.unwrap();
    let lost = scene.names().await.into_iter().rfind(|name| matches!(name, ObjectName::Segment(_))).unwrap();
    let file = folder.path().join(scene.branch.path(&lost));
    std::fs::write(&file, "cut").unwrap();
    let damaged = scene.restore(&RestoreTarget::Latest).await.map(drop).unwrap_err();
    assert!(matches!(&damaged, ArchiveError::Damaged { object, .. } if file.ends_with(object)), "{damaged}");
    std::fs::remove_file(&file).unwrap();
    assert!(matches!(scene.plan(&RestoreTarget::Latest).await, Err(PlanRefusal::GapBeforeLatest(_))));
    scene.archiver.recheck();
    assert_eq!(scene.archive().await.unwrap().gap, None);
    assert!(file.exists());

    // The standby gives up log that was not archived.
    let within = scene.commit().await;
    scene.write_segments(3).await;
    scene.standby.value("ALTER SYSTEM SET wal_keep_size = 0").await;
    scene.standby.value("SELECT pg_reload_conf()").await;
    crate::instance::until("it has", async || {
        scene.checkpoint().await;
        let name = scene.branch.path(&lost);
        (!scene.standby.data().join("pg_wal").join(&name[name.len() - 28..name.len() - 4]).exists())
            .then_some(())
    })
    .await;
    scene.commit().await;
    assert!(matches!(scene.archive().await, Err(ArchiveError::File { .. })));
    let gap = scene.archive().await.unwrap().gap.unwrap();
    let catalogue = scene.branch.catalogue().await.unwrap();
    assert_eq!((catalogue.gaps(), catalogue.usable_base()), (vec![gap.clone()], None));
    assert_eq!(scene.plan(&RestoreTarget::Latest).await, Err(PlanRefusal::GapBeforeLatest(gap.start)));
    let base = scene.base().await;
    let refusal = scene.plan(&RestoreTarget::Time(within)).await;
    assert!(
        matches!(refusal, Err(PlanRefusal::Time { before: Some(last), after }) if last >= before && after == Some(base.finished)),
        "{refusal:?}"
    );
    scene.check_time(before).await;
    scene.check(RestoreTarget::Latest, base.finished).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_pieces_of_a_slow_segment_are_merged_and_go_with_it() {
    let folder = tempfile::tempdir().unwrap();
    let mut scene = Scene::begin(&majors()[0], folder.path().to_str().unwrap(), None).await;
    scene.base().await;
    let pieces = async |scene: &Scene| {
        scene.names().await.iter().filter(|name| matches!(name, ObjectName::Piece { .. })).count()
    };
    let mut counts = Vec::new();
    for _ in 0..66 {
        scene.commit().await;
        scene.archive().await.unwrap();
        counts.push(pieces(&scene).await);
    }
    assert!(counts.iter().max() == Some(&64) && counts[65] < 9, "{counts:?}");

    // A restore that was planned with the pieces finds the segment.
    let catalogue = scene.branch.catalogue().await.unwrap();
    let plan = scene.plan(&RestoreTarget::Latest).await.unwrap();
    scene.primary.value("SELECT pg_switch_wal()").await;
    scene.archive().await.unwrap();
    let end = plan.log.end;
    assert!(
        catalogue
            .log
            .last()
            .is_some_and(|last| !folder.path().join(scene.branch.path(&last.object.name)).exists())
    );
    assert_eq!(
        quorate_archive::restore::Restore::prepare(scene.branch.clone(), catalogue, plan).await.unwrap().end,
        end
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_locked_bucket_works_a_passing_error_is_waited_out_and_a_cold_pack_is_damage() {
    let server = S3Server::start().await;
    server.inject(StoreFault::RefusesListings);
    let refusal = store_at(&server.address()).leave_probe(uuid::Uuid::nil()).await.unwrap_err().to_string();
    assert!(refusal.find("AccessDenied").is_some_and(|at| at < 120), "{refusal}");
    server.heal();
    let closed = server.address().replace("http://127.0.0.1:", "https://127.0.0.1:");
    let refusal = store_at(&closed).leave_probe(uuid::Uuid::nil()).await.unwrap_err().to_string();
    assert!(refusal.contains("(Connect): ") || refusal.contains("ca-certificates"), "{refusal}");

    server.inject(StoreFault::DemandsChecksums);
    let mut scene = Scene::begin(&majors()[0], &server.address(), None).await;
    assert_eq!(server.faulty_answers(), 1);
    server.heal();

    scene.patience = Duration::from_secs(60);
    server.inject(StoreFault::RefusesPacks);
    // More than the client's own retries for the packs under way.
    let heal = async {
        crate::instance::until("packs were refused", async || (server.faulty_answers() > 8).then_some(()))
            .await;
        server.heal();
    };
    tokio::join!(scene.base(), heal);

    server.inject(StoreFault::HasColdPacks);
    let failure = scene.restore(&RestoreTarget::Latest).await.map(drop).unwrap_err();
    assert!(failure.is_loss() && failure.to_string().contains("cold storage"), "{failure}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_round_is_one_request_and_a_failure_repeats_only_what_has_failed() {
    let server = S3Server::start().await;
    let address = format!("{}&storage_class=reduced_redundancy&kms_key=alias/backups", server.address());
    let unknown =
        store_at(&address.replace("reduced_redundancy", "unknown")).leave_probe(uuid::Uuid::nil()).await;
    assert!(unknown.is_err_and(|error| error.to_string().contains("InvalidStorageClass")));
    server.take_requests();
    let mut scene = Scene::begin(&majors()[0], &address, None).await;
    let paths = |method: &str| {
        let requests = server.take_requests().into_iter().filter(|(sent, ..)| sent == method);
        Vec::from_iter(requests.map(|(_, path, _)| path))
    };

    server.inject(StoreFault::RefusesPuts("/base/"));
    let failure = scene.try_base(true).await.unwrap_err().to_string();
    assert!(failure.contains("/base/"), "{failure}");
    server.heal();
    let (_, progress) = scene.try_base(true).await.unwrap();
    assert!(progress.stored_bytes < 200_000, "the failed attempt's packs are not shared: {progress:?}");
    for (_, path, headers) in server.take_requests().into_iter().filter(|(method, ..)| method == "PUT") {
        assert_eq!(headers["x-amz-server-side-encryption-aws-kms-key-id"], "alias/backups");
        assert_eq!(headers.contains_key("x-amz-storage-class"), path.contains("/pack/"), "{path}");
    }

    // No segment ends within the next rounds.
    scene.primary.value("SELECT pg_switch_wal()").await;
    scene.commit().await;
    scene.archive().await.unwrap();
    server.take_requests();
    for _ in 0..3 {
        scene.commit().await;
        let flushed = FlushedLog { complete_at: None, ..scene.flushed().await };
        scene.archiver.advance(flushed).await.unwrap();
        assert_eq!(server.take_requests().len(), 1);
    }

    // One segment fails, and later ones overtake it.
    let open = scene.primary.value("SELECT pg_walfile_name(pg_current_wal_flush_lsn() + 1048576)").await;
    scene.write_segments(5).await;
    let last = scene.commit().await;
    server.inject(StoreFault::RefusesPuts(format!("/log/{open}").leak()));
    assert!(scene.archive().await.is_err());
    server.heal();
    let catalogue = scene.branch.catalogue().await.unwrap();
    let end = catalogue.runs.last().unwrap().range.end;
    let is_ahead = |name: &ObjectName| matches!(name, ObjectName::Segment(segment) if segment.start > end);
    assert!(scene.names().await.iter().any(is_ahead));
    assert!(catalogue.gaps().is_empty() && catalogue.is_cut_short && catalogue.usable_base().is_some());
    server.take_requests();
    scene.archive().await.unwrap();
    let segments = paths("PUT").into_iter().filter(|path| path.contains("/log/") && !path.contains('_'));
    assert_eq!(segments.count(), 1);
    scene.check(RestoreTarget::Latest, last).await;
}
