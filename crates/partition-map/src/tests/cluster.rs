//! Clusters in one process, over real sockets and real disks.

use super::links::{FilteredPeers, Links};
use crate::types::{LeaderId, LogId, Vote};
use crate::wire::{Candidacy, RequestVote};
use crate::{Leadership, MapConfig, MapError, MapHandle, MemoryDisk};
use futures::FutureExt;
use parking_lot::{Mutex, MutexGuard};
use quorate_model::{Command, CommandError, CommandResult, NodeId, ServerOption};
use quorate_transport::authority::Authority;
use quorate_transport::{Identity, PeerNetwork, Peers, TypedCalls};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

const ADDRESSES: &str = "addresses";
/// The limit of every wait.
pub(super) const LONG: Duration = Duration::from_secs(60);

pub(super) async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let waiting = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(LONG, waiting).await.unwrap_or_else(|_| panic!("{what}: not in time"));
}

struct Node {
    map: MapHandle,
    disk: Option<MemoryDisk>,
    peers: Arc<Peers>,
    stop: CancellationToken,
    serving: JoinHandle<()>,
}

pub(super) struct Cluster {
    /// Applies to nodes started later.
    pub(super) replace_after: Duration,
    pub(super) voters: usize,
    in_memory: bool,
    links: Arc<Mutex<Links>>,
    path: PathBuf,
    _dir: Option<TempDir>,
    addresses: BTreeMap<NodeId, String>,
    nodes: BTreeMap<NodeId, Node>,
    /// The simulated disks of stopped nodes.
    disks: BTreeMap<NodeId, MemoryDisk>,
}

pub(super) fn server(name: &str) -> Command {
    Command::CreateServer { name: name.to_owned(), admin: "boss".to_owned(), verifier: "secret".to_owned() }
}

impl Cluster {
    pub(super) async fn start(count: u64) -> Cluster {
        Cluster::started(Cluster::prepare(count).await, count).await
    }

    /// Starts on simulated disks, which can fail.
    pub(super) async fn start_in_memory(count: u64) -> Cluster {
        Cluster::prepare(count).await.in_memory().started(count).await
    }

    pub(super) fn in_memory(self) -> Cluster {
        Cluster { in_memory: true, ..self }
    }

    pub(super) fn with_disk(mut self, node: NodeId, disk: MemoryDisk) -> Cluster {
        self.disks.insert(node, disk);
        self
    }

    pub(super) fn led_by(self, node: NodeId) -> Cluster {
        self.links().candidate = Some(node);
        self
    }

