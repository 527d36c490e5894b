//! Base backups: what they share, what they notice, and what they survive.

use crate::instance::{as_owner, majors, run, until};
use crate::scene::{Scene, now};
use futures::FutureExt;
use quorate_archive::base::manifest::BaseManifest;
use quorate_archive::base::{self, BaseSource};
use quorate_archive::error::ArchiveError;
use quorate_archive::names::ObjectName;
use quorate_archive::planner::RestoreTarget;
use std::os::unix::fs::FileExt;

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_shares_blocks_finds_a_bad_page_and_gives_way_to_an_older_one() {
    let folder = tempfile::tempdir().unwrap();
    let mut scene = Scene::begin(&majors()[0], folder.path().to_str().unwrap(), None).await;
    scene
        .primary
        .value("CREATE TABLE wide AS SELECT i, md5(i::text) FROM generate_series(1, 100000) i")
        .await;
    scene.checkpoint().await;
    std::os::unix::fs::symlink("/etc/passwd", scene.standby.data().join("link")).unwrap();
    let (first, whole) = scene.try_base(true).await.unwrap();
    assert_eq!(first.left_out, ["link"]);
    scene.commit().await;
    scene.checkpoint().await;
    let (second, changed) = scene.try_base(true).await.unwrap();
    assert!(
        changed.stored_bytes * 10 < whole.stored_bytes && changed.read_bytes > 20 << 20,
        "{changed:?} after {whole:?}"
    );
    scene.archive().await.unwrap();
    assert_eq!(scene.check(RestoreTarget::Latest, now()).await, second.id);

    // A pack that only the second needs is replaced by another, which is sound in itself.
    let mut packs = Vec::new();
    for base in [first.id, second.id] {
        packs.push(Vec::from_iter(BaseManifest::load(&scene.branch, base).await.unwrap().packs.into_keys()));
    }
    let own = packs[1].iter().find(|pack| !packs[0].contains(pack)).unwrap();
    let [own, other] =
        [*own, packs[0][0]].map(|pack| folder.path().join(scene.branch.path(&ObjectName::Pack(pack))));
    std::fs::copy(other, own).unwrap();
    assert_eq!(scene.check(RestoreTarget::Latest, now()).await, first.id);

    let name = scene.standby.value("SELECT pg_relation_filepath('wide')").await;
    let file =
        std::fs::File::options().read(true).write(true).open(scene.standby.data().join(&name)).unwrap();
    let (mut byte, at) = ([0], 77 * 8192 + 5000);
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ 1], at).unwrap();
    let found = scene.try_base(true).await;
    assert!(matches!(&found, Err(ArchiveError::BadPage { file, page: 77 }) if *file == name), "{found:?}");
    assert_eq!(scene.branch.catalogue().await.unwrap().bases().count(), 2);

    let source = BaseSource {
        session: scene.primary.session().await,
        data: scene.primary.data(),
        shares_blocks: true,
        patience: Default::default(),
        leftovers: Default::default(),
        settled: tokio::sync::watch::channel(quorate_model::Lsn(0)).1,
    };
    let refused = base::take(&scene.branch, source, &tokio::sync::watch::Sender::default()).await;
    assert!(refused.is_err_and(|error| error.to_string().contains("it is a primary")));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_consistent_although_tables_change_vanish_and_come_back() {
    const CHURN: [&str; 5] = [
        "CREATE TABLE churn AS SELECT i FROM generate_series(1, 3000) i; CREATE INDEX ON churn (i)",
        "UPDATE accounts SET money = money + CASE WHEN id % 2 = 0 THEN 1 ELSE -1 END; TRUNCATE churn",
        "CHECKPOINT",
        "VACUUM accounts",
        "DROP TABLE churn",
    ];
    let folder = tempfile::tempdir().unwrap();
    let mut scene = Scene::begin(&majors()[0], folder.path().to_str().unwrap(), None).await;
    let tables = "CREATE TABLE accounts AS SELECT id, 100 money FROM generate_series(1, 2000) id; \
        CREATE UNIQUE INDEX ON accounts (id); CREATE UNLOGGED TABLE cache AS SELECT 1; CREATE EXTENSION amcheck";
    scene.primary.value(tables).await;
    scene.checkpoint().await;
    let (writer, restartpoints) = (scene.primary.session().await, scene.standby.session().await);
    let mut statements = CHURN.iter().cycle();
    let taken = until("tables have changed during a backup", async || {
        let is_taken = std::cell::Cell::new(false);
        let churn = async {
            while !is_taken.get() {
                writer.batch_execute(statements.next().unwrap()).await.unwrap();
                restartpoints.batch_execute("CHECKPOINT").await.unwrap();
            }
        };
        let (taken, ()) = tokio::join!(scene.try_base(false).inspect(|_| is_taken.set(true)), churn);
        Some(taken.unwrap().0).filter(|taken| taken.id.end.since(taken.id.start) > 100_000)
    })
    .await;
    scene.commit().await;
    scene.archive().await.unwrap();

    let (copy, _) = scene.restore(&RestoreTarget::Lsn(taken.id.end)).await.unwrap();
    assert_eq!(
        copy.value("SELECT sum(money) || ' ' || (SELECT count(*) FROM cache) FROM accounts").await,
        "200000 0"
    );
    let mut check = as_owner(copy.bin.join("pg_amcheck"));
    run(check.args(["--heapallindexed", "-U", "quorate", "-d", "postgres", "-h"]).arg(copy.home.path()));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_pack_is_not_shared_and_a_lost_one_is_named_before_the_restore() {
    let folder = tempfile::tempdir().unwrap();
    let mut scene = Scene::begin(&majors()[0], folder.path().to_str().unwrap(), None).await;
    let packs_of = async |scene: &Scene, base| {
        let packs = BaseManifest::load(&scene.branch, base).await.unwrap().packs.into_keys();
        Vec::from_iter(packs.map(|pack| folder.path().join(scene.branch.path(&ObjectName::Pack(pack)))))
    };
    let first = scene.base().await;
    let (old, month_ago) = (
        packs_of(&scene, first).await,
        std::time::SystemTime::now() - std::time::Duration::from_secs(29 * 86_400),
    );
    old.iter().for_each(|pack| std::fs::File::open(pack).unwrap().set_modified(month_ago).unwrap());
    let second = scene.base().await;
    let new = packs_of(&scene, second).await;
    assert!(new.iter().all(|pack| !old.contains(pack)));

    [&old[0], &new[0]].into_iter().for_each(|pack| std::fs::remove_file(pack).unwrap());
    let (catalogue, plan) =
        (scene.branch.catalogue().await.unwrap(), scene.plan(&RestoreTarget::Latest).await.unwrap());
    let restore =
        quorate_archive::restore::Restore::prepare(scene.branch.clone(), catalogue, plan).await.unwrap();
    assert!(matches!(restore.base_bytes().await, Err(ArchiveError::Missing(_))));
}
