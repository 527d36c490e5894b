//! Feeds the monitor, keeps the probes running, and hands the verdicts to the coordinator and the map.

use super::monitor::{OwnSample, TICK_MS, VerdictMonitor};
use super::probe::{PROBE_INTERVAL, Prober};
use quorate_model::{Feature, NodeId, NodeVerdicts, PartitionMap};
use quorate_partition_map::MapHandle;
use quorate_reconfig_agent::agent::Agent;
use quorate_reconfig_agent::coordinator::Coordinator;
use quorate_ring::Ring;
use quorate_tasks::{KeyedTasks, NextRun, Task, TaskFuture};
use quorate_transport::{PeerNetwork, Service};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{broadcast, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub(crate) struct VerdictParts {
    pub map: MapHandle,
    pub peers: Arc<dyn PeerNetwork>,
    pub ring: Ring,
    pub agent: Agent,
    pub coordinator: Coordinator,
    pub patience_ms: u64,
    pub early_crashes: u32,
}

impl VerdictParts {
    pub fn start(self, stop: &CancellationToken) {
        let mut monitor = VerdictMonitor::new(self.peers.me(), quorate_clock::boot_now(), self.patience_ms);
        monitor.set_early_crashes(self.early_crashes);
        let prober = Arc::new(Prober::new(monitor, stop.clone()));
        self.peers.register(Service::Probe, prober.clone());
        let mut map = self.map.watch();
        map.mark_changed();
        let lost = self.peers.on_lost();
        let state = VerdictTask { parts: self, prober, map, lost, probes: KeyedTasks::default(), due_ms: 0 };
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
    }
}

struct VerdictTask {
    parts: VerdictParts,
    prober: Arc<Prober>,
    map: watch::Receiver<Arc<PartitionMap>>,
    lost: broadcast::Receiver<NodeId>,
    probes: KeyedTasks<NodeId>,
    due_ms: u64,
}

impl VerdictTask {
    fn tick(&mut self) {
        let now_ms = self.prober.now_ms();
        let VerdictParts { map, peers, ring, agent, .. } = &self.parts;
        let sample = OwnSample {
            delay_ms: now_ms.saturating_sub(self.due_ms),
            flush_ms: map.flush_wait().max(agent.flush_wait()).as_millis() as u64,
            has_waiting_commits: agent.has_waiting_commits(),
            map_index: map.applied_index(),
            leader: map.leadership().borrow().leader,
        };
        self.due_ms = now_ms + TICK_MS;
        let mut monitor = self.prober.monitor.lock();
        if self.map.has_changed().unwrap_or(false) {
            monitor.set_members(members(&self.map.borrow_and_update()));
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
        if needs_flush_timing {
            agent.probe_disks();
        }
        self.probes.sync(probed, |to| probe_task(self.prober.clone(), peers.clone(), *to));
        self.publish(verdicts);
    }

    fn publish(&self, verdicts: NodeVerdicts) {
        let before = self.parts.coordinator.verdicts();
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
        let verdicts = Arc::new(verdicts);
        self.parts.map.set_verdicts(verdicts.clone());
        self.parts.coordinator.set_verdicts(verdicts);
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
