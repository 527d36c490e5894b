//! The standby's end: a socket at a fixed path that acts as the primary, wherever that runs.

mod connection;
mod source;

pub use source::WalSource;

use super::handshake::{TunnelHandshake, TunnelPurpose};
use super::relay::ReplicationRelay;
use super::revocable::{RevocableStream, await_finished};
use super::standby_status::{StandbyStatus, StatusWriter};
use super::startup::SOCKET_NAME;
use super::telemetry::{self, TunnelEnd};
use connection::serve_standby;
use parking_lot::Mutex;
use quorate_model::{DatabaseId, Epoch, Lsn, NodeId, ReplicaId};
use quorate_tasks::{Task, begin_run, once};
use quorate_transport::{LocalStream, PeerStream, Peers};
use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::net::UnixListener;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Per standby: one walreceiver, two for a base backup, and room for dead connections not yet detected.
const MAX_CONNECTIONS: usize = 8;

/// How long [`Downstream::stop`] waits for connections to end. They are cut already.
const STOP_LIMIT: Duration = Duration::from_secs(2);

/// Pause after a failed accept (out of file descriptors), so that it does not spin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A stream that has begun or carried bytes within this time is alive.
const ALIVE_FOR: Duration = Duration::from_millis(500);

/// Where the primary is.
#[derive(Clone, PartialEq, Eq, Debug, Hash)]
pub struct Route {
    pub node: NodeId,
    pub primary: ReplicaId,
    /// The primary's term.
    pub epoch: Epoch,
}

impl Route {
    /// Whether it leads to the replica's own node, which gets the WAL from another region.
    pub fn is_to_other_region(&self) -> bool {
        self.primary == ReplicaId::OTHER_REGION
    }
}

/// A route and the kind of traffic allowed on it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct RouteState {
    pub route: Route,
    /// Only pg_rewind passes: a standby must receive no WAL while it is rewound.
    rewind: bool,
}

