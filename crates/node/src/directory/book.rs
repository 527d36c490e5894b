//! The addresses that nodes have announced. Pure.
//!
//! The partition map cannot be their source, because reading it takes the addresses of a majority. Only a node itself
//! numbers its announcements and a removal is final, so books can be merged in any order.

use quorate_model::{NodeId, PartitionMap};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Announcement {
    pub generation: u64,
    pub name: String,
    /// `host:port` of the peer port.
    pub address: String,
    /// The address is set by `advertise`, and so overrides the `peers` in other nodes' files.
    pub advertised: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressBook {
    pub nodes: BTreeMap<NodeId, Announcement>,
    pub removed: BTreeSet<NodeId>,
}

/// How to reach a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    pub name: String,
    pub address: String,
}

impl AddressBook {
    pub fn merge(&mut self, other: AddressBook) {
        for (node, announcement) in other.nodes {
            if self.nodes.get(&node).is_none_or(|known| known.generation < announcement.generation) {
                self.nodes.insert(node, announcement);
            }
        }
        self.removed.extend(other.removed);
        self.nodes.retain(|node, _| !self.removed.contains(node));
    }

    /// Makes this node's entry say `own`, in a generation above any other that has been seen. `own.generation` is the
    /// least to use: a time, so that a node that has lost its book rarely repeats a number.
    pub fn announce(&mut self, me: NodeId, own: &Announcement) {
        let known = self.nodes.get(&me);
        if known.is_none_or(|known| Announcement { generation: own.generation, ..known.clone() } != *own) {
            let generation = own.generation.max(known.map_or(0, |known| known.generation.saturating_add(1)));
            self.nodes.insert(me, Announcement { generation, ..own.clone() });
        }
    }

    /// Every node that is not removed. An advertised address comes first, then this node's file, which may know a
    /// route that the other node does not, then what a node listens on.
    pub fn addresses(
        &self,
        file: &BTreeMap<NodeId, NodeAddress>,
        map: &PartitionMap,
    ) -> BTreeMap<NodeId, NodeAddress> {
        let entry = |name: &str, address: &str| NodeAddress { name: name.into(), address: address.into() };
        let mut all: BTreeMap<_, _> = map.nodes.values().map(|n| (n.id, entry(&n.name, &n.peer))).collect();
        all.extend(file.clone());
        for (node, known) in
            self.nodes.iter().filter(|(node, known)| known.advertised || !file.contains_key(node))
        {
            all.insert(*node, entry(&known.name, &known.address));
        }
        all.retain(|node, _| !self.removed.contains(node));
        for (node, known) in &mut all {
            if let Some(record) = map.nodes.get(node) {
                known.name.clone_from(&record.name);
            }
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: NodeId = NodeId(1);

    fn at(address: &str, generation: u64, advertised: bool) -> Announcement {
        Announcement { generation, name: "n1".into(), address: address.into(), advertised }
    }

    fn book(announcement: Announcement) -> AddressBook {
        AddressBook { nodes: [(ONE, announcement)].into(), removed: BTreeSet::new() }
    }

    #[test]
    fn a_node_whose_clock_went_back_still_replaces_its_old_address() {
        let (mut own, mut other) = (AddressBook::default(), book(at("old:1", 900, true)));
        for _ in 0..2 {
            own.announce(ONE, &at("new:1", 5, true));
            other.merge(own.clone());
            own.merge(other.clone());
        }
        assert_eq!((&own, &other.nodes[&ONE]), (&other, &at("new:1", 901, true)));
    }

    #[test]
    fn only_an_advertised_address_overrides_the_file_and_a_removal_overrides_both() {
        let file = [(ONE, NodeAddress { name: "n1".into(), address: "relay:1".into() })].into();
        let address = |book: &AddressBook| book.addresses(&file, &PartitionMap::default()).remove(&ONE);
        assert_eq!(address(&book(at("own:1", 1, false))).unwrap().address, "relay:1");
        assert_eq!(address(&book(at("own:1", 1, true))).unwrap().address, "own:1");
        let mut removed = AddressBook { removed: [ONE].into(), ..AddressBook::default() };
        removed.merge(book(at("own:1", 2, true)));
        assert_eq!(address(&removed), None);
    }
}
