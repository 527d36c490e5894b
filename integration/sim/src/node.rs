//! One simulated node: the daemon's control plane with its own runtime, clock and disk.

use crate::client::{self, SimClientHandler};
use crate::clock;
use crate::conditions::{Conditions, DiskFault, PlantedBug};
use crate::health::{self, SimHealth};
use crate::net::{self, Acceptor, ByteStream, Net, Pipe, PipePurpose, Port};
use crate::pg::host::{SimHost, Sockets};
use crate::pg::instance::SimNodeContext;
use crate::pg::registry::Registry;
use crate::planted_leases::PlantedLeases;
use crate::runtime::NodeRuntime;
use crate::trace;
use parking_lot::Mutex;
use quorate_control::bridges::LeaseBridge;
use quorate_control::{self as control, Platform};
use quorate_model::{DatabaseId, GateReport, NodeId, NodeRecord, PartitionMap};
use quorate_partition_map::{MapConfig, MapHandle, MemoryDisk};
use quorate_proxy::codec::gate_message::{GateHandshake, understands};
use quorate_proxy::{Gates, InMemoryProxy, ProxyConfig};
use quorate_reconfig_agent::agent::Agent;
use quorate_reconfig_agent::decide::Timers;
use quorate_ring::{Ring, RingConfig};
use quorate_transport::{PeerNetwork, encode};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// The daemon's timers, except that a lost replica is replaced, and a lost quorum recorded, within seconds.
pub fn timers() -> Timers {
    Timers { replace_after: 6_000, shrink_after: 1_000, quorum_lost_after: 3_000, ..Timers::default() }
}

/// How long an application's request waits for a primary.
const HOLD: Duration = Duration::from_secs(6);
/// The restart delay after a failed start.
const RESTART_MS: u64 = 1_000;
/// The same limit as in the daemon.
const STOP_LIMIT: Duration = Duration::from_secs(20);

/// The size of a cluster.
#[derive(Clone, Copy)]
pub struct ClusterShape {
    pub nodes: u64,
    /// The number of initial voters of the map, counted from the first node.
    pub map_voters: usize,
    /// A silent voter of the map is replaced within seconds, instead of after the default of five minutes.
    pub replaces_map_voters: bool,
    /// The nodes have the daemon's timers instead of [`timers`], so no early replacement hides a missing repair.
    pub has_default_timers: bool,
}

impl ClusterShape {
    pub fn of(nodes: u64) -> ClusterShape {
        let map_voters = if nodes < 5 { 3 } else { 5 };
        ClusterShape { nodes, map_voters, replaces_map_voters: false, has_default_timers: false }
    }
}

/// Handles to a running node.
#[derive(Clone)]
pub struct RunningSimNode {
    pub map: MapHandle,
    pub view: watch::Receiver<Arc<PartitionMap>>,
    pub gates: Arc<Gates>,
    pub registry: Arc<Registry>,
    /// The agent starts once the node has read the map.
    pub agent: Option<Agent>,
    health: Arc<Mutex<SimHealth>>,
}

/// A node's state, for the oracle.
pub struct ObservedNode {
    /// Set if the map has changed.
    pub map: Option<Arc<PartitionMap>>,
    pub gates: Vec<(DatabaseId, GateReport)>,
}

pub struct SimNode {
    pub id: NodeId,
    context: SimNodeContext,
    sockets: Sockets,
    disk: MemoryDisk,
    /// Stops the daemon gracefully.
    stop: CancellationToken,
    /// The daemon has exited by itself.
    ended: Arc<AtomicBool>,
    /// The delay between that exit and the restart.
    pub restart_delay_ms: u64,
    clock: Clock,
    runtime: Option<NodeRuntime>,
    live: Arc<Mutex<Option<RunningSimNode>>>,
    /// The simulated millisecond at which a SIGSTOP ends.
    pub paused_until: Option<u64>,
    /// The simulated millisecond at which the node restarts.
    pub restart_at: Option<u64>,
    /// The node is lost permanently: the heal phase does not start it.
    pub is_gone: bool,
}

/// `rate` is the nanoseconds that this clock advances per simulated millisecond.
struct Clock {
    now: u64,
    rate: u64,
}

impl SimNode {
    pub fn new(id: NodeId, context: SimNodeContext, sockets: Sockets, offset: u64) -> SimNode {
        SimNode {
            id,
            disk: new_disk(id, &context),
            context,
            sockets,
            stop: CancellationToken::new(),
            ended: Arc::default(),
            restart_delay_ms: 0,
            clock: Clock { now: clock::BEGIN + offset, rate: 1_000_000 },
            runtime: None,
            live: Arc::default(),
            paused_until: None,
            restart_at: None,
            is_gone: false,
        }
    }

    pub fn is_up(&self) -> bool {
        self.runtime.is_some()
    }

    pub fn live(&self) -> Option<RunningSimNode> {
        self.live.lock().clone()
    }

    pub fn health(&self) -> SimHealth {
        let Some(live) = self.live() else { return SimHealth::default() };
        let mut health = *live.health.lock();
        let map = live.view.borrow().clone();
        let is_ready = live.agent.as_ref().is_some_and(|agent| agent.verdicts().is_ready(self.id, &map));
        health.is_serving &= is_ready && !self.is_stopping();
        health
    }

