//! Creates many databases, and observes what they cost.

use crate::admin::ReplicaRow;
use crate::cluster::{Cluster, HEAL_LIMIT};
use crate::{copies, wait};
use futures::future::try_join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// A database counts as idle after this time without use.
pub const IDLE_AFTER: Duration = Duration::from_secs(60);

/// Creates the databases at once, as a tenant at the first node.
pub async fn create_all(cluster: &Cluster, names: &[String]) -> anyhow::Result<()> {
    let create = |name| async move {
        cluster.nodes()[0].app().session().await?.run(&format!("CREATE DATABASE {name}")).await
    };
    try_join_all(names.iter().map(create)).await.map(drop)
}

pub async fn wait_for_images(cluster: &Cluster) -> anyhow::Result<()> {
    wait::until_true("an image on every node", HEAL_LIMIT, || {
        let mut logs =
            cluster.nodes().iter().map(|node| std::fs::read_to_string(node.data_dir.with_file_name("log")));
        logs.all(|log| log.is_ok_and(|text| text.contains("an image for new databases is ready")))
    })
    .await
}

/// The databases of which each node has the primary.
pub async fn primaries(cluster: &Cluster) -> anyhow::Result<BTreeMap<String, Vec<String>>> {
    let mut all = BTreeMap::from_iter(cluster.nodes().iter().map(|node| (node.name.clone(), Vec::new())));
    for row in cluster.admin().await?.databases().await? {
        all.entry(row.primary.unwrap_or_default()).or_default().push(row.database);
    }
    Ok(all)
}

/// What one instance has been asked by others than the observer.
#[derive(Debug)]
pub struct ObservedQueries {
    pub new_sessions: i64,
    /// The start time and text of each query that sampling has seen.
    pub queries: BTreeSet<(String, String)>,
}

pub async fn observe(replica: &ReplicaRow, time: Duration) -> anyhow::Result<ObservedQueries> {
    const SESSIONS: &str = "SELECT sum(sessions)::int8 FROM pg_stat_database";
    const QUERIES: &str = "SELECT other.query_start::text, other.query FROM pg_stat_activity other, pg_stat_activity own \
        WHERE own.pid = pg_backend_pid() AND other.pid <> own.pid AND other.backend_type = 'client backend' \
        AND other.query_start > own.backend_start";
    let (client, _) = copies::superuser(replica, "postgres").await?;
    client.batch_execute("SELECT pg_stat_force_next_flush()").await?;
    let sessions = async || client.query_one(SESSIONS, &[]).await?.try_get::<_, i64>(0);
    let began = Instant::now();
    let before = sessions().await?;
    let mut queries = BTreeSet::new();
    while began.elapsed() < time {
        queries.extend(client.query(QUERIES, &[]).await?.iter().map(|row| (row.get(0), row.get(1))));
        tokio::time::sleep(10 * wait::POLL).await;
    }
    Ok(ObservedQueries { new_sessions: sessions().await? - before, queries })
}
