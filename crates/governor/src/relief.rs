//! Relieves a machine that is beyond a hard threshold, as far as the other nodes can take over.

use super::board::Board;
use super::exchange;
use super::records::Condition;
use quorate_clock::unix_ms;
use quorate_model::{Command, NodeId};
use quorate_partition_map::MapHandle;
use quorate_tasks::{NextRun, Task, TaskResult};
use quorate_throttle::{Level, Resource};
use quorate_transport::Peers;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

const PACE: Duration = Duration::from_secs(1);
const DEADLINE: Duration = Duration::from_millis(500);
/// A primary that its disk has kept from writing for so many cycles moves to another.
const CYCLES_TO_MOVE: u64 = 3;

pub fn start(
    board: &Arc<Board>,
    map: &MapHandle,
    peers: &Arc<Peers>,
    health: watch::Sender<Condition>,
    stop: &CancellationToken,
) {
    Task::new("governor.signal_busy")
        .on_change("load", board.ruling_changes.subscribe())
        .min_pause(PACE)
        .until(stop)
        .repeat((board.clone(), map.clone(), peers.clone(), health), |(board, map, peers, health)| {
            Box::pin(signal_busy(board, map, peers, health))
        })
        .spawn();
    Task::new("governor.move_primaries")
        .on_notify("lack of space", board.space_verdict.clone())
        .min_pause(Duration::from_secs(board.config.cycle_s))
        .until(stop)
        .repeat((board.clone(), map.clone(), peers.clone()), |(board, map, peers)| {
            Box::pin(async move {
                move_primaries(board, map, peers).await;
                Ok(NextRun::OnTrigger)
            })
        })
        .spawn();
}

async fn signal_busy(
    board: &Board,
    map: &MapHandle,
    peers: &Peers,
    health: &watch::Sender<Condition>,
) -> TaskResult {
    let mut now = board.condition();
    let is_overloaded = now.busy.is_some();
    if is_overloaded {
        let reports = exchange::ask(peers, &map.last_known(), false, DEADLINE).await;
        let overloaded =
            reports.into_iter().map(|(node, report)| (node, report.condition.busy.is_some())).collect();
        now.busy = now.busy.filter(|_| may_say_busy(board.node, &overloaded));
    }
    health.send_replace(now);
    Ok(if is_overloaded { NextRun::Within(PACE) } else { NextRun::OnTrigger })
}

/// One tenant's load reaches several machines, and a balancer must be left at least half of the nodes.
fn may_say_busy(node: NodeId, overloaded: &BTreeMap<NodeId, bool>) -> bool {
    overloaded.range(..node).filter(|(_, is_so)| **is_so).count() < overloaded.len() / 2
}

/// Throttling keeps the disk from ever becoming full, which would have moved them.
async fn move_primaries(board: &Board, map: &MapHandle, peers: &Peers) {
    let (now_ms, known) = (unix_ms(), map.last_known());
    let mut stopped = board.views(now_ms);
    stopped.retain(|view| {
        let mut verdicts = view
            .verdicts
            .iter()
            .filter(|verdict| verdict.resource == Resource::DataSpace && verdict.level == Level::Hard);
        view.tenant.is_primary
            && verdicts.any(|verdict| now_ms >= verdict.since_ms + CYCLES_TO_MOVE * board.config.cycle_ms())
    });
    if stopped.is_empty() {
        return;
    }
    let reports = exchange::ask(peers, &known, false, DEADLINE).await;
    let has_room =
        |node: &NodeId| reports.get(node).is_some_and(|report| report.condition.short_of_space.is_none());
    for record in stopped.iter().filter_map(|view| known.databases.get(&view.tenant.database)) {
        let Some(to) = record.current.voters.iter().filter_map(|voter| record.node_of(*voter)).find(has_room)
        else {
            continue;
        };
        quorate_tasks::progress();
        // A refusal, as while another operation runs, is tried again in the next cycle.
        if map.propose(Command::BeginSwitchover { database: record.id, to: Some(to), now_ms }).await.is_ok() {
            tracing::warn!(database = known.full_name(record), %to, "switching over, because the disk here is nearly full");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_most_half_of_the_nodes_say_busy() {
        let saying = |overloaded: &[bool]| {
            let all: BTreeMap<NodeId, bool> = (1..).map(NodeId).zip(overloaded.iter().copied()).collect();
            Vec::from_iter(
                all.iter()
                    .filter(|(node, is_so)| **is_so && may_say_busy(**node, &all))
                    .map(|(node, _)| node.0),
            )
        };
        assert_eq!(
            [saying(&[true; 5]), saying(&[false, false, true]), saying(&[true])],
            [vec![1, 2], vec![3], vec![]]
        );
    }
}
