//! Disk faults: data loss, full disks and write errors.

use super::{Nemesis, Undo, victim};
use crate::conditions::DiskFault;
use crate::dice::SimRng;
use crate::trace;
use crate::world::SimWorld;
use quorate_model::{DatabaseId, NodeId, ReplicaId};

impl Nemesis {
    /// For a while, a node's disk is full or the daemon's own writes fail.
    pub(super) fn bad_disk(&mut self, world: &mut SimWorld, dice: &mut SimRng) -> Option<&'static str> {
        let &node = dice.pick(world.ids())?;
        let fault = if dice.chance(500) { DiskFault::Full } else { DiskFault::Failing };
        let lasts = dice.between(200, 8_000);
        trace::note(&format!("FAULT the disk of {node}: {fault:?} for {lasts} ms"));
        self.inject_disk_fault(world, vec![node], fault, lasts);
        Some(if fault == DiskFault::Full { "disk full" } else { "disk errors" })
    }

    /// Replicas have the same size, so their disks tend to fill together.
    pub(super) fn all_disks_full(&mut self, world: &mut SimWorld, dice: &mut SimRng) -> Option<&'static str> {
        let lasts = dice.between(1_000, 12_000);
        trace::note(&format!("FAULT all disks are full for {lasts} ms"));
        self.inject_disk_fault(world, world.ids().to_vec(), DiskFault::Full, lasts);
        Some("all disks full")
    }

    fn inject_disk_fault(&mut self, world: &SimWorld, nodes: Vec<NodeId>, fault: DiskFault, lasts: u64) {
        set_fault(world, &nodes, Some(fault));
        self.undo.push((world.now_ms + lasts, Undo::DiskFault(nodes)));
    }
}

pub(super) fn set_fault(world: &SimWorld, nodes: &[NodeId], fault: Option<DiskFault>) {
    world.nodes.iter().filter(|node| nodes.contains(&node.id)).for_each(|node| node.set_disk_fault(fault));
}

/// Deletes a replica's directory, provided that all acknowledged commits survive elsewhere. This includes the
/// time after a failover, before the database has all its replicas again.
pub(super) fn lose_disk(world: &mut SimWorld, dice: &mut SimRng) -> Option<&'static str> {
    let map = world.map();
    let spare: Vec<DatabaseId> =
        world.databases.iter().copied().filter(|d| world.can_spare_one(&map, *d)).collect();
    let &database = dice.pick(&spare)?;
    let record = map.databases.get(&database)?;
    let is_whole = world.is_healthy(&map, database);
    let replicas: Vec<_> = record.replicas.iter().map(|(id, r)| (*id, r.node)).collect();
    let &(replica, node) = dice.pick(&replicas)?;
    let at = world.nodes.iter().position(|n| n.id == node && n.is_up())?;
    trace::note(&format!("FAULT the disk of {replica} on {node} is lost"));
    wipe(world, at, &[replica]);
    world.nodes[at].restart_at = Some(world.now_ms + dice.between(50, 2_000));
    Some(if is_whole { "disk loss" } else { "disk loss after a failover" })
}

/// Crashes the node and empties these replicas' directories, including their promises.
pub fn wipe(world: &mut SimWorld, at: usize, replicas: &[ReplicaId]) {
    world.crash(at, true);
    let node = world.nodes[at].id;
    for replica in replicas {
        *world.disks.open(node, *replica).content() = Default::default();
        world.oracle.lost(*replica);
    }
}

/// Deletes all replicas of a node, if their databases are healthy. At most once per world, and only while all
/// nodes are up, the node also loses its copy of the map and has to rejoin.
pub(super) fn lose_disks_of_node(world: &mut SimWorld, dice: &mut SimRng) -> Option<&'static str> {
    let at = victim(world, dice)?;
    let node = world.nodes[at].id;
    let map = world.map();
    let replicas = world.disks.on(node);
    // Start from the disks, because the running nodes may have a stale map or none.
    let whole = replicas.iter().all(|replica| {
        let of = map.databases.values().find(|record| record.replicas.contains_key(replica));
        of.is_some_and(|record| world.is_healthy(&map, record.id))
    });
    if !whole || replicas.is_empty() {
        return None;
    }
    let all_are_up = world.nodes.iter().all(|n| n.live().is_some() && !n.is_stopping());
    let map_too = all_are_up && !world.has_lost_a_map && dice.chance(500);
    trace::note(&format!("FAULT the disks of {replicas:?} on {node} are lost (the map too: {map_too})"));
    wipe(world, at, &replicas);
    if map_too {
        world.has_lost_a_map = true;
        world.nodes[at].lose_map();
    }
    world.nodes[at].restart_at = Some(world.now_ms + dice.between(50, 4_000));
    Some(if map_too { "disk loss of a node, map too" } else { "disk loss of a node" })
}

/// Deletes two of a database's three replicas, which requires a forced recovery.
pub(super) fn lose_quorum(world: &mut SimWorld, dice: &mut SimRng) -> Option<&'static str> {
    let map = world.map();
    let whole: Vec<DatabaseId> =
        world.databases.iter().copied().filter(|d| world.is_healthy(&map, *d)).collect();
    let &database = dice.pick(&whole)?;
    let record = map.databases.get(&database)?;
    let mut replicas: Vec<(ReplicaId, NodeId)> =
        record.replicas.iter().map(|(id, r)| (*id, r.node)).collect();
    let up = |node: NodeId| world.nodes.iter().position(|n| n.id == node && n.is_up());
    // Most of the time the primary is among them.
    let spared = match dice.chance(200) {
        true => record.current.primary,
        false => *dice.pick(&record.current.voters.iter().copied().collect::<Vec<_>>())?,
    };
    replicas.retain(|(id, _)| *id != spared);
    let places: Vec<usize> = replicas.iter().filter_map(|(_, node)| up(*node)).collect();
    if places.len() != replicas.len() {
        return None;
    }
    trace::note(&format!("FAULT of {database} only {spared} is left; the disks of {replicas:?} are lost"));
    for ((replica, _), at) in replicas.into_iter().zip(places) {
        wipe(world, at, &[replica]);
        world.nodes[at].restart_at = Some(world.now_ms + dice.between(50, 2_000));
    }
    world.operator.report_damage(database);
    Some("quorum loss")
}
