//! A writer for each of many databases, behind a balancer that takes a node out before it stops.

use crate::cluster::HEAL_LIMIT;
use crate::gaps::Distribution;
use crate::node::Node;
use crate::sql::{Endpoint, TestSession, error_text};
use crate::wait;
use anyhow::{Context, ensure};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, OwnedRwLockWriteGuard, RwLock};
use tokio::task::JoinSet;

const PACE: Duration = Duration::from_millis(500);

/// One insert, with the login before it if there was one.
#[derive(Clone, Debug)]
struct Insert {
    began: Instant,
    ended: Instant,
    error: Option<String>,
}

struct LoadShared {
    /// A statement holds its node's lock for reading.
    entries: BTreeMap<String, (Endpoint, Arc<RwLock<()>>)>,
    /// By database. An insert's position is its row.
    inserts: Mutex<BTreeMap<String, Vec<Insert>>>,
    hurry: Notify,
}

pub struct FleetLoad {
    shared: Arc<LoadShared>,
    writers: JoinSet<()>,
}

/// What the writers saw during one event.
pub struct LoadReport {
    pub errors: Vec<String>,
    pub latency: Distribution,
    /// Each database's slowest insert.
    pub stalls: Distribution,
    /// Until the last database had committed an insert that began in this time.
    pub all_wrote_after: Duration,
}

impl FleetLoad {
    pub async fn begin(nodes: &[Node], databases: &[String]) -> anyhow::Result<FleetLoad> {
        let shared = Arc::new(LoadShared {
            entries: nodes.iter().map(|node| (node.name.clone(), (node.app(), Arc::default()))).collect(),
            inserts: Mutex::new(databases.iter().map(|name| (name.clone(), Vec::new())).collect()),
            hurry: Notify::new(),
        });
        let mut writers = JoinSet::new();
        for (index, name) in databases.iter().enumerate() {
            nodes[0]
                .app()
                .with_database(name)
                .session()
                .await?
                .run("CREATE TABLE tally (n int PRIMARY KEY)")
                .await?;
            writers.spawn(write(shared.clone(), name.clone(), index));
        }
        Ok(FleetLoad { shared, writers })
    }

    /// Returns when no statement runs through the node. None does until the result is dropped.
    pub async fn take_out(&self, node: &str) -> anyhow::Result<OwnedRwLockWriteGuard<()>> {
        Ok(self.shared.entries.get(node).context("no such entry")?.1.clone().write_owned().await)
    }

    /// Makes every writer try now.
    pub fn hurry(&self) {
        self.shared.hurry.notify_waiters();
    }

    /// Waits until every database commits once more, and reports on the inserts since then.
    pub async fn report(&self, since: Instant) -> anyhow::Result<LoadReport> {
        let first_commit = |inserts: &[Insert], since| {
            inserts
                .iter()
                .find(|insert| insert.began >= since && insert.error.is_none())
                .map(|insert| insert.ended)
        };
        let now = Instant::now();
        wait::until_true("a commit in every database", HEAL_LIMIT, || {
            self.shared.inserts.lock().values().all(|inserts| first_commit(inserts, now).is_some())
        })
        .await?;
        let all = self.shared.inserts.lock();
        let recent = |inserts| <[Insert]>::iter(inserts).filter(move |insert| insert.ended >= since);
        let took = |insert: &Insert| insert.ended - insert.began;
        let each = || all.values().map(Vec::as_slice);
        // An insert that was under way at the beginning counts if it had to wait.
        let wrote =
            |inserts| recent(inserts).find(|i| i.error.is_none() && (i.began >= since || took(i) > PACE / 5));
        Ok(LoadReport {
            errors: each().flat_map(recent).filter_map(|insert| insert.error.clone()).collect(),
            latency: Distribution::of(each().flat_map(recent).map(took)),
            stalls: Distribution::of(each().filter_map(|inserts| recent(inserts).map(took).max())),
            all_wrote_after: each()
                .filter_map(wrote)
                .map(|insert| insert.ended - since)
                .max()
                .unwrap_or_default(),
        })
    }

    /// Stops the writers, and checks that every acknowledged row is there. Returns their number.
    pub async fn end(mut self, entry: &Endpoint) -> anyhow::Result<usize> {
        self.writers.shutdown().await;
        let (all, mut acknowledged) = (self.shared.inserts.lock().clone(), 0);
        for (name, inserts) in all {
            let rows = entry.with_database(&name).session().await?.rows("SELECT n FROM tally").await?;
            let present: BTreeSet<String> = rows.into_iter().flatten().flatten().collect();
            for (row, _) in inserts.iter().enumerate().filter(|(_, insert)| insert.error.is_none()) {
                ensure!(present.contains(&row.to_string()), "{name} has lost the acknowledged row {row}");
                acknowledged += 1;
            }
        }
        Ok(acknowledged)
    }
}

async fn write(shared: Arc<LoadShared>, database: String, first_entry: usize) {
    let entries: Vec<_> = shared.entries.values().collect();
    let (mut at, mut session) = (first_entry % entries.len(), None::<TestSession>);
    for row in 0..i32::MAX {
        let running = loop {
            match entries[at].1.try_read() {
                Ok(running) => break running,
                Err(_) => (at, session) = ((at + 1) % entries.len(), None),
            }
        };
        // As a pool does with a connection that has ended while it was idle.
        session.take_if(|session| session.client.is_closed());
        let began = Instant::now();
        let insert = async {
            let session = match &mut session {
                Some(session) => session,
                none => none.insert(entries[at].0.with_database(&database).connect().await?),
            };
            session.client.batch_execute(&format!("INSERT INTO tally VALUES ({row})")).await
        };
        let error = insert.await.err().map(|error| format!("{database}: {}", error_text(&error)));
        drop(running);
        let pause = if error.is_some() { wait::POLL } else { PACE };
        let insert = Insert { began, ended: Instant::now(), error };
        shared.inserts.lock().entry(database.clone()).or_default().push(insert);
        let _ = tokio::time::timeout(pause, shared.hurry.notified()).await;
    }
}