    pub(super) fn links(&self) -> MutexGuard<'_, Links> {
        self.links.lock()
    }

    pub(super) fn term(&self, node: NodeId) -> u64 {
        self.map(node).leadership().borrow().term
    }

    pub(super) fn replace_disk(&mut self, node: NodeId, disk: MemoryDisk) {
        self.disks.insert(node, disk).expect("the node is down");
    }

    pub(super) fn disk(&self, node: NodeId) -> &MemoryDisk {
        self.disks.get(&node).or_else(|| self.nodes[&node].disk.as_ref()).unwrap()
    }

    /// Returns when every node is a member of the group.
    pub(super) async fn started(mut self, count: u64) -> Cluster {
        for node in (1..=count).map(NodeId) {
            self.restart(node).await;
        }
        self.leader().await;
        let is_member = |node| ["leader", "follower", "learner"].contains(&self.map(node).role_of(node));
        until("all nodes are members", || (1..=count).map(NodeId).all(is_member)).await;
        self
    }

    /// Certificates and addresses of a cluster, no node of which runs.
    pub(super) async fn prepare(count: u64) -> Cluster {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::create(&dir.path().join("ca")).unwrap();
        // A loopback address for this cluster alone, so that no other test takes the port of a node that is down.
        static CLUSTERS: AtomicU8 = AtomicU8::new(2);
        let [.., high, low] = std::process::id().to_be_bytes();
        let host = std::net::Ipv4Addr::new(127, high, low, CLUSTERS.fetch_add(1, Ordering::Relaxed));
        let mut listeners = Vec::new();
        let mut text = String::new();
        for node in (1..=count).map(NodeId) {
            authority.issue(node, &dir.path().join(node.to_string())).unwrap();
            let listener = TcpListener::bind((host, 0)).await.unwrap();
            text.push_str(&format!("{} {}\n", node.0, listener.local_addr().unwrap()));
            // Held until all are chosen, so that no two get the same port.
            listeners.push(listener);
        }
        std::fs::write(dir.path().join(ADDRESSES), text).unwrap();
        drop(listeners);
        let mut cluster = Cluster::open(dir.path().to_owned());
        cluster._dir = Some(dir);
        cluster
    }

    /// A cluster that was prepared by another process.
    pub(super) fn open(path: PathBuf) -> Cluster {
        let text = std::fs::read_to_string(path.join(ADDRESSES)).unwrap();
        let address = |line: &str| {
            let (node, address) = line.split_once(' ').unwrap();
            (NodeId(node.parse().unwrap()), address.to_owned())
        };
        let addresses = text.lines().map(address).collect();
        Cluster {
            replace_after: Duration::from_secs(300),
            voters: 3,
            in_memory: false,
            links: Arc::default(),
            path,
            _dir: None,
            addresses,
            nodes: BTreeMap::new(),
            disks: BTreeMap::new(),
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    fn dir_of(&self, node: NodeId) -> PathBuf {
        self.path.join(node.to_string())
    }

    pub(super) fn map_dir(&self, node: NodeId) -> PathBuf {
        self.dir_of(node).join("map")
    }

    async fn launch(&mut self, node: NodeId, listener: TcpListener) {
        let identity = Identity::load(node, &self.dir_of(node)).unwrap();
        let peers = Peers::new(identity, self.addresses.clone());
        let stop = CancellationToken::new();
        let serving = tokio::spawn(peers.clone().serve(listener, stop.clone()));
        let nodes: BTreeSet<NodeId> = self.addresses.keys().copied().collect();
        let voters = nodes.iter().copied().take(self.voters).collect();
        let replace_after = self.replace_after;
        let config = MapConfig { voters, replace_after, ..MapConfig::new(node, self.map_dir(node), nodes) };
        let new = || MemoryDisk::new(|| Duration::from_millis(1));
        let disk = self.in_memory.then(|| self.disks.remove(&node).unwrap_or_else(new));
        let network = Arc::new(FilteredPeers { peers: peers.clone(), links: self.links.clone() });
        let starting = match disk.clone() {
            Some(disk) => MapHandle::start_in_memory(config, disk, network).await,
            None => MapHandle::start(config, network).await,
        };
        self.nodes.insert(node, Node { map: starting.unwrap(), disk, peers, stop, serving });
    }

    pub(super) async fn restart(&mut self, node: NodeId) {
        // A child process of another test holds every socket of this process between its fork and its exec.
        let mut bound = None;
        until("the port is free", || {
            bound = std::net::TcpListener::bind(&self.addresses[&node]).ok();
            bound.is_some()
        })
        .await;
        let listener = bound.unwrap();
        listener.set_nonblocking(true).unwrap();
        self.launch(node, TcpListener::from_std(listener).unwrap()).await;
    }

    /// Closes the node's log and listener.
    pub(super) async fn halt(&mut self, node: NodeId) {
        let halted = self.nodes.remove(&node).unwrap();
        halted.map.shutdown().await;
        self.disks.extend(halted.disk.map(|disk| (node, disk)));
        halted.stop.cancel();
        halted.serving.await.unwrap();
        // Outgoing connections close with the last reference.
        drop(halted.peers);
        assert_no_critical_end();
    }

    pub(super) fn map(&self, node: NodeId) -> &MapHandle {
        &self.nodes[&node].map
    }

    pub(super) fn peers(&self, node: NodeId) -> &dyn PeerNetwork {
        self.nodes[&node].peers.as_ref()
    }

    /// Waits for a leader and returns it.
    pub(super) async fn leader(&self) -> NodeId {
        let leads = |node: &NodeId, map: &MapHandle| {
            let (node, mut leadership) = (*node, map.leadership());
            Box::pin(async move {
                leadership.wait_for(|l| l.is_me).await.unwrap();
                node
            })
        };
        let waiting = self.nodes.iter().map(|(node, n)| leads(node, &n.map));
        timeout(LONG, futures::future::select_all(waiting)).await.unwrap().0
    }

    pub(super) async fn sees(&self, node: NodeId, name: &str) {
        let mut map = self.map(node).watch();
        let found = map.wait_for(|m| m.server_named(name).is_some());
        timeout(LONG, found).await.unwrap_or_else(|_| panic!("{node} does not see {name}")).unwrap();
        assert_no_critical_end();
    }
}

/// No shutdown, removal, recovery or failed disk of these tests may end the daemon.
fn assert_no_critical_end() {
    assert_eq!(quorate_tasks::critical_end().now_or_never(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_forms_and_every_node_can_propose_and_read() {
    let cluster = Cluster::prepare(4).await.led_by(NodeId(1)).started(4).await;
    let leader = cluster.leader().await;
    for node in (1..=4).map(NodeId) {
        let name = format!("by{node}");
        let applied = cluster.map(node).propose(server(&name)).await.unwrap();
        assert!(matches!(applied, CommandResult::Server(_)));
        let refused = cluster.map(node).propose(server(&name)).await;
        assert!(matches!(refused, Err(MapError::Refused(CommandError::AlreadyExists(_)))), "{refused:?}");
        // A read after a barrier sees the change on every node.
        for reader in (1..=4).map(NodeId) {
            cluster.map(reader).read_barrier().await.unwrap();
            assert!(
                cluster.map(reader).watch().borrow().server_named(&name).is_some(),
                "{reader} after {node}"
            );
        }
    }
    let at = cluster.map(NodeId(4));
    assert_eq!(at.role_of(leader), "leader");
    assert_eq!(at.role_of(NodeId(4)), "learner");
    assert_eq!(at.role_of(NodeId(9)), "unknown");
    assert_eq!((1..=3).filter(|n| at.role_of(NodeId(*n)) == "follower").count(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_is_a_cluster() {
    let mut cluster = Cluster::start(1).await;
    let one = NodeId(1);
    cluster.map(one).propose(server("acme")).await.unwrap();
    assert_eq!(cluster.leader().await, one);
    cluster.map(one).read_barrier().await.unwrap();
    cluster.halt(one).await;
    cluster.restart(one).await;
    cluster.map(one).read_barrier().await.unwrap();
    assert!(cluster.map(one).watch().borrow().server_named("acme").is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_goes_is_succeeded_and_nothing_is_lost() {
    let mut cluster = Cluster::start(4).await;
    for round in 0..3 {
        let leader = cluster.leader().await;
        let name = format!("before{round}");
        cluster.map(leader).propose(server(&name)).await.unwrap();
        cluster.halt(leader).await;
        let next = cluster.leader().await;
        let by = *cluster.nodes.keys().find(|n| **n != next).unwrap();
        cluster.map(by).propose(server(&format!("after{round}"))).await.unwrap();
        cluster.map(by).read_barrier().await.unwrap();
        assert!(cluster.map(by).watch().borrow().server_named(&name).is_some());
        cluster.restart(leader).await;
        cluster.sees(leader, &format!("after{round}")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_comes_and_goes_does_not_disturb_the_leader() {
    let (leader, follower) = (NodeId(1), NodeId(2));
    let mut cluster = super::voters::three_led_by_the_first().await;
    let before = cluster.term(leader);
    for round in 0..3 {
        cluster.halt(follower).await;
        cluster.links().cut.insert((leader, follower));
        cluster.restart(follower).await;
        // The second poll shows that the first is over.
        for _ in 0..2 {
            cluster.links().polled.clear();
            until("it misses the leader", || cluster.links().polled.contains(&follower)).await;
        }
        cluster.links().cut.clear();
        cluster.map(leader).propose(server(&format!("s{round}"))).await.unwrap();
        cluster.sees(follower, &format!("s{round}")).await;
    }
    assert_eq!(cluster.term(leader), before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_grants_a_vote_only_after_the_lease_of_its_leader() {
    let [leader, follower, candidate] = [1, 2, 3].map(NodeId);
    let cluster = super::voters::three_led_by_the_first().await;
    let lease = MapConfig::new(leader, PathBuf::new(), BTreeSet::new()).lease();
    let vote = Vote::new(cluster.term(leader) + 1, candidate.0);
    let last_log_id = Some(LogId::new(LeaderId { term: cluster.term(leader), node_id: leader.0 }, 1_000_000));
    let begun = tokio::time::Instant::now();
    cluster.map(leader).propose(server("renews")).await.unwrap();
    cluster.sees(follower, "renews").await;
    cluster.links().cut.insert((leader, follower));
    let request = RequestVote(Candidacy { vote, last_log_id });
    while !cluster.peers(candidate).ask(follower, request.clone(), LONG).await.unwrap().vote_granted {
        assert!(begun.elapsed() < LONG / 2, "the lease does not end");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(begun.elapsed() >= lease);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_that_was_stopped_has_everything_when_it_comes_back() {
    let mut cluster = Cluster::start(3).await;
    let nodes: Vec<NodeId> = cluster.nodes.keys().copied().collect();
    for i in 0..20 {
        cluster.map(nodes[i % 3]).propose(server(&format!("s{i}"))).await.unwrap();
    }
    cluster.map(nodes[0]).read_barrier().await.unwrap();
    let before = cluster.map(nodes[0]).watch().borrow().clone();
    for node in &nodes {
        cluster.halt(*node).await;
    }
    for node in &nodes {
        cluster.restart(*node).await;
    }
    for node in &nodes {
        cluster.map(*node).read_barrier().await.unwrap();
        assert_eq!(*cluster.map(*node).watch().borrow(), before);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_nothing_is_done_and_a_leader_alone_is_none() {
    let mut cluster = Cluster::prepare(3).await.led_by(NodeId(1)).started(3).await;
    let leader = cluster.leader().await;
    let others: Vec<NodeId> = cluster.nodes.keys().copied().filter(|n| *n != leader).collect();
    for node in &others {
        cluster.halt(*node).await;
    }
    let mut leadership = cluster.map(leader).leadership();
    let alone = |l: &Leadership| !l.is_me && l.leader.is_none();
    timeout(LONG, leadership.wait_for(alone)).await.unwrap().unwrap();
    let map = cluster.map(leader).clone();
    let proposing = tokio::spawn(async move { map.propose(server("late")).await });
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(cluster.map(leader).watch().borrow().server_named("late").is_none());
    // The command is applied once when the quorum returns.
    for node in &others {
        cluster.restart(*node).await;
    }
    assert!(matches!(proposing.await.unwrap(), Ok(CommandResult::Server(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_far_behind_is_brought_up_by_a_snapshot() {
    // A simulated disk checks that no purge comes before its snapshot.
    tokio::join!(async { catches_up(Cluster::start(3).await).await }, async {
        catches_up(Cluster::start_in_memory(3).await).await
    });
}

async fn catches_up(mut cluster: Cluster) {
    let leader = cluster.leader().await;
    let follower = *cluster.nodes.keys().find(|n| **n != leader).unwrap();
    cluster.halt(follower).await;
    let map = cluster.map(leader).clone();
    map.propose(server("s")).await.unwrap();
    // More entries than are kept after a snapshot. Sequential proposals are not batched.
    for i in 1..=2400 {
        let option = ServerOption::ClientCa(i.to_string());
        map.propose(Command::SetServerOption { server: "s".to_owned(), option }).await.unwrap();
    }
    let last = async |cluster: &Cluster| {
        cluster.map(follower).read_barrier().await.unwrap();
        let map = cluster.map(follower).watch().borrow().clone();
        map.servers.values().map(|server| server.client_ca.clone()).collect::<Vec<_>>()
    };
    cluster.restart(follower).await;
    assert_eq!(last(&cluster).await, ["2400"]);
    // The snapshot survives a restart.
    cluster.halt(follower).await;
    cluster.restart(follower).await;
    assert_eq!(last(&cluster).await, ["2400"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_burst_of_proposals_is_applied_once_each() {
    let cluster = Cluster::start(3).await;
    let map = cluster.map(NodeId(2));
    // More than the entries in flight can hold.
    futures::future::try_join_all((0..300).map(|i| map.propose(server(&format!("s{i}"))))).await.unwrap();
    map.read_barrier().await.unwrap();
    assert_eq!(map.watch().borrow().servers.len(), 300);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_is_elected_when_round_trips_exceed_the_first_poll_timeout() {
    let mut cluster = super::voters::three_led_by_the_first().await;
    cluster.links().poll_delay = Some(Duration::from_millis(100));
    cluster.halt(NodeId(1)).await;
    cluster.links().candidate = None;
    let leader = cluster.leader().await;
    cluster.map(leader).propose(server("after")).await.unwrap();
}
