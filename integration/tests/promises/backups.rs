//! Promise: with an archive, a database can be restored to any second, whatever happened to its replicas. It never
//! stops for its store, and what the store lacks is told.

mod churn;
mod disasters;
mod lost_cluster;
mod mishaps;
mod peers;
mod restores;
#[path = "../../../crates/archive/tests/postgres/s3.rs"]
mod s3;
mod third_party;

use anyhow::{Context, ensure};
use quorate_integration::admin::{AdminRow, DatabaseView};
use quorate_integration::backups::{self, RecoveryKey};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::operations::OPERATION_LIMIT;
use quorate_integration::{AdminClient, Cluster, DEMO_DATABASE, Endpoint, wait};
use s3::S3Server;
use std::cell::Cell;
use std::path::PathBuf;
use std::time::SystemTime;

/// The demo's database, archived to an S3 server, with a table `marks` of the numbers from 1 on.
struct Scene {
    admin: AdminClient,
    app: Endpoint,
    store: S3Server,
    marks: Cell<u32>,
    copies: Cell<u32>,
}

/// A time, and the number of marks by then.
#[derive(Clone, Copy, Debug)]
struct Mark(SystemTime, u32);

/// The objects of one kind in an archive.
fn below(folder: &std::path::Path, part: &str) -> Vec<PathBuf> {
    backups::objects(folder)
        .into_iter()
        .filter(|path| path.parent().is_some_and(|parent| parent.ends_with(part)))
        .collect()
}

impl Scene {
    /// Leaves the cluster's archive as it is.
    async fn around(cluster: &Cluster) -> anyhow::Result<Scene> {
        let (admin, app) = (cluster.admin().await?, cluster.nodes()[0].app());
        let scene = Scene { admin, app, store: S3Server::start().await, marks: 0.into(), copies: 0.into() };
        scene.app.session().await?.run("CREATE TABLE marks (mark int PRIMARY KEY)").await?;
        // Copies go here, where they need no archive of their own.
        scene.run("CREATE SERVER copies ADMIN demo PASSWORD 'demo'").await?;
        scene.run("ALTER SERVER copies SET archive = 'none'").await?;
        Ok(scene)
    }

    async fn begin(cluster: &Cluster, key: Option<&RecoveryKey>) -> anyhow::Result<Scene> {
        let scene = Scene::around(cluster).await?;
        ensure!(scene.row().await?.text("state")? == "none");
        if let Some(key) = key {
            scene.run(&format!("ALTER CLUSTER SET archive_recovery_key = '{}'", key.public)).await?;
        }
        scene.run(&format!("ALTER CLUSTER SET archive = '{}'", scene.store.address())).await?;
        scene.wait("ok").await?;
        Ok(scene)
    }

    /// Many of these statements wait for a backup, a store or a drop.
    async fn run(&self, statement: &str) -> anyhow::Result<Vec<AdminRow>> {
        self.admin.rows_within(statement, backups::ARCHIVE_LIMIT).await
    }

    async fn operate(&self, statement: &str) -> anyhow::Result<()> {
        self.admin.run_operation(statement, OPERATION_LIMIT).await
    }

    async fn refusal(&self, statement: &str, code: &str, words: &str) -> anyhow::Result<()> {
        let (found, reply) = self.admin.expect_error(statement).await?;
        ensure!(found == code && reply.contains(words), "{statement}: {reply}");
        Ok(())
    }

    async fn row(&self) -> anyhow::Result<AdminRow> {
        backups::row(&self.admin, DEMO_DATABASE).await
    }

    async fn wait(&self, state: &str) -> anyhow::Result<AdminRow> {
        backups::wait_state(&self.admin, DEMO_DATABASE, state).await
    }

    /// The column is empty while the primary's node is slow to answer.
    async fn archiver(&self) -> anyhow::Result<String> {
        wait::until("an archiver", backups::ARCHIVE_LIMIT, async || {
            let row = self.row().await?;
            Ok(row.optional("archiver")?.ok_or(row))
        })
        .await
    }

    /// The files of the archive that is written.
    async fn folder(&self) -> anyhow::Result<PathBuf> {
        Ok(self.store.files().join("databases").join(self.row().await?.text("folder")?))
    }

    async fn events(&self, kind: &str) -> anyhow::Result<usize> {
        let events = self.run("SHOW EVENTS").await?;
        Ok(events.iter().filter(|event| event.text("event").is_ok_and(|found| found == kind)).count())
    }

    async fn mark(&self) -> anyhow::Result<Mark> {
        let mark = self.marks.get() + 1;
        let insert = format!("INSERT INTO marks VALUES ({mark}) ON CONFLICT DO NOTHING");
        wait::until(&insert, HEAL_LIMIT, async || Ok(self.app.session().await?.run(&insert).await)).await?;
        self.marks.set(mark);
        Ok(Mark(SystemTime::now(), mark))
    }

    /// Waits until the archive has all marks, without a statement that would hurry it.
    async fn wait_archived(&self, mark: Mark) -> anyhow::Result<()> {
        wait::until("the mark is archived", backups::ARCHIVE_LIMIT, async || {
            let row = self.row().await?;
            let until = humantime::parse_rfc3339(&row.text("restorable_until")?)?;
            Ok(if until > mark.0 && row.text("state")? == "ok" { Ok(()) } else { Err(row) })
        })
        .await
    }

    /// Restores the database to the server `copies`. The caller drops the copy.
    async fn copy(&self, point: &str) -> anyhow::Result<Endpoint> {
        let name = format!("c{}", self.copies.replace(self.copies.get() + 1));
        backups::restore(&self.admin, &format!("{DEMO_DATABASE} TO copies.{name} {point}")).await?;
        Ok(Endpoint::new(self.app.port, "demo@copies", "demo", &name))
    }

    async fn drop_copy(&self, copy: &Endpoint) -> anyhow::Result<()> {
        self.operate(&format!("DROP DATABASE copies.{} PURGE", copy.database)).await
    }

    async fn check_restore(&self, point: &str, marks: u32) -> anyhow::Result<()> {
        let copy = self.copy(point).await?;
        check_marks(&copy, marks).await.with_context(|| format!("restored {point}"))?;
        self.drop_copy(&copy).await
    }

    async fn check_at(&self, mark: Mark) -> anyhow::Result<()> {
        self.check_restore(&backups::as_of(mark.0), mark.1).await
    }

    async fn switch_over(&self, cluster: &Cluster) -> anyhow::Result<DatabaseView> {
        self.operate(&format!("SWITCHOVER DATABASE {DEMO_DATABASE}")).await?;
        cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await
    }
}

const MARKS: &str = "SELECT coalesce(string_agg(mark::text, ',' ORDER BY mark), '') FROM marks";

fn marks_up_to(last: u32) -> String {
    Vec::from_iter((1..=last).map(|mark| mark.to_string())).join(",")
}

async fn check_marks(port: &Endpoint, last: u32) -> anyhow::Result<()> {
    let found = port.session().await?.value(MARKS).await?;
    ensure!(found == Some(marks_up_to(last)), "{} has the marks {found:?}, not 1 to {last}", port.database);
    Ok(())
}

/// Awaits the steps in turn, and tells how long each took.
macro_rules! steps {
    ($($step:ident($($argument:expr),*);)*) => {$(
        let began = std::time::Instant::now();
        anyhow::Context::context($step($($argument),*).await, stringify!($step))?;
        eprintln!("{}: {:.1} s", stringify!($step), began.elapsed().as_secs_f64());
    )*};
}
use steps;
