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
use quorate_admin::verdicts::fault_problem;
use quorate_model::{DiskReport, NodeFault, NodeId, NodeVerdicts, PartitionMap};
use quorate_tasks::{NextRun, Task, TaskFuture};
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
/// This limit applies instead while the heartbeats of a majority are missing too.
const ISOLATED_AFTER: Duration = Duration::from_secs(2);
/// A node that was isolated hears its verdict again within this time.
const VERDICT_RETURNS_WITHIN: Duration = Duration::from_secs(3);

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
                    shortfall.as_deref().or(map_fault).unwrap_or("the cluster map has not been read yet");
                Some(format!("starting: {why}"))
            }
            Readiness::CutOff(shortfall) => Some(format!(
                "cut off: {}; hint: start the missing nodes; if they run, look at SHOW RING here and on another node",
                shortfall.as_deref().unwrap_or("the majority of nodes does not confirm the cluster map")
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
        format!("this node's copy of the cluster map does not work: {fault}; hint: it is opened again by itself, as soon as a majority of intact voters answers and its disk can be written; delete nothing")
    });
    let disks = disks.iter().filter_map(|disk| {
        let problem = Problem::new(ProblemSubject::Node(String::new()), disk_problem(disk)?);
        Some(format!("{disk}; hint: {}", problem.next_step()))
    });
    disks.chain(map).collect()
}

/// What one check leaves for the next.
struct CheckHistory {
    confirmed: Instant,
    held_until: Instant,
}

impl CheckHistory {
    fn new(now: Instant) -> CheckHistory {
        CheckHistory { confirmed: now, held_until: now }
    }

    /// Whether the node must stay unready. An isolated node loses its verdict, which is no recovery.
    fn hold(&mut self, was_faulty: bool, was_isolated: bool, began: Instant, now: Instant) -> bool {
        let is_unconfirmed = now - self.confirmed > CHECK_INTERVAL;
        if (was_faulty || began < self.held_until) && was_isolated && is_unconfirmed {
            self.held_until = now + VERDICT_RETURNS_WITHIN;
        }
        now < self.held_until
    }
}

/// Whether the ring suspects so many nodes that the rest are no majority.
fn is_isolated(context: &dyn AdminContext) -> bool {
    2 * context.usable_nodes().len() <= context.map().nodes.len()
}

fn decide_readiness(is_overdue: bool, reachability: &Reachability) -> Readiness {
    if let Some(advice) = reachability.advice().filter(|_| reachability.is_map_lost()) {
        return Readiness::MapLost(format!(
            "{}; hint: {advice}",
            reachability.shortfall().unwrap_or_default()
        ));
    }
    if is_overdue && 2 * reachability.answering.len() <= reachability.nodes.len() {
        return Readiness::CutOff(reachability.shortfall());
    }
    Readiness::Serving
}

fn readiness_by_verdicts(node: NodeId, verdicts: &NodeVerdicts, map: &PartitionMap) -> Option<Readiness> {
    // If only a primary is out of reach, it is that primary's node which stands back.
    let cut = || verdicts.unreachable_primary(node, map).map(|other| (other, NodeFault::Cut { peer: node }));
    let (subject, fault) = verdicts.fault(node).map(|fault| (node, fault)).or_else(cut)?;
    let label = match fault {
        NodeFault::Inbound(_) | NodeFault::Outbound(_) | NodeFault::Cut { .. } => "cut off",
        NodeFault::Disk | NodeFault::StaleMap | NodeFault::Flapping => "faulty",
    };
    let problem = fault_problem(map, subject, fault);
    let message = problem.message();
    Some(Readiness::Faulty(format!(
        "{label}: {}; hint: {}",
        message.trim_end_matches('.'),
        problem.next_step()
    )))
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
        (context, readiness, CheckHistory::new(Instant::now())),
        |(context, readiness, history)| {
            Box::pin(async move { Ok(NextRun::Within(check(&**context, readiness, history).await)) })
        },
    )
}

#[deprecated(note = "use `start_task`")]
pub async fn follow_start(context: &dyn AdminContext, readiness: &watch::Sender<Readiness>) -> ! {
    loop {
        sleep(CHECK_INTERVAL).await;
        explain_start(context, readiness).await;
    }
}

