//! The replica agent manages the replicas that the map places on its node.
//!
//! A replica's *reconciler* makes it match the map: build, start, attach, demote, drop. The coordinator's
//! *orders* perform the steps that must happen at a certain point of a reconfiguration. Both check the
//! replica's promise under its state lock, so a reconciler with a stale map cannot undo a fence.
//!
//! After a start, no reconciler runs and no order is executed until one linearizable read of the map, so
//! gates and tunnels stay closed (safety:closed-after-start).

mod build_failures;
mod building;
mod capacity;
mod disk;
pub mod fencing;
mod gate;
mod heavy_work;
pub mod host;
mod idleness;
mod lease;
mod orders;
mod parallel_restore;
mod postgres_host;
mod progress;
mod progress_meter;
mod promise;
mod pulse;
mod quorum_checks;
mod readers;
mod reconciler;
mod regions;
mod repairs;
mod replay;
mod replica;
mod replica_dirs;
mod replica_tasks;
mod reports;
mod restored;
mod rewind;
mod rewind_wait;
mod scrub;
mod sleep;
mod slot_state;
mod slots;
mod source_failures;
mod switchover_checks;
#[cfg(test)]
mod tests;
mod upkeep;
mod wake_queue;
mod work_needs;
mod written_wal;

pub use building::Restorer;
pub use disk::{DiskMonitor, MonitoredDirectory};
pub use gate::GateControl;
pub use host::ReplicaHost;
pub use lease::MAX_LEASE;
pub use postgres_host::{HostConfig, PostgresHost};
pub use pulse::ReplicaPulse;
pub use quorate_clock::BootTime;
pub use replica::SleepReadiness;
pub use restored::mark_all_restored;

use crate::coordinator::Coordinator;
use crate::map::{Leader, MapAccess};
use crate::protocol::{AgentRequest, IncomingAgent, retain_own};
use build_failures::BuildFailures;
use host::PrimaryTunnels;
use parking_lot::RwLock;
use quorate_model::{DatabaseId, NodeId, NodeVerdicts, PartitionMap, ReplicaId};
use quorate_tasks::{KeyedTasks, Task};
use quorate_transport::{PeerNetwork, Protocol, Replied, RequestHandler, RpcError, TypedCalls};
use replica::LocalReplica;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

/// A cheap handle; all clones are the same agent.
#[derive(Clone)]
pub struct Agent(Arc<Inner>);

struct Inner {
    node: NodeId,
    host: Arc<dyn ReplicaHost>,
    map: Arc<dyn MapAccess>,
    watch: watch::Receiver<Arc<PartitionMap>>,
    peers: Arc<dyn PeerNetwork>,
    gates: Arc<dyn GateControl>,
    upstreams: Arc<dyn PrimaryTunnels>,
    replicas: RwLock<BTreeMap<ReplicaId, Arc<LocalReplica>>>,
    build_failures: BuildFailures,
    /// Triggers a report to the coordinator.
    changed: Arc<Notify>,
    /// Announces that `replicas` has gained or lost one.
    replicas_changed: watch::Sender<()>,
    /// A reconciler has ended. The map may have taken its replica back meanwhile, or given its data up.
    replica_gone: Notify,
    coordinator: OnceLock<Coordinator>,
    restorer: OnceLock<Arc<dyn Restorer>>,
    seeder: OnceLock<Arc<dyn crate::instance::RegionSeeder>>,
    pinned_session: OnceLock<switchover_checks::PinnedSessionCheck>,
    long_read: OnceLock<switchover_checks::LongReadCheck>,
    available_memory: OnceLock<fn() -> Option<u64>>,
    region_confirmed_until: std::sync::atomic::AtomicU64,
    leader: watch::Receiver<Leader>,
    work_queue: quorate_tasks::WorkQueue,
    /// Held for as long as a read may take at `scrub_rate`, which all scrubs on the node share.
    scrub_pace: tokio::sync::Mutex<()>,
    sleepers: sleep::Sleepers,
    written_wal: parking_lot::Mutex<written_wal::WrittenWal>,
    stop: CancellationToken,
    reconcilers: parking_lot::Mutex<KeyedTasks<ReplicaId>>,
}

impl Agent {
    /// Starts managing replicas. The caller has made a linearizable read of the map
    /// (safety:closed-after-start).
    pub fn start(
        node: NodeId,
        host: Arc<dyn ReplicaHost>,
        map: Arc<dyn MapAccess>,
        leader: watch::Receiver<Leader>,
        peers: Arc<dyn PeerNetwork>,
        gates: Arc<dyn GateControl>,
        stop: CancellationToken,
    ) -> Agent {
        let watch = map.watch();
        let work_limits = heavy_work::work_limits(&watch.borrow(), host.processors(), false);
        let agent = Agent(Arc::new(Inner {
            node,
            upstreams: host.upstreams(),
            host,
            map,
            watch,
            peers,
            gates,
            replicas: RwLock::default(),
            build_failures: BuildFailures::default(),
            changed: Arc::default(),
            replicas_changed: watch::Sender::default(),
            replica_gone: Notify::new(),
            coordinator: OnceLock::new(),
            restorer: OnceLock::new(),
            seeder: OnceLock::new(),
            pinned_session: OnceLock::new(),
            long_read: OnceLock::new(),
            available_memory: OnceLock::new(),
            region_confirmed_until: Default::default(),
            leader,
            work_queue: quorate_tasks::WorkQueue::new(work_limits),
            scrub_pace: Default::default(),
            sleepers: Default::default(),
            written_wal: Default::default(),
            stop,
            reconcilers: Default::default(),
        }));
        Task::new("agent.supervise_replicas")
            .woken_by("map")
            .woken_by("replica gone")
            .stuck_after(reconciler::STUCK_AFTER)
            .until(&agent.0.stop)
            .critical(agent.clone().supervise_replicas())
            .spawn();
        agent.sampling_task().spawn();
        agent.pushing_task().spawn();
        agent.queue_task().spawn();
        agent.wake_task().spawn();
        agent.sleeper_check_task().spawn();
        agent.scrub_supervisor().spawn();
        if let Some(images) = agent.0.host.images() {
            images.task(agent.work_queue().clone(), &agent.0.stop).spawn();
        }
        agent
    }

