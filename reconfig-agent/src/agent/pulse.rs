//! The little that the measurement of availability needs to know of local replicas. It is read many times a
//! second, so it costs no query.

use super::Agent;
use crate::instance::PostmasterState;
use quorate_clock::BootTime;
use quorate_model::disk::replica_disk;
use quorate_model::{DatabaseId, Lsn, ReplicaId};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, Default)]
pub struct ReplicaPulse {
    /// It is a primary whose instance answers.
    pub leads: bool,
    /// The replicas that are connected to it.
    pub followers: BTreeSet<ReplicaId>,
    pub is_disk_unwritable: bool,
    /// It is connected to a primary.
    pub is_streaming: bool,
    /// The highest flush position that the replica has reported as a standby.
    pub flushed: Lsn,
    /// When it last granted a primary a lease.
    pub granted_at: Option<BootTime>,
    /// See [`quorate_model::ReplicaDetails::quorum_wait_ms`].
    pub quorum_wait_ms: u64,
    /// See [`quorate_model::ReplicaDetails::commit_pause_ms`].
    pub commit_pause_ms: u64,
    /// See [`quorate_model::ReplicaDetails::backend_wait_ms`].
    pub backend_wait_ms: u64,
}

impl Agent {
    /// Whether a primary on this node has WAL that has waited for a quorum since an earlier sample.
    pub fn has_waiting_commits(&self) -> bool {
        self.replicas().iter().any(|replica| replica.progress_reading().quorum_wait_ms > 0)
    }

    /// Of each database's newest replica on this node.
    pub fn pulses(&self) -> BTreeMap<DatabaseId, ReplicaPulse> {
        let is_disk_unwritable = replica_disk(&self.0.host.disks()).is_some_and(|d| d.state.is_unwritable());
        let mut pulses = BTreeMap::new();
        for replica in self.replicas() {
            let runs = matches!(*replica.instance.process().borrow(), PostmasterState::Running { .. });
            let (leads, granted_at) = {
                let state = replica.state();
                (runs && state.leading.is_some(), state.granted_at)
            };
            let followers =
                if leads { self.0.upstreams.followers(replica.database) } else { BTreeSet::new() };
            let tunnel = replica.downstream.status();
            let progress = replica.progress_reading();
            let pulse = ReplicaPulse {
                leads,
                followers,
                is_disk_unwritable,
                is_streaming: tunnel.streaming.is_some(),
                flushed: tunnel.acknowledged,
                granted_at,
                quorum_wait_ms: progress.quorum_wait_ms,
                commit_pause_ms: progress.commit_pause_ms,
                backend_wait_ms: progress.backend_wait_ms,
            };
            pulses.insert(replica.database, pulse);
        }
        pulses
    }
}
