//! The simulated network: calls, datagrams and pipes share one delivery queue.
//!
//! It behaves like TCP and UDP. A datagram may be lost, duplicated, delayed or reordered. A call may be
//! delayed or reordered, or lose its reply; on a cut link it is lost, or arrives after the link heals and the
//! caller has timed out. Some control plane calls arrive twice, to model a coordinator's retries. A pipe
//! keeps its order, stalls while its link is cut, and breaks if the cut lasts.

mod bytes;
mod calls;
mod filter;
mod peers;
mod pipe;
pub mod wire;

use crate::dice::SimRng;
use crate::trace;
use ::bytes::Bytes;
use calls::StuckConnection;
use filter::{SimConnection, SimPacket};
use parking_lot::Mutex;
use quorate_model::NodeId;
use quorate_transport::{CallError, Handler, RpcError, Service};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::{Notify, broadcast, oneshot};
use wire::SimHandshake;

pub use self::bytes::ByteStream;
pub use filter::{FilterRule, PacketFilter};
pub use peers::{SimPeers, address};
pub use pipe::{Pipe, PipePoll};
use pipe::{PipeDirection, PipeState};

/// After this time on a cut link, a call is lost and a pipe breaks.
const STALL_LIMIT_MS: u64 = 4_000;
const RETRANSMIT_MS: u64 = 200;
/// A pipe whose opening is dropped by a filter breaks after this time.
const OPEN_LIMIT_MS: u64 = 2_000;
/// A tunnel that a filter holds up is ended only by PostgreSQL's timeouts.
const TUNNEL_LIMIT_MS: u64 = 30_000;
/// Limit of unread datagrams per node.
const MAILBOX_LIMIT: usize = 4_096;
/// Share of control plane calls and datagrams that arrive twice.
const TWICE_PERMILLE: u64 = 4;

#[derive(Clone, Debug)]
pub enum PipePurpose {
    Tunnel(SimHandshake),
    /// A client's connection.
    Client,
    /// A session from another entry node, with its handshake.
    Gate(Bytes),
}

/// A node's listeners.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Port {
    Tunnels,
    Clients,
    Gates,
}

impl PipePurpose {
    fn port(&self) -> Port {
        match self {
            PipePurpose::Tunnel(_) => Port::Tunnels,
            PipePurpose::Client => Port::Clients,
            PipePurpose::Gate(_) => Port::Gates,
        }
    }
}

/// Accepts the pipes of one port.
pub trait Acceptor: Send + Sync {
    fn accept(&self, from: NodeId, purpose: PipePurpose, pipe: Pipe);
}

