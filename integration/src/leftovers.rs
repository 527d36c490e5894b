//! Checks that no directory or replication slot exists that the map does not know.

use crate::admin::ReplicaRow;
use crate::cluster::Cluster;
use crate::{copies, wait};
use std::collections::BTreeSet;
use std::time::Duration;

/// Limit for nodes to delete dropped replicas.
const SWEEP_LIMIT: Duration = Duration::from_secs(30);

/// Waits until every node holds exactly the replicas that the map assigns to it, and every primary has
/// exactly one slot per replica. Its own keeps the WAL that a rewind would need.
pub async fn wait_clean(cluster: &Cluster) -> anyhow::Result<()> {
    wait::until("nothing is left behind", SWEEP_LIMIT, async || {
        let admin = cluster.admin().await?;
        let replicas = admin.replicas().await?;
        let mut wrong = directories(cluster, &replicas)?;
        for primary in replicas.iter().filter(|r| r.is_primary()) {
            wrong.extend(slots(primary, &replicas).await?);
        }
        Ok(if wrong.is_empty() { Ok(()) } else { Err(wrong) })
    })
    .await
}

fn directories(cluster: &Cluster, replicas: &[ReplicaRow]) -> anyhow::Result<Vec<String>> {
    let mut wrong = Vec::new();
    for node in cluster.nodes() {
        let expected: BTreeSet<String> =
            replicas.iter().filter(|r| r.node == node.name).map(|r| r.replica.clone()).collect();
        let mut found = BTreeSet::new();
        for entry in std::fs::read_dir(node.data_dir.join("replicas"))? {
            // The only other entries are the cluster's id and the images.
            found.insert(entry?.file_name().to_string_lossy().into_owned());
            found.retain(|name| name != "cluster" && name != "images");
        }
        if found != expected {
            wrong.push(format!("{} holds {found:?}, the map says {expected:?}", node.name));
        }
    }
    Ok(wrong)
}

async fn slots(primary: &ReplicaRow, replicas: &[ReplicaRow]) -> anyhow::Result<Option<String>> {
    const SLOTS: &str = "SELECT coalesce(string_agg(slot_name, ',' ORDER BY slot_name), '') \
        FROM pg_replication_slots WHERE NOT temporary";
    let found = copies::query(primary, "postgres", SLOTS).await?;
    let found: BTreeSet<String> = found.split(',').filter(|s| !s.is_empty()).map(str::to_owned).collect();
    let copies = replicas.iter().filter(|r| r.server == primary.server && r.database == primary.database);
    let expected: BTreeSet<String> = copies.map(|r| r.replica.clone()).collect();
    Ok((found != expected).then(|| format!("{} has slots {found:?}, not {expected:?}", primary.replica)))
}
