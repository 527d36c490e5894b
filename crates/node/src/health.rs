//! Readiness for `/healthz`, so that a load balancer avoids nodes that could only make clients wait.
//!
//! A node is ready while it can confirm the partition map or reach a majority of nodes. The second condition
//! covers a map that is unavailable everywhere: failovers stop, but primaries still work, so the balancer
//! must not drop every node.
//!
//! A node is not ready while it fails its verdict, or is cut from a primary that others reach.
//!
//! A full or failing disk is only a warning: its replicas are replaced elsewhere or wait for space.

use crate::admin::AdminContext;
use crate::reachability::Reachability;
use quorate_admin::disk_problem;
use quorate_admin::problems::{Problem, ProblemSubject};
use quorate_model::{DiskReport, NodeFault, NodeId, NodeVerdicts, PartitionMap};
use quorate_tasks::{NextRun, Task, TaskFuture};
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

/// The time since a majority last confirmed this node's partition map. It is asked every second.
const MAP_CONFIRMED: &str = "quorate_map_confirmed_seconds";
/// 1 on the node that leads the partition map and has a majority, else 0.
const MAP_LEADER: &str = "quorate_map_leader";

/// How often the map is confirmed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long one confirmation may take.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the verdicts are read during a confirmation.
const VERDICT_INTERVAL: Duration = Duration::from_millis(250);
/// Must exceed the time that the map needs to elect a leader.
const CUT_OFF_AFTER: Duration = Duration::from_secs(5);

/// The texts say who answers and who is missing, if that is the cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// The map has not been read yet.
    Starting(Option<String>),
    Serving,
    /// No majority is reachable.
    CutOff(Option<String>),
    /// Most voters have lost their copies of the map.
    MapLost(String),
    /// It serves, but is about to stop.
    Drained,
    /// It hands its primaries over, or stops its instances.
    Stopping,
    /// The verdicts say that other nodes serve clients better.
    Faulty(String),
}

impl Readiness {
    /// Why the node is not ready. `map_fault` is the error of the local map store, if any.
    pub fn reason(&self, map_fault: Option<&str>) -> Option<String> {
        match self {
            Readiness::Serving => None,
            Readiness::Starting(shortfall) => {
                let why =
                    shortfall.as_deref().or(map_fault).unwrap_or("the partition map has not been read yet");
                Some(format!("starting: {why}"))
            }
            Readiness::CutOff(shortfall) => Some(format!(
                "cut off: {}; hint: start the missing nodes; if they run, look at SHOW RING here and on another node",
                shortfall.as_deref().unwrap_or("the majority of nodes does not confirm the partition map")
            )),
            Readiness::MapLost(reason) | Readiness::Faulty(reason) => Some(reason.clone()),
            Readiness::Drained => Some(
                "drained: it serves, but new clients should go elsewhere until it is undrained".to_owned(),
            ),
            Readiness::Stopping => Some("stopping".to_owned()),
        }
    }
}

/// Problems that need an operator but do not affect readiness.
pub fn warnings(disks: &[DiskReport], map_fault: Option<&str>) -> Vec<String> {
    let map = map_fault.map(|fault| {
        format!("this node's copy of the partition map does not work: {fault}; hint: it is opened again by itself, as soon as a majority of intact voters answers and its disk can be written; delete nothing")
    });
    let disks = disks.iter().filter_map(|disk| {
        let problem = Problem::new(ProblemSubject::Node(String::new()), disk_problem(disk)?);
        Some(format!("{disk}; hint: {}", problem.next_step()))
    });
    disks.chain(map).collect()
}

fn decide_readiness(unconfirmed: Duration, reachability: &Reachability) -> Readiness {
    if let Some(advice) = reachability.advice().filter(|_| reachability.is_map_lost()) {
        return Readiness::MapLost(format!(
            "{}; hint: {advice}",
            reachability.shortfall().unwrap_or_default()
        ));
    }
    if unconfirmed >= CUT_OFF_AFTER && 2 * reachability.answering.len() <= reachability.nodes.len() {
        return Readiness::CutOff(reachability.shortfall());
    }
    Readiness::Serving
}

