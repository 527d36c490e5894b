//! Records the major and the collations of databases that were created before the map held them.

use quorate_model::{Command, Database, NodeId, PartitionMap};
use quorate_partition_map::MapHandle;
use quorate_reconfig_agent::agent::Agent;
use quorate_reconfig_agent::instance::data_major;
use std::path::PathBuf;
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The primary's node records them: its libraries are those that the indexes are maintained with.
pub(super) async fn record(handle: MapHandle, node: NodeId, agent: Agent) {
    let mut watch = handle.watch();
    loop {
        let due = watch.wait_for(|map| unrecorded(map, node).next().is_some());
        let Ok(map) = due.await.map(|map| map.clone()) else { return };
        let reports = agent.reports();
        for database in unrecorded(&map, node).collect::<Vec<_>>() {
            let Some(report) = reports.iter().find(|r| r.replica == database.current.primary) else {
                continue;
            };
            let data = PathBuf::from(&report.data_directory);
            let Ok(Some(major)) = tokio::task::spawn_blocking(move || data_major(&data)).await else {
                continue;
            };
            let Some(facts) = map.facts_of_database_on(node, major) else { continue };
            if let Err(error) =
                handle.propose(Command::SetDatabaseFacts { database: database.id, facts }).await
            {
                tracing::debug!(database = %database.id, %error, "the database's major is not recorded yet");
            }
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

fn unrecorded(map: &PartitionMap, node: NodeId) -> impl Iterator<Item = &Database> {
    map.databases.on_node(node).filter(move |d| {
        d.is_stable() && d.primary_node() == Some(node) && map.database_major(d.id).is_none()
    })
}
