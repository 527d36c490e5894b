//! Records the major and the collations of databases that were created before the map held them.

use quorate_model::{Command, Database, NodeId, PartitionMap};
use quorate_partition_map::MapHandle;
use quorate_reconfig_agent::agent::Agent;
use quorate_reconfig_agent::instance::data_major;
use quorate_tasks::{NextRun, Task, TaskFuture, TaskResult, progress, run_blocking};
use std::path::PathBuf;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const MAP_PAUSE: Duration = Duration::from_millis(50);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The primary's node records them: its libraries are those that the indexes are maintained with.
pub(super) fn task(map: MapHandle, node: NodeId, agent: Agent, stop: &CancellationToken) -> TaskFuture {
    Task::new("node.record_majors")
        .on_change("map", map.watch())
        .min_pause(MAP_PAUSE)
        .until(stop)
        .repeat((map, agent), move |(map, agent)| Box::pin(record(map, node, agent)))
}

async fn record(handle: &MapHandle, node: NodeId, agent: &Agent) -> TaskResult {
    let map = handle.watch().borrow().clone();
    let due = Vec::from_iter(unrecorded(&map, node));
    if due.is_empty() {
        return Ok(NextRun::OnTrigger);
    }
    let mut result = Ok(NextRun::Within(RETRY_PAUSE));
    let reports = agent.reports();
    for database in due {
        progress();
        let Some(report) = reports.iter().find(|r| r.replica == database.current.primary) else {
            continue;
        };
        let data = PathBuf::from(&report.data_directory);
        let Some(major) = run_blocking(move || data_major(&data)).await else {
            continue;
        };
        let Some(facts) = map.facts_of_database_on(node, major) else { continue };
        if let Err(error) = handle.propose(Command::SetDatabaseFacts { database: database.id, facts }).await {
            result = result.and(error.retry_within(RETRY_PAUSE));
        }
    }
    result
}

fn unrecorded(map: &PartitionMap, node: NodeId) -> impl Iterator<Item = &Database> {
    map.databases.on_node(node).filter(move |d| {
        d.is_stable() && d.primary_node() == Some(node) && map.database_major(d.id).is_none()
    })
}
