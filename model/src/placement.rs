//! Places new replicas in different fault domains, on nodes that have the database's PostgreSQL major. It
//! prefers matching collations, then free disk space, then the lowest load.

use crate::postgres::TESTED_MAJORS;
use crate::{Database, NodeId, PartitionMap, Phase};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Too few nodes are usable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{needed} nodes in different fault domains are needed, {found} are usable")]
pub struct PlacementError {
    pub needed: usize,
    pub found: usize,
}

/// The number of replicas and of primaries on each node.
fn loads(map: &PartitionMap) -> BTreeMap<NodeId, (usize, usize)> {
    let mut loads: BTreeMap<NodeId, (usize, usize)> = map.nodes.keys().map(|n| (*n, (0, 0))).collect();
    for database in map.databases.values() {
        for (id, replica) in &database.replicas {
            let load = loads.entry(replica.node).or_default();
            load.0 += 1;
            load.1 += usize::from(*id == database.current.primary);
        }
    }
    loads
}

/// Chooses `copies` usable nodes in different fault domains for a new database, the primary's first: fewest
/// primaries for the primary, fewest replicas for the others; ties go to the lowest id. `scarce` ones, whose disks are
/// nearly full, come after all others.
pub fn place_database(
    map: &PartitionMap,
    usable: &BTreeSet<NodeId>,
    scarce: &BTreeSet<NodeId>,
    copies: usize,
) -> Result<Vec<NodeId>, PlacementError> {
    spread(map, usable, copies, |node| scarce.contains(&node))
}

/// Chooses a tested major for a new database, and nodes as [`place_database`] does among those that offer it. The major
/// that most nodes prefer wins, then the newest. As many copies as possible get the primary's collations.
pub fn place_on_tested_major(
    map: &PartitionMap,
    usable: &BTreeSet<NodeId>,
    scarce: &BTreeSet<NodeId>,
    copies: usize,
) -> Option<(u32, Vec<NodeId>)> {
    let loads = loads(map);
    let offered = |node: &NodeId| map.offered_majors(*node).unwrap_or_default();
    let mut choices = Vec::new();
    for major in TESTED_MAJORS {
        let able: BTreeSet<NodeId> = usable.iter().copied().filter(|n| offered(n).contains(&major)).collect();
        let preferring = able.iter().filter(|n| offered(n).first() == Some(&major)).count();
        for collations in able.iter().map(|n| map.node_collations(*n, major)).collect::<BTreeSet<_>>() {
            let differs = |node| map.node_collations(node, major) != collations;
            let Ok(nodes) = spread(map, &able, copies, |n| (differs(n), scarce.contains(&n))) else {
                continue;
            };
            let cost = (
                nodes.iter().filter(|n| differs(**n)).count(),
                nodes.iter().filter(|n| scarce.contains(n)).count(),
                nodes.iter().map(|n| loads[n].0).sum::<usize>(),
            );
            choices.push((Reverse((preferring, major)), cost, nodes));
        }
    }
    choices.into_iter().min().map(|(Reverse((_, major)), _, nodes)| (major, nodes))
}

/// One node of each fault domain, by least `penalty` and then by least load.
fn spread<P: Ord>(
    map: &PartitionMap,
    usable: &BTreeSet<NodeId>,
    copies: usize,
    penalty: impl Fn(NodeId) -> P,
) -> Result<Vec<NodeId>, PlacementError> {
    let loads = loads(map);
    let candidates: Vec<NodeId> =
        map.nodes.keys().copied().filter(|n| usable.contains(n) && !map.is_leaving(*n)).collect();
    let mut chosen = Vec::new();
    let mut domains = BTreeSet::new();
    while chosen.len() < copies {
        let next = candidates
            .iter()
            .copied()
            .filter(|n| !chosen.contains(n) && !domains.contains(&map.nodes[n].fault_domain))
            .min_by_key(|n| {
                let (replicas, primaries) = loads[n];
                let load = if chosen.is_empty() { (primaries, replicas) } else { (replicas, primaries) };
                (penalty(*n), load, *n)
            });
        match next {
            Some(node) => {
                domains.insert(map.nodes[&node].fault_domain.clone());
                chosen.push(node);
            }
            None => return Err(PlacementError { needed: copies, found: chosen.len() }),
        }
    }
    Ok(chosen)
}

