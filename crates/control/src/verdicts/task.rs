//! Feeds the monitor, keeps the probes running, and hands the verdicts to the coordinator and the map.

use super::monitor::{OwnSample, TICK_MS, VerdictMonitor};
use super::probe::{PROBE_INTERVAL, Prober};
use quorate_model::{Feature, NodeId, NodeVerdicts, PartitionMap};
use quorate_partition_map::MapHandle;
use quorate_reconfig_agent::agent::Agent;
use quorate_reconfig_agent::coordinator::Coordinator;
use quorate_reconfig_agent::decide::Timers;
use quorate_ring::Ring;
use quorate_tasks::{KeyedTasks, NextRun, Task, TaskFuture};
use quorate_transport::{PeerNetwork, Service};
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{broadcast, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// A node's share in the verdicts. The service starts before the map is read, because a leader that this node cannot
/// call makes way only after a verdict.
pub struct VerdictService {
    prober: Arc<Prober>,
    running: Arc<OnceLock<RunningParts>>,
}

/// The parts that start once the map is current.
struct RunningParts {
    agent: Agent,
    coordinator: Coordinator,
}

impl VerdictService {
    pub fn start(
        map: MapHandle,
        peers: Arc<dyn PeerNetwork>,
        ring: Ring,
        timers: &Timers,
        stop: &CancellationToken,
    ) -> VerdictService {
        let monitor = VerdictMonitor::new(peers.me(), quorate_clock::boot_now(), timers.patience());
        let prober = Arc::new(Prober::new(monitor, stop.clone()));
        peers.register(Service::Probe, prober.clone());
        let running = Arc::new(OnceLock::new());
        let mut map_changes = map.watch();
        map_changes.mark_changed();
        let lost = peers.on_lost();
        let state = VerdictTask {
            map,
            peers,
            ring,
            running: running.clone(),
            prober: prober.clone(),
            map_changes,
            lost,
            probes: KeyedTasks::default(),
            due_ms: 0,
            has_found_cluster: false,
            published: Arc::default(),
        };
        Task::new("control.judge_nodes")
            .every(Duration::from_millis(TICK_MS))
            .until(stop)
            .repeat(state, |state| {
                Box::pin(async move {
                    state.tick();
                    Ok(NextRun::OnTrigger)
                })
            })
            .spawn();
        VerdictService { prober, running }
    }

    /// Records that so many daemons in a row have crashed here soon after their start.
    pub fn set_early_crashes(&self, count: u32) {
        self.prober.monitor.lock().set_early_crashes(count);
    }

    pub(crate) fn attach(self, agent: Agent, coordinator: Coordinator) {
        self.running.get_or_init(|| RunningParts { agent, coordinator });
    }
}

struct VerdictTask {
    map: MapHandle,
    peers: Arc<dyn PeerNetwork>,
    ring: Ring,
    running: Arc<OnceLock<RunningParts>>,
    prober: Arc<Prober>,
    map_changes: watch::Receiver<Arc<PartitionMap>>,
    lost: broadcast::Receiver<NodeId>,
    probes: KeyedTasks<NodeId>,
    due_ms: u64,
    /// The first node of a cold start has nobody to judge, and could only blame itself.
    has_found_cluster: bool,
    published: Arc<NodeVerdicts>,
}

impl VerdictTask {
    fn tick(&mut self) {
        let now_ms = self.prober.now_ms();
        let map = &self.map;
        let peers = &self.peers;
        let ring = &self.ring;
        let agent = self.running.get().map(|parts| &parts.agent);
        let replica_flush = agent.map_or(Duration::ZERO, Agent::flush_wait);
        let sample = OwnSample {
            delay_ms: now_ms.saturating_sub(self.due_ms),
            flush_ms: map.flush_wait().max(replica_flush).as_millis() as u64,
            has_waiting_commits: agent.is_some_and(Agent::has_waiting_commits),
            map_index: map.applied_index().filter(|_| agent.is_some()),
            leader: map.leadership().borrow().leader,
        };
        self.due_ms = now_ms + TICK_MS;
        let mut monitor = self.prober.monitor.lock();
        self.has_found_cluster |= agent.is_some() || sample.leader.is_some() || monitor.has_heard_peer();
        if !self.has_found_cluster {
            return;
        }
        let me = peers.me();
        let is_in_own_map = self.map_changes.borrow().nodes.contains_key(&me);
        if is_in_own_map && self.map_changes.has_changed().unwrap_or(false) {
            monitor.set_members(members(&self.map_changes.borrow_and_update()));
        } else if !is_in_own_map && monitor.has_heard_peer() {
            // A node that has lost its map is still a witness. A peer's probe proves that all nodes can take part.
            let known: BTreeSet<NodeId> = peers.nodes().into_iter().chain([me]).collect();
            monitor.set_members(Vec::from_iter(known));
        }
        while let Ok(node) = self.lost.try_recv() {
            if !ring.is_suspect(node) {
                monitor.doubt(node, now_ms);
            }
        }
        let verdicts = monitor.tick(sample, &|node| ring.is_suspect(node), now_ms);
        let probed = monitor.probed();
        let needs_flush_timing = monitor.needs_flush_timing(now_ms);
        drop(monitor);
        if needs_flush_timing && let Some(agent) = agent {
            agent.probe_disks();
        }
        self.probes.sync(probed, |to| probe_task(self.prober.clone(), peers.clone(), *to));
        self.publish(verdicts);
        if let Some(parts) = self.running.get()
            && parts.coordinator.verdicts() != self.published
        {
            parts.coordinator.set_verdicts(self.published.clone());
        }
    }

    fn publish(&mut self, verdicts: NodeVerdicts) {
        let before = self.published.clone();
        if *before == verdicts {
            return;
        }
        for (node, fault) in &verdicts.faults {
            if before.fault(*node) != Some(*fault) {
                tracing::warn!(%node, ?fault, "the node fails its verdict");
            }
        }
        for node in before.faults.keys().filter(|node| verdicts.fault(**node).is_none()) {
            tracing::info!(%node, "the verdict against the node has ended");
        }
        self.published = Arc::new(verdicts);
        self.map.set_verdicts(self.published.clone());
    }
}

/// Nobody is probed or judged beside a node that cannot take part.
fn members(map: &PartitionMap) -> Vec<NodeId> {
    if !map.supports(Feature::Verdicts) {
        return Vec::new();
    }
    map.nodes.keys().copied().filter(|node| !map.roster.removed.contains(node)).collect()
}

pub(super) fn probe_task(prober: Arc<Prober>, peers: Arc<dyn PeerNetwork>, to: NodeId) -> TaskFuture {
    let task = Task::new("control.probe_link").subject(to).every(PROBE_INTERVAL);
    task.repeat((prober, peers), move |(prober, peers)| {
        Box::pin(async move {
            let began = Instant::now();
            prober.probe(&**peers, to).await;
            Ok(NextRun::Within(PROBE_INTERVAL.saturating_sub(began.elapsed())))
        })
    })
}