fn readiness_by_verdicts(node: NodeId, verdicts: &NodeVerdicts, map: &PartitionMap) -> Option<Readiness> {
    let cut = || verdicts.unreachable_primary(node, map).map(|peer| NodeFault::Cut { peer });
    let reason = match verdicts.fault(node).or_else(cut)? {
        NodeFault::Inbound(_) => "cut off: the other nodes' calls to it fail or are slow".to_owned(),
        NodeFault::Outbound(_) => "cut off: its calls to the other nodes fail or are slow".to_owned(),
        NodeFault::Cut { peer } => {
            let name = map.nodes.get(&peer).map_or_else(|| peer.to_string(), |record| record.name.clone());
            format!("cut off: its link with {name} is broken")
        }
        NodeFault::Disk => "faulty: its disk is far slower than those of the other nodes".to_owned(),
        NodeFault::StaleMap => "faulty: its copy of the partition map does not advance".to_owned(),
        NodeFault::Flapping => "faulty: it has failed repeatedly, and stays out for a while".to_owned(),
    };
    Some(Readiness::Faulty(format!("{reason}; hint: run quorate status on another node")))
}

/// Tells what a starting node waits for.
pub fn start_task(
    context: Arc<dyn AdminContext>,
    readiness: watch::Sender<Readiness>,
    stop: &CancellationToken,
) -> TaskFuture {
    Task::new("node.explain_start").first_run_after(CHECK_INTERVAL).every(CHECK_INTERVAL).until(stop).repeat(
        (context, readiness),
        |(context, readiness)| {
            Box::pin(async move {
                explain_start(&**context, readiness).await;
                Ok(NextRun::OnTrigger)
            })
        },
    )
}

/// Updates the readiness. Call it just after the map was read.
pub fn task(
    context: Arc<dyn AdminContext>,
    readiness: watch::Sender<Readiness>,
    stop: &CancellationToken,
) -> TaskFuture {
    readiness.send_replace(Readiness::Serving);
    Task::new("node.check_readiness").every(CHECK_INTERVAL).until(stop).repeat(
        (context, readiness, Instant::now()),
        |(context, readiness, confirmed)| {
            Box::pin(async move { Ok(NextRun::Within(check(&**context, readiness, confirmed).await)) })
        },
    )
}

#[deprecated(note = "use `start_task`")]
pub async fn follow_start(context: &dyn AdminContext, readiness: &watch::Sender<Readiness>) -> Infallible {
    loop {
        sleep(CHECK_INTERVAL).await;
        explain_start(context, readiness).await;
    }
}

#[deprecated(note = "use `task`")]
pub async fn follow(context: &dyn AdminContext, readiness: &watch::Sender<Readiness>) -> Infallible {
    let mut confirmed = Instant::now();
    readiness.send_replace(Readiness::Serving);
    loop {
        sleep(check(context, readiness, &mut confirmed).await).await;
    }
}

async fn explain_start(context: &dyn AdminContext, readiness: &watch::Sender<Readiness>) {
    publish(readiness, Readiness::Starting(context.reachability().await.shortfall()));
}

/// Returns the time until the next check.
async fn check(
    context: &dyn AdminContext,
    readiness: &watch::Sender<Readiness>,
    confirmed: &mut Instant,
) -> Duration {
    let began = Instant::now();
    let by_verdicts = || readiness_by_verdicts(context.node(), &context.verdicts(), &context.map());
    let mut confirming = pin!(confirm_map(context, confirmed));
    // On a faulty node the confirmation takes seconds, and a verdict must not wait for it.
    let by_map = loop {
        if let Ok(by_map) = timeout(VERDICT_INTERVAL, &mut confirming).await {
            break by_map;
        }
        let is_serving = *readiness.borrow() == Readiness::Serving;
        if is_serving && let Some(faulty) = by_verdicts() {
            publish(readiness, faulty);
        }
    };
    let now = match by_map {
        Readiness::Serving | Readiness::Drained => by_verdicts().unwrap_or(by_map),
        _ => by_map,
    };
    publish(readiness, now);
    CHECK_INTERVAL.saturating_sub(began.elapsed())
}