    pub fn observe(&self) -> Option<ObservedNode> {
        let mut live = self.live.lock();
        let live = live.as_mut()?;
        let map = match live.view.has_changed() {
            Ok(true) => Some(live.view.borrow_and_update().clone()),
            Ok(false) | Err(_) => None,
        };
        let gates = live.gates.all().iter().map(|gate| (gate.database(), gate.report())).collect();
        Some(ObservedNode { map, gates })
    }

    pub fn set_drift(&mut self, millionths: i64) {
        self.clock.rate = 1_000_000u64.saturating_add_signed(millionths);
    }

    /// SIGTERM. The daemon restarts `rests_for` milliseconds after it exits.
    pub fn stop_gracefully(&mut self, rests_for: u64) {
        self.restart_delay_ms = rests_for;
        self.make_current();
        self.stop.cancel();
    }

    pub fn is_stopping(&self) -> bool {
        self.is_up() && self.stop.is_cancelled()
    }

    /// The restart time, if the daemon has exited after a graceful stop or a failed start.
    pub fn has_ended(&self, now_ms: u64) -> Option<u64> {
        (self.is_up() && self.ended.load(Ordering::SeqCst)).then_some(now_ms + self.restart_delay_ms)
    }

    pub fn set_disk_fault(&self, fault: Option<DiskFault>) {
        self.context.conditions.bad_disk(self.id, fault);
        let stays_failed = self.context.conditions.plant == Some(PlantedBug::MapStaysFailed)
            && self.live().is_some_and(|live| live.map.fault().borrow().is_some());
        if !stays_failed {
            self.update_map_disk();
        }
    }

    fn update_map_disk(&self) {
        self.disk.fail(self.context.conditions.fault_of(self.id).map(|(fault, _)| fault.error().to_string()));
    }

    /// Deletes the node's copy of the map. The node must be down.
    pub fn lose_map(&mut self) {
        self.disk = new_disk(self.id, &self.context);
    }

    /// Switches the process's clock and the trace to this node.
    fn make_current(&self) {
        clock::set(self.clock.now);
        trace::running(self.id);
    }

    pub fn start(
        &mut self,
        network: &Arc<Net>,
        nodes: &[NodeId],
        shape: ClusterShape,
    ) -> std::io::Result<()> {
        self.make_current();
        self.restart_at = None;
        self.update_map_disk();
        let runtime = NodeRuntime::new()?;
        self.stop = CancellationToken::new();
        self.ended = Arc::default();
        self.restart_delay_ms = RESTART_MS;
        let boot = Boot {
            id: self.id,
            context: self.context.clone(),
            sockets: self.sockets.clone(),
            disk: self.disk.clone(),
            nodes: nodes.to_vec(),
            shape,
            live: self.live.clone(),
            stop: self.stop.clone(),
        };
        let ended = self.ended.clone();
        let peers = network.attach(self.id, runtime.handle().clone());
        runtime.handle().spawn(async move {
            if let Err(error) = boot.run(peers).await {
                trace::note(&format!("the node did not start: {error}"));
            }
            ended.store(true, Ordering::SeqCst);
        });
        self.runtime = Some(runtime);
        Ok(())
    }

    /// Advances by one simulated millisecond.
    pub fn step(&mut self, now_ms: u64) {
        self.clock.now += self.clock.rate;
        if self.paused_until.is_some_and(|until| now_ms < until) {
            return;
        }
        self.paused_until = None;
        if let Some(runtime) = &self.runtime {
            self.make_current();
            runtime.step();
        }
    }

    /// Kills the node. Only its disks survive.
    pub fn crash(&mut self, network: &Net, resets: bool) {
        self.make_current();
        network.detach(self.id, resets);
        *self.live.lock() = None;
        self.runtime = None;
        self.paused_until = None;
        let mut dice = self.context.conditions.dice();
        self.context.disks.crash(self.id, &mut dice, self.context.conditions.plant);
    }

    /// Runs `act` with this node's clock, outside its runtime.
    pub fn as_kernel<T>(&self, act: impl FnOnce() -> T) -> T {
        self.make_current();
        act()
    }

    pub fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        if let Some(runtime) = &self.runtime {
            self.make_current();
            runtime.handle().spawn(work);
        }
    }
}

fn new_disk(id: NodeId, context: &SimNodeContext) -> MemoryDisk {
    let conditions = context.conditions.clone();
    MemoryDisk::new(move || conditions.fsync(id))
}

struct Boot {
    id: NodeId,
    context: SimNodeContext,
    sockets: Sockets,
    disk: MemoryDisk,
    nodes: Vec<NodeId>,
    shape: ClusterShape,
    live: Arc<Mutex<Option<RunningSimNode>>>,
    stop: CancellationToken,
}