/// The current faults of links, by direction.
#[derive(Clone, Debug, Default)]
pub struct LinkFaults {
    pub cut: BTreeSet<(NodeId, NodeId)>,
    /// Calls of this service to this node are lost; everything else arrives.
    pub blocked: BTreeSet<(NodeId, Service)>,
    /// Permille of datagrams that are lost, and of segments that are retransmitted.
    pub loss: BTreeMap<(NodeId, NodeId), u64>,
    /// Maximum extra latency in milliseconds.
    pub slow: BTreeMap<(NodeId, NodeId), u64>,
    pub filter: Option<PacketFilter>,
    /// No new tunnel opens.
    pub refuses_tunnels: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct NetCounters {
    pub calls: u64,
    pub lost: u64,
    pub doubled: u64,
}

pub struct Net(Mutex<Inner>);

struct Inner {
    now_ms: u64,
    dice: SimRng,
    serial: u64,
    queue: BTreeMap<(u64, u64), Delivery>,
    stalled: Vec<(u64, Delivery)>,
    hosts: BTreeMap<NodeId, Host>,
    calls: BTreeMap<u64, oneshot::Sender<Result<Bytes, CallError>>>,
    /// The connection that one node's calls to another share.
    connections: BTreeMap<(NodeId, NodeId), u64>,
    stuck: BTreeMap<u64, StuckConnection>,
    pipes: BTreeMap<u64, PipeState>,
    pub link_faults: LinkFaults,
    traffic: NetCounters,
    members: Vec<NodeId>,
}

struct Host {
    runtime: Handle,
    handlers: BTreeMap<Service, Arc<dyn Handler>>,
    acceptors: BTreeMap<Port, Arc<dyn Acceptor>>,
    lost: broadcast::Sender<NodeId>,
    mailbox: Arc<Mailbox>,
}

#[derive(Default)]
struct Mailbox {
    waiting: Mutex<VecDeque<Vec<u8>>>,
    arrived: Notify,
}

#[derive(Clone)]
enum Delivery {
    Request {
        from: NodeId,
        to: NodeId,
        service: Service,
        body: Bytes,
        call: u64,
        connection: u64,
    },
    Response {
        from: NodeId,
        to: NodeId,
        call: u64,
        result: Result<Bytes, CallError>,
    },
    Datagram {
        from: NodeId,
        to: NodeId,
        bytes: Vec<u8>,
    },
    Open {
        pipe: u64,
        purpose: PipePurpose,
    },
    /// The opener of a pipe gives up.
    Unopened {
        pipe: u64,
    },
    /// The next item of a pipe's direction.
    Item {
        pipe: u64,
        to_opener: bool,
    },
    Lost {
        at: NodeId,
        about: NodeId,
    },
}

impl Net {
    pub fn new(dice: SimRng, members: Vec<NodeId>) -> Arc<Net> {
        Arc::new(Net(Mutex::new(Inner {
            now_ms: 0,
            dice,
            serial: 0,
            queue: BTreeMap::new(),
            stalled: Vec::new(),
            hosts: BTreeMap::new(),
            calls: BTreeMap::new(),
            connections: BTreeMap::new(),
            stuck: BTreeMap::new(),
            pipes: BTreeMap::new(),
            link_faults: LinkFaults::default(),
            traffic: NetCounters::default(),
            members,
        })))
    }

    pub fn link_faults<T>(&self, change: impl FnOnce(&mut LinkFaults) -> T) -> T {
        change(&mut self.0.lock().link_faults)
    }

    pub fn traffic(&self) -> NetCounters {
        self.0.lock().traffic
    }

    /// No connection or pipe so far has a higher number.
    pub fn last_connection(&self) -> u64 {
        self.0.lock().serial
    }

    /// Connects a started node to the network.
    pub fn attach(self: &Arc<Self>, node: NodeId, runtime: Handle) -> Arc<SimPeers> {
        let (lost, _) = broadcast::channel(256);
        let mailbox = Arc::new(Mailbox::default());
        let host = Host { runtime, handlers: BTreeMap::new(), acceptors: BTreeMap::new(), lost, mailbox };
        self.0.lock().hosts.insert(node, host);
        Arc::new(SimPeers { node, net: self.clone() })
    }

    /// Disconnects a crashed node. With `resets`, peers see their connections reset, as when a process exits.
    /// Otherwise they see nothing, as after a power loss.
    pub fn detach(&self, node: NodeId, resets: bool) {
        let mut inner = self.0.lock();
        let host = inner.hosts.remove(&node);
        inner.connections.retain(|(from, to), _| *from != node && *to != node);
        let now = inner.now_ms;
        let members = inner.members.clone();
        for other in members.into_iter().filter(|other| *other != node) {
            if resets && !inner.link_faults.cut.contains(&(node, other)) {
                let due = now + 1 + inner.dice.below(4);
                inner.post(due, Delivery::Lost { at: other, about: node });
            }
        }
        let concerned: Vec<u64> = inner
            .pipes
            .iter()
            .filter(|(_, p)| p.opener == node || p.acceptor == node)
            .map(|(id, _)| *id)
            .collect();
        for id in concerned {
            inner.break_pipe(id, node, resets);
        }
        drop(inner);
        // Dropped outside the lock, because its handlers' destructors may take it.
        drop(host);
    }

    pub fn set_acceptor(&self, node: NodeId, port: Port, acceptor: Arc<dyn Acceptor>) {
        if let Some(host) = self.0.lock().hosts.get_mut(&node) {
            host.acceptors.insert(port, acceptor);
        }
    }