async fn confirm_map(context: &dyn AdminContext, confirmed: &mut Instant) -> Readiness {
    let asked = Instant::now();
    if matches!(timeout(CHECK_TIMEOUT, context.read_barrier()).await, Ok(Ok(()))) {
        *confirmed = asked;
    }
    let unconfirmed = confirmed.elapsed();
    metrics::gauge!(MAP_CONFIRMED).set(unconfirmed.as_secs_f64());
    let leads = *confirmed == asked && context.raft_role(context.node()) == "leader";
    metrics::gauge!(MAP_LEADER).set(u32::from(leads));
    let reachability =
        if unconfirmed < CUT_OFF_AFTER { Reachability::default() } else { context.reachability().await };
    match decide_readiness(unconfirmed, &reachability) {
        Readiness::Serving if context.map().drain_goal(context.node()).is_some() => Readiness::Drained,
        now => now,
    }
}

/// Logs each change.
fn publish(readiness: &watch::Sender<Readiness>, now: Readiness) {
    if *readiness.borrow() == now {
        return;
    }
    match now.reason(None) {
        Some(reason) => tracing::warn!("{reason}"),
        None => tracing::info!("this node is ready for clients again"),
    }
    readiness.send_replace(now);
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_model::{DiskContent, DiskState, LinkFault};

    fn of(unconfirmed: u64, answering: u64) -> Readiness {
        let nodes = (1..=4).map(NodeId).map(|node| (node, node.to_string())).collect();
        let reachability = Reachability {
            nodes,
            answering: (1..=answering).map(NodeId).collect(),
            ..Reachability::default()
        };
        decide_readiness(Duration::from_secs(unconfirmed), &reachability)
    }

    #[test]
    fn a_disk_is_warned_of_with_its_path_and_what_to_do() {
        let disk = |state| DiskReport {
            directory: "/data".to_owned(),
            keeps: vec![DiskContent::Copies],
            total_bytes: 300_000_000,
            free_bytes: 12_000_000,
            state,
        };
        let reported = warnings(&[disk(DiskState::Healthy), disk(DiskState::Full)], None);
        let [reported] = reported.as_slice() else { panic!("{reported:?}") };
        assert!(
            reported.starts_with("the disk of /data is full: 12 MB of 300 MB free; hint: Make room"),
            "{reported}"
        );
        let reported = warnings(&[disk(DiskState::Healthy)], Some("no space left"));
        assert!(reported.len() == 1 && reported[0].contains("no space left"), "{reported:?}");
        assert!(Readiness::Starting(None).reason(Some("no space left")).unwrap().contains("no space left"));
    }

    #[test]
    fn only_the_node_that_fails_its_verdict_is_unready() {
        let map = PartitionMap::default();
        for fault in
            [NodeFault::Inbound(LinkFault::NoAnswer), NodeFault::Cut { peer: NodeId(1) }, NodeFault::Disk]
        {
            let verdicts = NodeVerdicts { faults: [(NodeId(2), fault)].into(), ..NodeVerdicts::new() };
            assert_eq!(readiness_by_verdicts(NodeId(1), &verdicts, &map), None);
            assert!(readiness_by_verdicts(NodeId(2), &verdicts, &map).unwrap().reason(None).is_some());
        }
    }

    #[test]
    fn a_confirmed_map_is_sufficient() {
        assert_eq!(of(4, 1), Readiness::Serving);
    }

    #[test]
    fn a_node_without_a_majority_is_cut_off() {
        let reason = of(5, 2).reason(None).unwrap();
        assert!(
            reason.starts_with("cut off") && reason.contains("2 of 4 nodes answer; missing n3, n4"),
            "{reason}"
        );
    }

    #[test]
    fn a_reachable_majority_is_sufficient() {
        assert_eq!(of(60, 3), Readiness::Serving);
    }
}
