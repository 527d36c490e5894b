//! Startup and shutdown of a node. This module creates the parts that use sockets, files and PostgreSQL, and
//! passes them to [`control`].

mod admin_service;
mod bridges;
pub mod control;
mod disks;
mod facts;
mod majors;
mod run;
mod settings;
mod streams;

pub use admin_service::AdminService;
pub use bridges::LeaseBridge;
pub use control::Platform;
pub use run::run;
use streams::StreamRuntime;

use quorate_model::{ClusterSetting, NodeId, NodeRecord};
use quorate_partition_map::{MapConfig, MapHandle};
use quorate_proxy::{ClientTls, Gates, Proxy, ProxyConfig};
use quorate_reconfig_agent::agent::{Agent, DiskMonitor, HostConfig, PostgresHost};
use quorate_reconfig_agent::decide::Timers;
use quorate_reconfig_agent::instance::{InstanceLimits, OsUser, Postgres};
use quorate_ring::{Ring, RingConfig};
use quorate_throttle::SessionLimiter;
use quorate_transport::{Identity, Peers};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// Instances get this long to stop when the daemon is asked to end.
const STOP_LIMIT: Duration = Duration::from_secs(20);

/// Everything the parts need, checked and resolved by [`crate::config`].
pub struct NodeSettings {
    pub record: NodeRecord,
    pub peer_listen: SocketAddr,
    pub ring_listen: SocketAddr,
    pub client_listen: SocketAddr,
    pub peers: BTreeMap<NodeId, String>,
    pub ring_peers: BTreeMap<NodeId, SocketAddr>,
    pub tls_dir: PathBuf,
    pub cluster_key: [u8; 32],
    pub data_dir: PathBuf,
    pub run_dir: PathBuf,
    pub pg_bin: Option<PathBuf>,
    pub disks: Arc<DiskMonitor>,
    pub timers: Timers,
    pub suspect_after: Duration,
    pub lease: Duration,
    pub hold: Duration,
    pub server_lifetime: Duration,
    pub busy_poll: Duration,
    pub limits: InstanceLimits,
    pub file_settings: Vec<(ClusterSetting, u32)>,
    pub max_sessions_node: u32,
    pub max_sessions_server: u32,
    pub logins_per_second: u32,
    pub max_pooled: usize,
    pub workers: usize,
    pub client_tls: Option<Arc<ClientTls>>,
}

/// A running node.
pub struct App {
    pub operator: Arc<AdminService>,
    transport_stop: CancellationToken,
    map: MapHandle,
    agent: Agent,
    _proxy: Proxy,
    _streams: StreamRuntime,
}

/// Starts a node up to the point where it serves. Cancelled by `stop`.
pub async fn start(plan: NodeSettings, stop: CancellationToken) -> anyhow::Result<App> {
    let node = plan.record.id;
    let postgres = Postgres::locate(plan.pg_bin.as_deref())?;
    let user = OsUser::for_instances()?;
    let facts = facts::collect(&plan, &postgres);
    let identity = Identity::load(node, &plan.tls_dir)?;
    let replicas_dir = plan.data_dir.join("replicas");
    std::fs::create_dir_all(&replicas_dir)?;
    std::fs::create_dir_all(&plan.run_dir)?;
    user.check_reaches(&replicas_dir)?;
    user.check_reaches(&plan.run_dir)?;

    let streams = StreamRuntime::start(plan.workers)?;
    let peers = Peers::with_streams(identity, plan.peers.clone(), streams.handle());
    let listener = TcpListener::bind(plan.peer_listen).await?;
    // Outlives `stop`: while instances stop, their walsenders still ship the end of the log.
    let transport_stop = CancellationToken::new();
    tokio::spawn(peers.clone().serve(listener, transport_stop.clone()));

    let nodes = plan.peers.keys().copied().collect();
    let replicas = plan.data_dir.join("replicas");
    let map_config = MapConfig {
        on_outdated: Arc::new(move || quorate_reconfig_agent::agent::mark_all_restored(&replicas)),
        replace_after: Duration::from_millis(plan.timers.replace_after),
        ..MapConfig::new(node, plan.data_dir.join("map"), nodes)
    };
    let map = MapHandle::start(map_config, peers.clone()).await?;
    plan.disks.watch_map_fault(map.fault());

    let leases = Arc::new(LeaseBridge::default());
    let ring_config = RingConfig {
        node,
        listen: plan.ring_listen,
        peers: plan.ring_peers.clone(),
        key: plan.cluster_key,
        heartbeat: Duration::from_millis(50),
        suspect_after: plan.suspect_after,
        lease: plan.lease,
        lease_renew: Duration::from_millis(75),
    };
    let (ring, ring_events) = Ring::start(ring_config, leases.clone(), stop.clone()).await?;

    let gates = Gates::new();
    let host_config = HostConfig {
        replicas_dir,
        run_dir: plan.run_dir,
        postgres,
        user,
        limits: plan.limits,
        disks: plan.disks,
        map: map.watch(),
    };
    let platform = Platform {
        record: plan.record.clone(),
        timers: plan.timers.clone(),
        map: map.clone(),
        peers: peers.clone(),
        ring: ring.clone(),
        ring_events,
        leases,
        gates: gates.clone(),
        host: PostgresHost::new(host_config, peers.clone()),
    };
    let agent = control::start(platform, stop.clone()).await?;
    facts::register(&map, node, facts, &stop).await;
    tokio::spawn(stop.clone().run_until_cancelled_owned(majors::record(map.clone(), node, agent.clone())));
    settings::start(node, &map, &agent, peers.clone(), &stop);

    let admission = SessionLimiter::new(plan.max_sessions_node, plan.max_sessions_server);
    let proxy = Proxy::start(
        ProxyConfig {
            tls: plan.client_tls.clone(),
            workers: plan.workers,
            hold: plan.hold,
            logins_per_second: plan.logins_per_second,
            max_pooled: plan.max_pooled,
            server_lifetime: plan.server_lifetime,
            busy_poll: plan.busy_poll,
            ..ProxyConfig::new(node, plan.client_listen)
        },
        map.watch(),
        peers.clone(),
        gates.clone(),
        admission,
        stop.clone(),
    )?;
    let (pools, reconnect) = (Box::new(proxy.pools_reporter()), Box::new(proxy.reconnecter()));
    let operator = Arc::new(AdminService {
        node,
        map: map.clone(),
        agent: agent.clone(),
        ring,
        peers,
        pools,
        reconnect,
    });
    Ok(App { operator, transport_stop, map, agent, _proxy: proxy, _streams: streams })
}

impl App {
    /// Waits until everything has stopped after `stop` was cancelled.
    pub async fn finish(self) {
        if tokio::time::timeout(STOP_LIMIT, self.agent.stopped()).await.is_err() {
            tracing::warn!("not every instance stopped in time");
        }
        self.transport_stop.cancel();
        self.map.shutdown().await;
    }
}