    /// Opens a pipe. It breaks later if nothing accepts it.
    pub fn open(self: &Arc<Self>, opener: NodeId, taker: NodeId, purpose: PipePurpose) -> Pipe {
        let mut inner = self.0.lock();
        inner.serial += 1;
        let id = inner.serial;
        let is_tunnel = purpose.port() == Port::Tunnels;
        let stuck_limit_ms = if is_tunnel { TUNNEL_LIMIT_MS } else { calls::UNACKNOWLEDGED_LIMIT_MS };
        let state = PipeState {
            opener,
            acceptor: taker,
            directions: [PipeDirection::default(), PipeDirection::default()],
            dead: None,
            left: 0,
            stalled_since: None,
            stuck_limit_ms,
        };
        let end = state.directions[0].end.clone();
        inner.pipes.insert(id, state);
        let connection = Some(SimConnection { id, dialler: opener });
        let is_refused = is_tunnel && inner.link_faults.refuses_tunnels;
        if is_refused
            || inner.drops(SimPacket { from: opener, to: taker, bytes: 0, is_wal: false, connection })
        {
            let due = inner.now_ms + OPEN_LIMIT_MS;
            inner.post(due, Delivery::Unopened { pipe: id });
        } else {
            inner.send(opener, taker, 0, Delivery::Open { pipe: id, purpose });
        }
        Pipe { net: self.clone(), id, is_opener: true, end }
    }

    /// Delivers what is due.
    pub fn deliver(self: &Arc<Self>, now_ms: u64) {
        self.0.lock().now_ms = now_ms;
        self.retry_stalled();
        loop {
            let parcel = {
                let mut inner = self.0.lock();
                match inner.queue.first_key_value() {
                    Some(((due, _), _)) if *due <= now_ms => {
                        inner.queue.pop_first().map(|(_, parcel)| parcel)
                    }
                    _ => None,
                }
            };
            let Some(parcel) = parcel else { return };
            self.deliver_one(parcel);
        }
    }

    fn retry_stalled(&self) {
        let mut inner = self.0.lock();
        let now = inner.now_ms;
        for (since, parcel) in std::mem::take(&mut inner.stalled) {
            let (from, to) = parcel.link(&inner.pipes);
            if !inner.link_faults.cut.contains(&(from, to)) {
                let due = now + 1 + inner.dice.below(RETRANSMIT_MS);
                inner.post(due, parcel);
            } else if now - since < STALL_LIMIT_MS {
                inner.stalled.push((since, parcel));
            } else {
                inner.traffic.lost += 1;
                if let Delivery::Open { pipe, .. } = parcel {
                    inner.refuse(pipe);
                }
            }
        }
        inner.retry_stuck();
        inner.move_pipes(now);
    }