#[deprecated(note = "use `task`")]
pub async fn follow(context: &dyn AdminContext, readiness: &watch::Sender<Readiness>) -> ! {
    let mut history = CheckHistory::new(Instant::now());
    readiness.send_replace(Readiness::Serving);
    loop {
        sleep(check(context, readiness, &mut history).await).await;
    }
}

async fn explain_start(context: &dyn AdminContext, readiness: &watch::Sender<Readiness>) {
    publish(readiness, Readiness::Starting(context.reachability().await.shortfall()));
}

/// Returns the time until the next check.
async fn check(
    context: &dyn AdminContext,
    readiness: &watch::Sender<Readiness>,
    history: &mut CheckHistory,
) -> Duration {
    let began = Instant::now();
    let by_verdicts = || readiness_by_verdicts(context.node(), &context.verdicts(), &context.map());
    let mut confirming = pin!(confirm_map(context, history.confirmed));
    let mut was_isolated = false;
    // On a faulty node the confirmation takes seconds, and a verdict must not wait for it.
    let (by_map, confirmed) = loop {
        if let Ok(outcome) = timeout(VERDICT_INTERVAL, &mut confirming).await {
            break outcome;
        }
        was_isolated |= is_isolated(context);
        let is_serving = *readiness.borrow() == Readiness::Serving;
        if is_serving && let Some(faulty) = by_verdicts() {
            publish(readiness, faulty);
        }
    };
    history.confirmed = confirmed;
    was_isolated |= confirmed < began && is_isolated(context);
    let before = readiness.borrow().clone();
    let is_held = history.hold(matches!(before, Readiness::Faulty(_)), was_isolated, began, Instant::now());
    let now = match by_map {
        Readiness::Serving if is_held => by_verdicts().unwrap_or(before),
        // A verdict knows better why no majority answers.
        Readiness::Serving | Readiness::Drained | Readiness::CutOff(_) => by_verdicts().unwrap_or(by_map),
        _ => by_map,
    };
    publish(readiness, now);
    CHECK_INTERVAL.saturating_sub(began.elapsed())
}

/// Also returns when the map was last confirmed.
async fn confirm_map(context: &dyn AdminContext, mut confirmed: Instant) -> (Readiness, Instant) {
    let asked = Instant::now();
    if matches!(timeout(CHECK_TIMEOUT, context.read_barrier()).await, Ok(Ok(()))) {
        confirmed = asked;
    }
    let unconfirmed = confirmed.elapsed();
    metrics::gauge!(MAP_CONFIRMED).set(unconfirmed.as_secs_f64());
    let leads = confirmed == asked && context.raft_role(context.node()) == "leader";
    metrics::gauge!(MAP_LEADER).set(u32::from(leads));
    let is_overdue = unconfirmed >= CUT_OFF_AFTER || unconfirmed >= ISOLATED_AFTER && is_isolated(context);
    let reachability = if is_overdue { context.reachability().await } else { Reachability::default() };
    let readiness = match decide_readiness(is_overdue, &reachability) {
        Readiness::Serving if context.map().drain_goal(context.node()).is_some() => Readiness::Drained,
        now => now,
    };
    (readiness, confirmed)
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
        decide_readiness(Duration::from_secs(unconfirmed) >= CUT_OFF_AFTER, &reachability)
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
            let reason = readiness_by_verdicts(NodeId(2), &verdicts, &map).unwrap().reason(None).unwrap();
            assert!(reason.ends_with(&fault_problem(&map, NodeId(2), fault).next_step()), "{reason}");
        }
    }

    #[test]
    fn isolation_does_not_end_a_verdict() {
        let start = Instant::now();
        let at = |seconds: u64| start + Duration::from_secs(seconds);
        let mut history = CheckHistory::new(start);
        assert!(!history.hold(false, true, at(1), at(2)));
        assert!(!history.hold(true, false, at(2), at(3)));
        assert!(history.hold(true, true, at(3), at(6)));
        assert!(history.hold(false, true, at(6), at(9)));
        assert!(history.hold(false, false, at(11), at(11)));
        // A node that only lacks heartbeats confirms its map, and returns.
        history.confirmed = at(12);
        assert!(!history.hold(true, true, at(12), at(12)));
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