impl RouteState {
    pub fn serves(&self, purpose: TunnelPurpose) -> bool {
        self.rewind == (purpose == TunnelPurpose::Rewind)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DownstreamStatus {
    pub route: Option<Route>,
    /// The term of the open copy-both stream, once it has carried WAL or a keepalive.
    pub streaming: Option<Epoch>,
    /// Highest flush position that this standby reported.
    pub acknowledged: Lsn,
    /// The end of WAL that the current primary reported.
    pub upstream_end: Lsn,
    pub last_received: Option<Instant>,
    /// Connections that wait for a primary. After a cut, a waiting walreceiver proves that the previous one
    /// has exited and writes no more WAL.
    pub held: u32,
}

/// The tunnel of one standby, at the standby's node.
///
/// Starts without a route and holds connections until [`Downstream::attach`]. Dropping it cuts all streams.
pub struct Downstream {
    shared: Arc<DownstreamState>,
    stop: CancellationToken,
    tasks: TaskTracker,
    socket: PathBuf,
}

pub(super) type RevocableDownstream =
    RevocableStream<ReplicationRelay<LocalStream, PeerStream, StatusWriter>>;

pub(super) struct DownstreamState {
    pub database: DatabaseId,
    pub replica: ReplicaId,
    pub peers: Arc<Peers>,
    pub status: Arc<StandbyStatus>,
    /// Changed only under `streams`' lock.
    route: watch::Sender<Option<RouteState>>,
    /// By number.
    streams: Mutex<BTreeMap<u64, OpenStream>>,
    serial: AtomicU64,
    /// Connections of walreceivers, held or open.
    walreceivers: watch::Sender<u32>,
}

struct OpenStream {
    primary: ReplicaId,
    purpose: TunnelPurpose,
    stream: Arc<RevocableDownstream>,
}

impl Downstream {
    /// Listens in `tunnel_dir`, which is created if missing, for the daemon and `owner` (user, group). Requires a
    /// runtime.
    pub fn start(
        database: DatabaseId,
        replica: ReplicaId,
        tunnel_dir: &Path,
        owner: Option<(u32, u32)>,
        peers: Arc<Peers>,
    ) -> io::Result<Downstream> {
        let socket = tunnel_dir.join(SOCKET_NAME);
        // Connections stay on the runtime that accepts them.
        let _there = peers.streams().enter();
        let listener = listen(tunnel_dir, &socket, owner)?;
        let shared = Arc::new(DownstreamState {
            database,
            replica,
            peers,
            status: Arc::default(),
            route: watch::Sender::new(None),
            streams: Mutex::default(),
            serial: AtomicU64::new(0),
            walreceivers: watch::Sender::new(0),
        });
        let (stop, tasks) = (CancellationToken::new(), TaskTracker::new());
        let accepting = accept(shared.clone(), listener, owner, tasks.clone());
        let task = Task::new("tunnel.accept").subject(replica).woken_by("connection").until(&stop);
        tasks.spawn_on(task.critical(accepting).into_future(), shared.peers.streams());
        Ok(Downstream { shared, stop, tasks, socket })
    }

    /// Routes new and held connections to the primary of `route`. Cuts the existing streams if the route
    /// changes, except copies from the same primary.
    pub fn attach(&self, route: Route) {
        self.set_route(route, false);
    }

    /// Lets pg_rewind through to the primary of `route`, and nothing else, until [`Downstream::cut`] or
    /// [`Downstream::attach`].
    pub fn attach_rewind(&self, route: Route) {
        self.set_route(route, true);
    }

    fn set_route(&self, route: Route, rewind: bool) {
        if self.stop.is_cancelled() {
            return;
        }
        let route = Route { epoch: route.epoch.term(), ..route };
        let lane = RouteState { route, rewind };
        if self.shared.routes().borrow().as_ref() == Some(&lane) {
            return;
        }
        let (database, replica, route) = (self.shared.database, self.shared.replica, &lane.route);
        tracing::info!(%database, %replica, node = %route.node, primary = %route.primary, epoch = %route.epoch, rewind, "tunnel attaches");
        let goes_on = |open: &OpenStream| open.primary == lane.route.primary && lane.serves(open.purpose);
        self.shared.change_route_if(|former| former != Some(&lane), Some(lane.clone()), goes_on);
    }

    /// After this returns no byte passes in either direction, whatever PostgreSQL does. New connections are
    /// held unanswered until [`Downstream::attach`].
    ///
    /// The walreceiver may flush WAL that it already has until it exits (see [`DownstreamStatus::held`]), but
    /// cannot acknowledge it.
    pub async fn cut(&self) {
        await_finished(self.shared.cut_all()).await;
    }

    /// Like [`Downstream::cut`], if the route's term is older than that of `epoch`. Spares copies.
    pub async fn cut_older(&self, epoch: Epoch) {
        let is_older = |lane: &RouteState| lane.route.epoch < epoch.term();
        await_finished(self.shared.change_route_if(|route| route.is_some_and(is_older), None, |_| true))
            .await;
    }

    /// The bytes received over all streams, if the standby has flushed its WAL and asks for more.
    pub fn awaited_wal(&self) -> Option<u64> {
        let status = &self.shared.status;
        let is_connected =
            self.shared.streams.lock().values().any(|open| open.purpose == TunnelPurpose::Stream);
        // A walreceiver that the primary refuses exits, and the next one follows at once.
        let asks = is_connected || is_recent(status.last_connected());
        (asks && status.stalled_for().is_none() && !status.is_wal_gone()).then(|| status.received_bytes())
    }

    /// Ends a silent stream of WAL, so that the standby opens a new one. The route, base backups and rewinds stay.
    pub fn reconnect(&self) {
        let DownstreamState { database, replica, status, streams, .. } = &*self.shared;
        // An attempt to connect has its own time limits.
        if status.held() > 0 || is_recent(status.last_heard().max(status.last_connected())) {
            return;
        }
        for open in streams.lock().values().filter(|open| open.purpose == TunnelPurpose::Stream) {
            open.stream.cut();
            telemetry::cut(TunnelEnd::Downstream, 1);
            tracing::info!(%database, %replica, "a silent tunnel reconnects");
        }
    }

    pub fn status(&self) -> DownstreamStatus {
        let ledger = &self.shared.status;
        DownstreamStatus {
            route: self.shared.route.borrow().as_ref().map(|lane| lane.route.clone()),
            streaming: ledger.streaming(),
            acknowledged: ledger.acknowledged(),
            upstream_end: ledger.upstream_end(),
            last_received: ledger.last_heard(),
            held: ledger.held(),
        }
    }

    /// The live replication status, for health checks.
    pub fn standby_status(&self) -> Arc<StandbyStatus> {
        self.shared.status.clone()
    }

    pub fn wal_source(&self) -> WalSource {
        WalSource(self.shared.clone())
    }

    /// The term while the standby streams, and otherwise `None`.
    pub fn watch(&self) -> watch::Receiver<Option<Epoch>> {
        self.shared.status.watch()
    }

    /// Cuts everything, stops listening and removes the socket.
    pub async fn stop(&self) {
        self.close();
        self.tasks.close();
        let _ = tokio::time::timeout(STOP_LIMIT, self.tasks.wait()).await;
    }

    fn close(&self) {
        if !self.stop.is_cancelled() {
            self.stop.cancel();
            self.shared.cut_all();
            let _ = fs::remove_file(&self.socket);
        }
    }
}

fn is_recent(moment: Option<Instant>) -> bool {
    moment.is_some_and(|at| at.elapsed() < ALIVE_FOR)
}

impl Drop for Downstream {
    fn drop(&mut self) {
        self.close();
    }
}

impl DownstreamState {
    fn cut_all(&self) -> Vec<Arc<RevocableDownstream>> {
        self.change_route_if(|_| true, None, |_| false)
    }

    /// If the current route matches, changes it, and cuts and returns its streams. Only a copy can be spared.
    fn change_route_if(
        &self,
        matches: impl FnOnce(Option<&RouteState>) -> bool,
        route: Option<RouteState>,
        is_spared: impl Fn(&OpenStream) -> bool,
    ) -> Vec<Arc<RevocableDownstream>> {
        let mut open = self.streams.lock();
        let former = self.route.borrow().clone();
        if !matches(former.as_ref()) {
            return Vec::new();
        }
        // Cut under the lock, so that a concurrent cut cannot return while these streams are open.
        let mut streams = Vec::new();
        open.retain(|_, open| {
            let stays = open.purpose != TunnelPurpose::Stream && is_spared(open);
            if !stays {
                open.stream.cut();
                streams.push(open.stream.clone());
            }
            stays
        });
        if former != route {
            self.status.rerouted();
            self.route.send_replace(route);
        }
        if !streams.is_empty() {
            let (database, replica) = (self.database, self.replica);
            tracing::info!(%database, %replica, streams = streams.len(), "tunnel cut");
            telemetry::cut(TunnelEnd::Downstream, streams.len());
        }
        streams
    }

    pub fn routes(&self) -> watch::Receiver<Option<RouteState>> {
        self.route.subscribe()
    }

    /// Registers a stream, unless the route has changed.
    pub fn register(self: &Arc<Self>, route: Route, purpose: TunnelPurpose) -> Option<DownstreamGuard> {
        let mut streams = self.streams.lock();
        let is_lane = |lane: &RouteState| lane.route == route && lane.serves(purpose);
        if !self.route.borrow().as_ref().is_some_and(is_lane) {
            return None;
        }
        let number = self.serial.fetch_add(1, Ordering::Relaxed);
        let revocable = Arc::new(RevocableDownstream::default());
        streams.insert(number, OpenStream { primary: route.primary, purpose, stream: revocable.clone() });
        Some(DownstreamGuard { shared: self.clone(), route, purpose, number, stream: revocable })
    }
}

/// The registration of a stream. Dropping it closes the stream.
pub(super) struct DownstreamGuard {
    shared: Arc<DownstreamState>,
    pub route: Route,
    purpose: TunnelPurpose,
    number: u64,
    pub stream: Arc<RevocableDownstream>,
}

impl DownstreamGuard {
    pub fn handshake(&self) -> TunnelHandshake {
        TunnelHandshake {
            database: self.shared.database,
            replica: self.shared.replica,
            primary: self.route.primary,
            epoch: self.route.epoch,
            purpose: self.purpose,
        }
    }

    pub fn status_writer(&self) -> StatusWriter {
        StatusWriter::new(self.shared.status.clone(), self.number, self.route.epoch, self.purpose)
    }
}

impl Drop for DownstreamGuard {
    fn drop(&mut self) {
        self.stream.cut();
        self.shared.streams.lock().remove(&self.number);
        self.stream.mark_finished();
    }
}

/// Directory and socket stay the daemon's, so the instance cannot put a link there. It connects by its group.
fn listen(dir: &Path, socket: &Path, owner: Option<(u32, u32)>) -> io::Result<UnixListener> {
    let share = |path: &Path, mode: u32| match owner {
        Some((_, group)) => {
            chown(path, Some(rustix::process::geteuid().as_raw()), Some(group))?;
            fs::set_permissions(path, Permissions::from_mode(mode))
        }
        None => fs::set_permissions(path, Permissions::from_mode(mode & 0o700)),
    };
    fs::create_dir_all(dir)?;
    share(dir, 0o710)?;
    match fs::remove_file(socket) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = std::os::unix::net::UnixListener::bind(socket)?;
    share(socket, 0o660)?;
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

async fn accept(
    shared: Arc<DownstreamState>,
    listener: UnixListener,
    owner: Option<(u32, u32)>,
    tasks: TaskTracker,
) {
    let callers = [Some(rustix::process::geteuid().as_raw()), owner.map(|(user, _)| user)];
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let stop = CancellationToken::new();
    let _stop_all = stop.clone().drop_guard();
    loop {
        let accepted = listener.accept().await;
        let run = begin_run();
        match accepted {
            Ok((connection, _))
                if !connection.peer_cred().is_ok_and(|who| callers.contains(&Some(who.uid()))) => {}
            Ok((connection, _)) => {
                let Ok(permit) = permits.clone().try_acquire_owned() else {
                    let (database, replica) = (shared.database, shared.replica);
                    tracing::warn!(%database, %replica, limit = MAX_CONNECTIONS, "too many connections to a tunnel");
                    continue;
                };
                let serving = serve_standby(shared.clone(), connection);
                let stop = stop.clone();
                tasks.spawn(once("tunnel.serve_standby", async move {
                    let _permit = permit;
                    let _ = stop.run_until_cancelled(serving).await;
                }));
            }
            Err(error) => {
                let (database, replica) = (shared.database, shared.replica);
                tracing::warn!(%database, %replica, %error, "a tunnel cannot accept");
                run.fail(error);
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}