/// Chooses the node for one more replica of `database`: usable, without a replica of it, and in a fault domain
/// that none of the `kept` replicas' nodes is in. `scarce` ones as in [`place_database`].
pub fn place_replica(
    map: &PartitionMap,
    usable: &BTreeSet<NodeId>,
    scarce: &BTreeSet<NodeId>,
    database: &Database,
    kept: &BTreeSet<NodeId>,
) -> Option<NodeId> {
    let loads = loads(map);
    let domains: BTreeSet<&str> =
        kept.iter().filter_map(|n| map.nodes.get(n)).map(|n| n.fault_domain.as_str()).collect();
    map.nodes
        .values()
        .filter(|n| usable.contains(&n.id) && !domains.contains(n.fault_domain.as_str()))
        .filter(|n| database.replicas_on(n.id).next().is_none() && !map.is_leaving(n.id))
        .map(|n| n.id)
        .filter(|n| map.missing_major(database.id, *n).is_none())
        .min_by_key(|n| (map.collation_mismatch(database, *n).is_some(), scarce.contains(n), loads[n], *n))
}

/// The warning for a database that has lost a replica, or would lose one with an unusable node, and has no node for
/// another.
pub fn lack_of_place(map: &PartitionMap, usable: &BTreeSet<NodeId>, database: &Database) -> Option<String> {
    let nodes = database.copies().filter_map(|id| database.node_of(id));
    let kept: BTreeSet<NodeId> = nodes.filter(|node| usable.contains(node)).collect();
    let is_short = kept.len() < database.copies as usize && database.phase != Phase::Dropping;
    (is_short && place_replica(map, usable, &BTreeSet::new(), database, &kept).is_none()).then(|| {
        let domains: BTreeSet<&str> =
            kept.iter().filter_map(|n| map.nodes.get(n)).map(|n| n.fault_domain.as_str()).collect();
        let major = map.database_major(database.id).map(|major| format!(" with PostgreSQL {major}"));
        format!(
            "{} of {} replicas, and no place for another: it needs a running node{} outside the fault domains {}",
            kept.len(),
            database.copies,
            major.unwrap_or_default(),
            Vec::from_iter(domains).join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, NodeRecord};

    /// Nodes 1, 2, … in these fault domains.
    fn cluster(domains: &[&str]) -> PartitionMap {
        let mut map = PartitionMap::default();
        for (id, domain) in (1..).zip(domains) {
            let record = NodeRecord { fault_domain: (*domain).to_owned(), ..NodeRecord::sample(NodeId(id)) };
            map.apply(Command::RegisterNode(record)).unwrap();
        }
        map
    }

    fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    fn placed(map: &PartitionMap, scarce: &[u64]) -> BTreeSet<NodeId> {
        let usable = map.nodes.keys().copied().collect();
        place_database(map, &usable, &nodes(scarce), 3).unwrap().into_iter().collect()
    }

    #[test]
    fn a_lost_replica_without_a_free_fault_domain_is_warned_of() {
        let mut map = cluster(&["a", "b", "c", "a"]);
        map.apply(Command::CreateServer { name: "s".into(), admin: "a".into(), verifier: "x".into() })
            .unwrap();
        let placement = nodes(&[1, 2, 3]).into_iter().collect();
        map.apply(Command::CreateDatabase { server: "s".into(), name: "d".into(), placement, now_ms: 0 })
            .unwrap();
        let warning = |usable| lack_of_place(&map, &nodes(usable), map.databases.values().next().unwrap());
        assert_eq!(warning(&[1, 2, 3]), None);
        assert_eq!(warning(&[2, 3, 4]), None);
        assert!(warning(&[1, 2, 4]).unwrap().ends_with("outside the fault domains a, b"));
    }

    #[test]
    fn a_disk_that_is_nearly_full_is_taken_only_where_there_is_no_other() {
        let map = cluster(&["a", "b", "c", "d"]);
        assert_eq!(placed(&map, &[]), nodes(&[1, 2, 3]));
        assert_eq!(placed(&map, &[2]), nodes(&[1, 3, 4]));
        assert_eq!(placed(&map, &[2, 3]), nodes(&[1, 2, 4]));
        // Fault domains go first.
        let map = cluster(&["a", "b", "c", "a"]);
        assert_eq!(placed(&map, &[1]), nodes(&[2, 3, 4]));
        assert_eq!(placed(&map, &[2]), nodes(&[1, 2, 3]));
    }
}
