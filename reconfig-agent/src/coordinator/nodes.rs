//! Tracks disks and down nodes. A node is down if the ring suspects it and the coordinator cannot
//! reach it.

use super::inbox::CoordinatorEvent;
use crate::decide::NodeDown;
use crate::protocol::{AgentRequest, AgentResponse, ask_disks};
use quorate_model::disk::replica_disk;
use quorate_model::{DiskReport, NodeId, PartitionMap};
use quorate_transport::{PeerNetwork, Service, decode, encode};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// A suspect that answers a call in this time is not down.
const CHECK_DEADLINE: Duration = Duration::from_millis(120);
/// The interval at which disk states are polled for placement.
const DISKS_EVERY: Duration = Duration::from_secs(5);
const DISKS_DEADLINE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct NodeMonitor {
    pub down: BTreeMap<NodeId, NodeDown>,
    pub disks: BTreeMap<NodeId, DiskReport>,
    checking: BTreeSet<NodeId>,
    disks_asked: Option<Instant>,
}

impl NodeMonitor {
    /// Pings a suspect, unless a ping is in flight.
    pub fn check(
        &mut self,
        node: NodeId,
        reporter: NodeId,
        silent_ms: u64,
        peers: &Arc<dyn PeerNetwork>,
        inbox: &mpsc::Sender<CoordinatorEvent>,
    ) {
        if !self.checking.insert(node) {
            return;
        }
        let (peers, inbox) = (peers.clone(), inbox.clone());
        tokio::spawn(async move {
            let answer = peers.call(node, Service::Agent, encode(&AgentRequest::Ping), CHECK_DEADLINE).await;
            let answered = answer.is_ok_and(|a| decode::<AgentResponse>(&a).is_ok());
            // Fails only if the actor has stopped.
            let _ = inbox.send(CoordinatorEvent::Checked { node, reporter, silent_ms, answered }).await;
        });
    }

    pub fn checked(&mut self, node: NodeId, reporter: NodeId, silent_ms: u64, answered: bool, now_ms: u64) {
        self.checking.remove(&node);
        if answered {
            if self.down.remove(&node).is_some() {
                tracing::info!(%node, "the node answers again");
            }
            return;
        }
        self.down.entry(node).or_insert_with(|| {
            tracing::warn!(%node, %reporter, silent_ms, "the node is down");
            NodeDown { since_ms: now_ms, reported_by: reporter, silent_ms }
        });
    }

    /// Polls the disks of all nodes, if that is due.
    pub fn ask_disks(
        &mut self,
        map: Arc<PartitionMap>,
        peers: &Arc<dyn PeerNetwork>,
        inbox: &mpsc::Sender<CoordinatorEvent>,
    ) {
        if self.disks_asked.is_some_and(|asked| asked.elapsed() < DISKS_EVERY) {
            return;
        }
        self.disks_asked = Some(Instant::now());
        let (peers, inbox) = (peers.clone(), inbox.clone());
        tokio::spawn(async move {
            let reports = ask_disks(peers.as_ref(), &map, DISKS_DEADLINE).await;
            let disks =
                reports.into_iter().filter_map(|(node, disks)| Some((node, replica_disk(&disks)?.clone())));
            // Fails only if the actor has stopped.
            let _ = inbox.send(CoordinatorEvent::Disks(disks.collect())).await;
        });
    }

    pub fn mark_up(&mut self, node: NodeId) {
        if self.down.remove(&node).is_some() {
            tracing::info!(%node, "the node is back");
        }
    }
}
