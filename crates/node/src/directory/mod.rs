//! Which nodes exist and where they are, for the transport and the ring.
//!
//! A member is its id. Names are resolved here, in the background, so that no failover waits for a resolver.

pub mod book;
pub mod stored;

use crate::address;
use crate::config::Config;
use book::{AddressBook, Announcement, NodeAddress};
use parking_lot::Mutex;
use quorate_model::{NodeId, PartitionMap};
use quorate_ring::Ring;
use quorate_transport::Peers;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use stored::StoredMembers;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub struct Directory {
    me: NodeId,
    own: Announcement,
    listen: SocketAddr,
    file: BTreeMap<NodeId, NodeAddress>,
    peers: Arc<Peers>,
    state: Mutex<DirectoryState>,
    changes: watch::Sender<()>,
    /// Cancelled when this node learns that it was removed from the cluster.
    pub removed: CancellationToken,
}

#[derive(Default)]
struct DirectoryState {
    stored: StoredMembers,
    map: Arc<PartitionMap>,
    /// What `changes` last announced.
    announced: (StoredMembers, BTreeMap<NodeId, NodeAddress>),
    ring: Option<Ring>,
    /// What the ring was last told.
    in_ring: BTreeMap<NodeId, Option<SocketAddr>>,
}

impl Directory {
    /// Tells the transport what the configuration says.
    pub fn new(config: &Config, peers: Arc<Peers>, now_ms: u64) -> Arc<Directory> {
        let (name, address) = (config.name.clone(), config.peer_address().to_string());
        let entry = |name: &str, address: &str| NodeAddress { name: name.into(), address: address.into() };
        let directory = Directory {
            me: NodeId(config.id),
            own: Announcement { generation: now_ms, name, address, advertised: config.advertise.is_some() },
            listen: config.listen.peer,
            file: config
                .peers
                .iter()
                .filter_map(|p| Some((NodeId(p.id), entry(&p.name, &p.address()?.to_string()))))
                .collect(),
            peers,
            state: Mutex::default(),
            changes: watch::Sender::default(),
            removed: CancellationToken::new(),
        };
        directory.change(|state| state.stored.cluster_name.clone_from(&config.cluster_name));
        Arc::new(directory)
    }

    /// Takes over what an earlier run has stored.
    pub fn restore(&self, stored: StoredMembers) {
        self.change(|state| (state.stored.book, state.stored.resolved) = (stored.book, stored.resolved));
    }

    pub fn attach(&self, ring: Ring) {
        self.change(|state| (state.ring, state.in_ring) = (Some(ring), BTreeMap::new()));
    }

    pub fn follow(&self, map: Arc<PartitionMap>) {
        self.change(|state| {
            let removed = map.roster.removed.clone();
            state.stored.book.merge(AddressBook { removed, ..AddressBook::default() });
            if let Some(cluster) = map.cluster {
                state.stored.cluster = Some(cluster.to_string());
            }
            state.map = map;
        });
    }

    pub fn merge(&self, book: AddressBook) {
        self.change(|state| state.stored.book.merge(book));
    }

    /// Changes with [`Directory::stored`] and [`Directory::addresses`].
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    pub fn stored(&self) -> StoredMembers {
        self.state.lock().stored.clone()
    }

    pub fn announcement(&self) -> Announcement {
        self.state.lock().stored.book.nodes.get(&self.me).unwrap_or(&self.own).clone()
    }

    /// Where this node reaches its own peer port.
    pub fn own_port(&self) -> SocketAddr {
        address::local(self.listen)
    }

    pub fn is_removed(&self, node: NodeId) -> bool {
        self.state.lock().stored.book.removed.contains(&node)
    }

    pub fn knows(&self, node: NodeId) -> bool {
        self.peers.knows(node)
    }

    /// Every node, this one included.
    pub fn addresses(&self) -> BTreeMap<NodeId, NodeAddress> {
        let state = self.state.lock();
        state.stored.book.addresses(&self.file, &state.map)
    }

    /// Resolves an address anew, for the transport and the ring too. If that fails, its last result serves.
    pub async fn resolve(&self, address: &str) -> io::Result<SocketAddr> {
        if let Ok(literal) = address.parse() {
            return Ok(literal);
        }
        match address::resolve(address, self.listen.ip()).await {
            Ok(found) => {
                self.change(|state| _ = state.stored.resolved.insert(address.to_owned(), found));
                Ok(found)
            }
            Err(error) => self.state.lock().stored.resolved.get(address).copied().ok_or(error),
        }
    }

    /// Passes the result on under the lock, so that an older one cannot overtake it.
    fn change(&self, change: impl FnOnce(&mut DirectoryState)) {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        change(state);
        self.pass_on(state);
        let now = (state.stored.clone(), state.stored.book.addresses(&self.file, &state.map));
        if now != state.announced {
            state.announced = now;
            self.changes.send_replace(());
        }
    }

    /// Tells the transport and the ring.
    fn pass_on(&self, state: &mut DirectoryState) {
        let StoredMembers { book, resolved, .. } = &mut state.stored;
        if book.removed.contains(&self.me) {
            return self.removed.cancel();
        }
        book.announce(self.me, &self.own);
        let addresses = book.addresses(&self.file, &state.map);
        resolved.retain(|name, _| addresses.values().any(|known| known.address == *name));
        let locate = |node: NodeId, address: &str| match node == self.me {
            true => Some(self.own_port()),
            false => address.parse().ok().or_else(|| resolved.get(address).copied()),
        };
        let mut located = BTreeMap::new();
        for (node, NodeAddress { address, .. }) in addresses {
            let found = locate(node, &address);
            self.peers.set_address(node, found.map_or(address, |found| found.to_string()));
            located.insert(node, found);
        }
        book.removed.iter().for_each(|node| self.peers.shut_out(*node));
        if let Some(ring) = &state.ring {
            ring.set_all_relay(!state.map.nodes.is_empty());
        }
        if let Some(ring) = state.ring.as_ref().filter(|_| located != state.in_ring) {
            ring.set_nodes(located.clone());
            state.in_ring = located;
        }
    }
}