    /// Starts accepting requests at the peer port. Received reports go to `coordinator`.
    pub fn serve(&self, coordinator: Coordinator) {
        if self.0.coordinator.set(coordinator).is_ok() {
            self.0.peers.serve_requests(self.clone());
        }
    }

    /// Changes when a replica reports another state or other parameters to this node's coordinator. `None` before
    /// [`Agent::serve`].
    pub fn report_changes(&self) -> Option<watch::Receiver<()>> {
        self.0.coordinator.get().map(Coordinator::report_changes)
    }

    /// This node's verdicts on all nodes. None fails before [`Agent::serve`].
    pub fn verdicts(&self) -> Arc<NodeVerdicts> {
        self.0.coordinator.get().map(Coordinator::verdicts).unwrap_or_default()
    }

    /// Restores wait for this call.
    pub fn restore_by(&self, restorer: Arc<dyn Restorer>) {
        self.0.restorer.get_or_init(|| restorer);
    }

    /// Returns when every reconciler has stopped its instance, after the agent's token was cancelled. Giving up the
    /// wait cancels the reconcilers.
    pub async fn stopped(&self) {
        let mut reconcilers = std::mem::take(&mut *self.0.reconcilers.lock());
        reconcilers.join().await;
    }

    fn map(&self) -> Arc<PartitionMap> {
        self.0.watch.borrow().clone()
    }

    fn gates(&self) -> &dyn GateControl {
        self.0.gates.as_ref()
    }

    fn replicas(&self) -> Vec<Arc<LocalReplica>> {
        self.0.replicas.read().values().cloned().collect()
    }

    fn replica(&self, id: ReplicaId) -> Option<Arc<LocalReplica>> {
        self.0.replicas.read().get(&id).cloned()
    }

    /// The newest replica of a database on this node; older ones are being removed.
    fn replica_of(&self, database: DatabaseId) -> Option<Arc<LocalReplica>> {
        let replicas = self.0.replicas.read();
        replicas.values().rfind(|r| r.database == database).cloned()
    }
}

#[async_trait::async_trait]
impl RequestHandler for Agent {
    type Protocol = AgentRequest;

    async fn handle(
        &self,
        from: NodeId,
        mut request: AgentRequest,
    ) -> Result<Replied<AgentRequest>, RpcError> {
        match &mut request {
            AgentRequest::Order(_) | AgentRequest::ApplyCapacity(_) if !self.0.map.is_led_by(from).await => {
                return Err(RpcError(format!("{from} does not lead the map, so it gives no orders")));
            }
            AgentRequest::Push(reports) | AgentRequest::PushNews(reports) => {
                retain_own(reports, from, &self.map());
            }
            _ => {}
        }
        Ok(match request.into_incoming() {
            IncomingAgent::Ping { reply } => reply.with(()),
            IncomingAgent::Reports { reply } => reply.with(self.answer_reports().await),
            IncomingAgent::Disks { reply } => reply.with(self.disks()),
            IncomingAgent::Capacities { reply } => reply.with(self.capacities()),
            IncomingAgent::ApplyCapacity { order, reply } => reply.with(self.apply_capacity(order).await),
            IncomingAgent::Confirm { voter, epoch, reply } => reply.with(self.confirms(voter, epoch)),
            IncomingAgent::Order { order, reply } => reply.with(self.execute_order(order).await),
            IncomingAgent::Push { reports, reply } => {
                if let Some(coordinator) = self.0.coordinator.get() {
                    coordinator.submit_reports(from, reports).await;
                }
                reply.with(())
            }
            IncomingAgent::PushNews { reports, reply } => {
                if let Some(coordinator) = self.0.coordinator.get() {
                    coordinator.submit_news(from, reports).await;
                }
                reply.with(())
            }
            IncomingAgent::Scrub { replica, after, request, reply } => {
                let answer = self.answer_scrub(from, replica, after, request).await;
                reply.with(answer.map(Replied::into_response).map_err(|error| error.to_string()))
            }
            IncomingAgent::Anchor { primary, standby, request, reply } => {
                let answer = self.answer_standby(from, primary, standby, request).await;
                reply.with(answer.map(Replied::into_response).map_err(|error| error.to_string()))
            }
            IncomingAgent::CheckTunnel { standby, term, reply } => {
                reply.with(self.answer_tunnel_check(from, standby, term))
            }
            IncomingAgent::Origin { primary, reply } => {
                reply.with(self.instance(primary).and_then(|instance| instance.image_origin()))
            }
            IncomingAgent::Doubt { node, reply } => {
                if let Some(coordinator) = self.0.coordinator.get() {
                    coordinator.force_suspicion(node, from);
                }
                reply.with(())
            }
        })
    }
}
