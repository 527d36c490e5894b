//! The steps that scenarios are written in.

use super::Played;
use crate::conditions::DiskFault;
use crate::pg::server::SimServer;
use crate::world::SimWorld;
use crate::{faults, trace};
use quorate_model::{Database, DatabaseId, Epoch, NodeId, Phase};
use quorate_transport::Service;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The longest wait for one step, milliseconds.
const STEP_LIMIT_MS: u64 = 30_000;

/// Why a scenario ended early.
pub enum Interrupted {
    /// The cluster took another course, or an oracle has found a violation.
    Missed,
    Io(std::io::Error),
}

/// A world, and where the replicas of its database were when the scenario began.
pub struct Stage<'a> {
    pub world: &'a mut SimWorld,
    pub database: DatabaseId,
    pub primary: NodeId,
    pub voters: [NodeId; 2],
    term: Epoch,
}

impl Stage<'_> {
    pub fn new(world: &mut SimWorld) -> Result<Stage<'_>, Interrupted> {
        let map = world.map();
        let record = map.databases.values().next().ok_or(Interrupted::Missed)?;
        let primary = record.primary_node().ok_or(Interrupted::Missed)?;
        let voters: Vec<NodeId> = record.current.voters.iter().filter_map(|r| record.node_of(*r)).collect();
        let mut voters: [NodeId; 2] = voters.try_into().map_err(|_| Interrupted::Missed)?;
        voters.rotate_left(world.dice.below(2) as usize);
        Ok(Stage { world, database: record.id, primary, voters, term: record.epoch.term() })
    }

    /// A node that had no replica.
    pub fn spare(&self) -> Option<NodeId> {
        self.world.ids().iter().copied().find(|n| *n != self.primary && !self.voters.contains(n))
    }

    pub fn record(&self) -> Option<Database> {
        self.world.map().databases.get(&self.database).cloned()
    }

    /// The record as one node knows it.
    pub fn record_at(&self, node: NodeId) -> Option<Database> {
        self.world.nodes[index(node)].live()?.view.borrow().databases.get(&self.database).cloned()
    }

    pub fn until(&mut self, done: impl Fn(&Self) -> bool) -> Played {
        self.within(STEP_LIMIT_MS, done)
    }

    pub fn within(&mut self, limit_ms: u64, done: impl Fn(&Self) -> bool) -> Played {
        let limit = self.world.now_ms + limit_ms;
        // The condition costs more than a step.
        while !(self.world.now_ms.is_multiple_of(10) && done(self)) {
            if self.world.now_ms >= limit || !self.world.has_no_failure() {
                return Err(Interrupted::Missed);
            }
            self.world.step().map_err(Interrupted::Io)?;
        }
        Ok(())
    }

    /// Lets a random time pass.
    pub fn pass(&mut self, least_ms: u64, most_ms: u64) -> Played {
        let end = self.world.now_ms + self.world.dice.between(least_ms, most_ms);
        self.until(|s| s.world.now_ms >= end)
    }

    pub fn until_primary_moved(&mut self) -> Played {
        self.until(|s| s.elected().is_some_and(|node| node != s.primary))
    }

    pub fn until_reelected(&mut self) -> Played {
        self.until(|s| s.elected().is_some())?;
        if self.elected() == Some(self.primary) { Ok(()) } else { Err(Interrupted::Missed) }
    }

    /// Since the scenario began.
    pub fn elections(&self) -> u64 {
        self.record().map_or(0, |record| record.epoch.primary - self.term.primary)
    }

    /// The primary's node, once an election has ended.
    fn elected(&self) -> Option<NodeId> {
        self.record().filter(|r| r.phase == Phase::Stable && r.epoch.term() > self.term)?.primary_node()
    }

    pub fn cut(&self, from: &[NodeId], to: &[NodeId]) {
        trace::note(&format!("FAULT nothing from {from:?} to {to:?}"));
        self.world.net.link_faults(|w| w.cut.extend(from.iter().flat_map(|a| to.iter().map(|b| (*a, *b)))));
    }

    /// These nodes reach each other and their clients, and no other node.
    pub fn isolate(&self, group: &[NodeId]) {
        let rest: Vec<NodeId> = self.world.ids().iter().copied().filter(|n| !group.contains(n)).collect();
        self.cut(group, &rest);
        self.cut(&rest, group);
    }

    pub fn reconnect(&self) {
        trace::note("all links work again");
        self.world.net.link_faults(|w| w.cut.clear());
    }

    pub fn block(&self, node: NodeId, service: Service) {
        trace::note(&format!("FAULT calls of {service:?} to {node} are lost"));
        self.world.net.link_faults(|w| w.blocked.insert((node, service)));
    }

    pub fn unblock(&self, node: NodeId, service: Service) {
        trace::note(&format!("calls of {service:?} reach {node} again"));
        self.world.net.link_faults(|w| w.blocked.remove(&(node, service)));
    }

    /// The node stays down until the heal phase.
    pub fn crash(&mut self, node: NodeId) {
        trace::note(&format!("FAULT {node} crashes"));
        self.world.crash(index(node), true);
    }

    pub fn lose_for_good(&mut self, node: NodeId) {
        self.crash(node);
        self.world.nodes[index(node)].is_gone = true;
    }

    pub fn restart(&mut self, node: NodeId) {
        self.world.nodes[index(node)].restart_at = Some(self.world.now_ms + 1);
    }

    /// As `RECOVER CLUSTER` does. The operator then forces the database's recovery, if it needs that.
    pub fn recover_map(&mut self, survivor: NodeId, lost: [NodeId; 2]) {
        trace::note(&format!("ORDER the map of {survivor} becomes the cluster's"));
        let node = &self.world.nodes[index(survivor)];
        if let Some(live) = node.live() {
            node.spawn(async move { drop(live.map.recover(lost.into()).await) });
        }
        trace::running(NodeId(0));
        self.world.operator.report_damage(self.database);
    }

    /// Whether the node runs, and Raft does not run on it.
    pub fn is_outside_map(&self, node: NodeId) -> bool {
        self.world.nodes[index(node)].live().is_some_and(|live| live.map.role_of(node) == "unknown")
    }

    pub fn stop_gracefully(&mut self, node: NodeId) {
        trace::note(&format!("FAULT {node} is stopped gracefully"));
        self.world.nodes[index(node)].stop_gracefully(STEP_LIMIT_MS);
        trace::running(NodeId(0));
    }

    /// The node restarts without its replica's data.
    pub fn lose_data(&mut self, node: NodeId) {
        trace::note(&format!("FAULT the replica on {node} loses its data"));
        let replicas = self.world.disks.on(node);
        faults::wipe(self.world, index(node), &replicas);
        self.world.nodes[index(node)].restart_at = Some(self.world.now_ms + self.world.dice.between(50, 300));
    }

    pub fn kill_postmaster(&mut self, node: NodeId) {
        let machine = &self.world.nodes[index(node)];
        for instance in machine.live().iter().flat_map(|live| live.registry.instances()) {
            let killed = machine.as_kernel(|| instance.kill(&mut self.world.dice, false));
            trace::running(NodeId(0));
            trace::note(&format!("FAULT postmaster on {node} killed: {killed}"));
        }
    }

    /// The postmaster hangs until the daemon ends it.
    pub fn hang_postmaster(&self, node: NodeId) -> Played {
        let machine = &self.world.nodes[index(node)];
        let instances = machine.live().ok_or(Interrupted::Missed)?.registry.instances();
        let hung = machine.as_kernel(|| instances.iter().any(|instance| instance.hang(false)));
        trace::running(NodeId(0));
        trace::note(&format!("FAULT postmaster on {node} stopped: {hung}"));
        if hung { Ok(()) } else { Err(Interrupted::Missed) }
    }

    /// Returns the standby's server, which must exit for the hang to end.
    pub fn hang_walreceiver(&self, node: NodeId) -> Option<Arc<SimServer>> {
        let instances = self.world.nodes[index(node)].live()?.registry.instances();
        let server = instances.first()?.server()?;
        trace::note(&format!("FAULT walreceiver on {node} stopped"));
        server.receiver_hangs.store(true, Ordering::SeqCst);
        Some(server)
    }

    pub fn set_all_disks(&self, fault: Option<DiskFault>) {
        trace::note(&format!("FAULT of all disks: {fault:?}"));
        self.world.nodes.iter().for_each(|node| node.set_disk_fault(fault));
    }
}

/// Nodes are numbered from 1.
fn index(node: NodeId) -> usize {
    node.0 as usize - 1
}