    fn deliver_one(self: &Arc<Self>, parcel: Delivery) {
        let mut inner = self.0.lock();
        match parcel {
            Delivery::Request { to, service, .. } if inner.link_faults.blocked.contains(&(to, service)) => {
                inner.traffic.lost += 1;
            }
            Delivery::Request { from, to, service, body, call, connection } => {
                trace::fold(&[1, from.0, to.0, service as u64, call, body.len() as u64]);
                let Some(host) = inner.hosts.get(&to) else {
                    let result = Err(CallError::Unreachable("nobody listens there".to_owned()));
                    inner.send_on(connection, Delivery::Response { from: to, to: from, call, result });
                    return;
                };
                let handler = host.handlers.get(&service).cloned();
                let runtime = host.runtime.clone();
                drop(inner);
                let net = self.clone();
                runtime.spawn(async move {
                    let result = match handler {
                        Some(handler) => handler.call(from, body).await,
                        None => Err(RpcError::new("this node does not offer that service (yet)")),
                    };
                    let result = result.map_err(CallError::Refused);
                    net.0.lock().send_on(connection, Delivery::Response { from: to, to: from, call, result });
                });
            }
            Delivery::Response { call, result, .. } => {
                trace::fold(&[2, call, u64::from(result.is_ok())]);
                let waiting = inner.calls.remove(&call);
                drop(inner);
                if let Some(waiting) = waiting {
                    // The caller may have timed out.
                    let _ = waiting.send(result);
                }
            }
            Delivery::Datagram { from, to, bytes } => {
                trace::fold(&[3, from.0, to.0, bytes.len() as u64]);
                let Some(host) = inner.hosts.get(&to) else { return };
                let mailbox = host.mailbox.clone();
                drop(inner);
                let mut waiting = mailbox.waiting.lock();
                if waiting.len() < MAILBOX_LIMIT {
                    waiting.push_back(bytes);
                }
                drop(waiting);
                mailbox.arrived.notify_one();
            }
            Delivery::Open { pipe, purpose } => {
                trace::fold(&[4, pipe]);
                let Some(state) = inner.pipes.get(&pipe) else { return };
                let (from, to, end) = (state.opener, state.acceptor, state.directions[1].end.clone());
                let accepting =
                    |host: &Host| Some((host.runtime.clone(), host.acceptors.get(&purpose.port())?.clone()));
                let acceptor = inner.hosts.get(&to).and_then(accepting);
                let Some((runtime, acceptor)) = acceptor else {
                    inner.refuse(pipe);
                    return;
                };
                drop(inner);
                let pipe = Pipe { net: self.clone(), id: pipe, is_opener: false, end };
                runtime.spawn(async move { acceptor.accept(from, purpose, pipe) });
            }
            Delivery::Unopened { pipe } => inner.refuse(pipe),
            Delivery::Item { pipe, to_opener } => {
                let Some(state) = inner.pipes.get_mut(&pipe) else { return };
                let way = &mut state.directions[usize::from(!to_opener)];
                let (Some((_, item)), end) = (way.in_flight.pop_front(), way.end.clone()) else { return };
                drop(inner);
                trace::fold(&[5, pipe, u64::from(to_opener)]);
                end.take(item);
            }
            Delivery::Lost { at, about } => {
                let lost = inner.hosts.get(&at).map(|p| p.lost.clone());
                drop(inner);
                if let Some(lost) = lost {
                    let _ = lost.send(about);
                }
            }
        }
    }
}

impl Delivery {
    fn link(&self, pipes: &BTreeMap<u64, PipeState>) -> (NodeId, NodeId) {
        match self {
            Delivery::Request { from, to, .. }
            | Delivery::Response { from, to, .. }
            | Delivery::Datagram { from, to, .. } => (*from, *to),
            Delivery::Open { pipe, .. } => {
                pipes.get(pipe).map_or((NodeId(0), NodeId(0)), |p| (p.opener, p.acceptor))
            }
            Delivery::Unopened { .. } | Delivery::Item { .. } => (NodeId(0), NodeId(0)),
            Delivery::Lost { at, about } => (*about, *at),
        }
    }
}

impl Inner {
    fn post(&mut self, due: u64, parcel: Delivery) {
        self.serial += 1;
        self.queue.insert((due, self.serial), parcel);
    }

    /// Draws the latency of the next message on a working link.
    fn latency(&mut self, from: NodeId, to: NodeId, connected: bool) -> u64 {
        let mut latency = 1 + self.dice.below(2);
        if let Some(&slow) = self.link_faults.slow.get(&(from, to)) {
            latency += self.dice.below(slow + 1);
        }
        if connected && self.link_faults.loss.get(&(from, to)).is_some_and(|loss| self.dice.chance(*loss)) {
            latency += RETRANSMIT_MS;
        }
        latency
    }

    fn drops(&mut self, packet: SimPacket) -> bool {
        self.link_faults.filter.as_mut().is_some_and(|filter| filter.drops(packet))
    }

    fn delay(&mut self, packet: SimPacket) -> u64 {
        let now = self.now_ms;
        self.link_faults.filter.as_mut().map_or(0, |filter| filter.delay(packet, now))
    }

    fn send(&mut self, from: NodeId, to: NodeId, delay: u64, parcel: Delivery) {
        let now = self.now_ms;
        if self.link_faults.cut.contains(&(from, to)) {
            let is_open = matches!(parcel, Delivery::Open { .. });
            if is_open || self.dice.chance(400) {
                self.stalled.push((now, parcel));
            } else {
                self.traffic.lost += 1;
            }
            return;
        }
        let due = now + delay + self.latency(from, to, true);
        self.post(due, parcel);
    }
}