impl Boot {
    async fn run(self, peers: Arc<net::SimPeers>) -> anyhow::Result<()> {
        let id = self.id;
        let stop = self.stop;
        let mut config = MapConfig::new(id, "simulated".into(), self.nodes.iter().copied().collect());
        config.voters = self.nodes.iter().copied().take(self.shape.map_voters).collect();
        config.replace_after = match self.context.conditions.plant {
            Some(PlantedBug::FixedMapVoters) => Duration::MAX,
            _ if self.shape.replaces_map_voters => Duration::from_millis(timers().replace_after),
            _ => config.replace_after,
        };
        let starting = MapHandle::start_in_memory(config, self.disk, peers.clone());
        let Some(map) = stop.run_until_cancelled(starting).await else { return Ok(()) };
        let map = map?;
        let leases = Arc::new(LeaseBridge::default());
        let (view, handle) = (map.watch(), map.clone());
        let datagrams = peers.datagrams().ok_or_else(|| anyhow::anyhow!("the node is down already"))?;
        let ring_config = RingConfig {
            node: id,
            listen: net::address(id),
            peers: self.nodes.iter().map(|n| (*n, net::address(*n))).collect::<BTreeMap<_, _>>(),
            key: [7; 32],
            heartbeat: Duration::from_millis(50),
            suspect_after: Duration::from_millis(300),
            lease: Duration::from_millis(400),
            lease_renew: Duration::from_millis(75),
        };
        let gates = Gates::new();
        let planted = PlantedLeases {
            real: leases.clone(),
            context: self.context.clone(),
            map: map.watch(),
            gates: gates.clone(),
        };
        let (ring, ring_events, driver) =
            Ring::over(datagrams, ring_config, Arc::new(planted), stop.clone())?;
        tokio::spawn(driver);

        let host = SimHost::new(self.context.clone(), &self.sockets, peers.net().clone());
        let checked = Arc::new(Mutex::new(SimHealth::default()));
        let live = RunningSimNode {
            agent: None,
            health: checked.clone(),
            map: map.clone(),
            view: map.watch(),
            gates: gates.clone(),
            registry: host.registry().clone(),
        };
        *self.live.lock() = Some(live);
        let door = SimClientHandler {
            node: id,
            map: map.watch(),
            peers: peers.clone(),
            gates: gates.clone(),
            registry: host.registry().clone(),
            oracle: self.context.oracle.clone(),
            conditions: self.context.conditions.clone(),
        };
        let ground = Platform {
            record: record(id),
            timers: if self.shape.has_default_timers { Timers::default() } else { timers() },
            map,
            peers: peers.clone(),
            ring,
            ring_events,
            leases,
            gates: gates.clone(),
            host,
        };
        let agent = control::start(ground, stop.clone()).await?;
        if let Some(live) = self.live.lock().as_mut() {
            live.agent = Some(agent.clone());
        }
        tokio::spawn(health::check(
            handle.clone(),
            self.nodes.len(),
            self.context.conditions.clone(),
            checked,
        ));
        peers.register(client::SERVICE, Arc::new(door));
        tokio::spawn(crate::lull::offer_sleep(agent.clone(), gates.clone(), self.context.conditions.clone()));
        let config = ProxyConfig { hold: HOLD, ..ProxyConfig::new(id, net::address(id)) };
        let entry = InMemoryProxy::start(config, view, peers.clone(), gates, stop.clone());
        let sessions =
            Arc::new(Sessions { entry: Arc::new(entry), conditions: self.context.conditions.clone() });
        for port in [Port::Clients, Port::Gates] {
            peers.net().set_acceptor(id, port, sessions.clone());
        }
        // A crash drops this future. A graceful stop follows the daemon's order (`crates/node/src/app`), tunnels
        // last.
        stop.cancelled().await;
        let _ = timeout(STOP_LIMIT, agent.stopped()).await;
        handle.shutdown().await;
        Ok(())
    }
}

/// Passes client connections and other nodes' sessions to the daemon's proxy.
struct Sessions {
    entry: Arc<InMemoryProxy>,
    conditions: Arc<Conditions>,
}

impl Acceptor for Sessions {
    fn accept(&self, from: NodeId, purpose: PipePurpose, pipe: Pipe) {
        let (entry, stream) = (self.entry.clone(), Box::new(ByteStream::new(pipe)));
        let reports_term = self.conditions.plant != Some(PlantedBug::UnknownTerm);
        tokio::spawn(async move {
            match purpose {
                PipePurpose::Client => entry.client(stream).await,
                PipePurpose::Gate(hello) if reports_term => entry.session_of(from, hello, stream).await,
                PipePurpose::Gate(hello) => {
                    let Ok(mut hello) = GateHandshake::parse(&hello) else { return };
                    hello.understands &= !understands::ENTERED;
                    entry.session_of(from, encode(&hello), stream).await;
                }
                PipePurpose::Tunnel(_) => {}
            }
        });
    }
}

fn record(id: NodeId) -> NodeRecord {
    NodeRecord {
        id,
        name: format!("node{}", id.0),
        fault_domain: format!("fd{}", id.0),
        update_domain: format!("ud{}", id.0),
        region: "sim".to_owned(),
        peer: net::address(id).to_string(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        ..NodeRecord::default()
    }
}
