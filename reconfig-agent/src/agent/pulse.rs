//! The little that the measurement of availability needs to know of local replicas. It is read many times a
//! second, so it costs no query.

use super::Agent;
use super::disk::FULL_DETECTION_TIME;
use crate::instance::{Instance, PostmasterState};
use quorate_clock::BootTime;
use quorate_model::disk::replica_disk;
use quorate_model::{DatabaseId, DiskState, Lsn, ReplicaId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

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

    /// The databases whose commits keep pausing at a primary on this node.
    pub fn slow_databases(&self) -> BTreeSet<DatabaseId> {
        let slow = self.replicas().into_iter().filter(|replica| replica.progress_reading().is_slow);
        slow.map(|replica| replica.database).collect()
    }

    /// Of each database's newest replica on this node.
    pub fn pulses(&self) -> BTreeMap<DatabaseId, ReplicaPulse> {
        let disks = self.0.host.disks();
        let is_disk_unwritable = replica_disk(&disks).is_some_and(|disk| disk.state.is_unwritable());
        let is_disk_full = replica_disk(&disks).is_some_and(|disk| disk.state == DiskState::Full);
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
            // Commits have failed since before the full disk was confirmed.
            let full_for = if leads && is_disk_full { FULL_DETECTION_TIME } else { Duration::ZERO };
            // A postmaster that refuses logins may end before the meter's next sample.
            let refused_for = replica.instance.real().map_or(Duration::ZERO, Instance::refused_for);
            let pulse = ReplicaPulse {
                leads,
                followers,
                is_disk_unwritable,
                is_streaming: tunnel.streaming.is_some(),
                flushed: tunnel.acknowledged,
                granted_at,
                quorum_wait_ms: progress.quorum_wait_ms,
                commit_pause_ms: progress.commit_pause_ms.max(full_for.as_millis() as u64),
                backend_wait_ms: progress.backend_wait_ms.max(refused_for.as_millis() as u64),
            };
            pulses.insert(replica.database, pulse);
        }
        pulses
    }
}
