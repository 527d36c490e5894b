//! What a coordinator knows about the cluster: the map, the nodes' reports and its own claims.

pub mod troubles;

use super::timers::Timers;
use quorate_model::settings::RECOVERY_TIME;
use quorate_model::{
    Database, DiskReport, Epoch, GateReport, InstanceRole, NodeFault, NodeId, NodeVerdicts, OperationId,
    PartitionMap, ReplicaDetails, ReplicaId, ReplicaReport, RunState, SettingOwner, Wraparound,
};
use std::collections::BTreeMap;
use troubles::TroubleCache;

/// Overload only delays the response to silence, because a machine may also fail while all are slow.
const OVERLOAD_PATIENCE_MS: u64 = 10_000;

/// A replica's last report and its arrival time, in the coordinator's monotonic milliseconds.
#[derive(Clone, Debug)]
pub struct LastReport {
    pub report: ReplicaReport,
    pub at_ms: u64,
    /// Since when it has been continuously unhealthy, or on a node that fails its verdict.
    pub unhealthy_since_ms: Option<u64>,
    /// The last term in which it reported an open gate. This reveals a restart between two reports.
    pub last_open_term: Option<Epoch>,
}

/// A node that the ring suspects and the coordinator cannot reach.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeDown {
    pub since_ms: u64,
    pub reported_by: NodeId,
    /// How long it had been silent when it was reported.
    pub silent_ms: u64,
}

pub struct ClusterView<'a> {
    pub me: NodeId,
    /// Monotonic milliseconds of the coordinator.
    pub now_ms: u64,
    /// Unix milliseconds, for display and for the replacement timer.
    pub unix_ms: u64,
    /// Since when this node leads.
    pub leading_since_ms: u64,
    pub map: &'a PartitionMap,
    pub down: &'a BTreeMap<NodeId, NodeDown>,
    pub verdicts: &'a NodeVerdicts,
    /// The disk for replicas of each node that has told.
    pub disks: &'a BTreeMap<NodeId, DiskReport>,
    pub reports: &'a BTreeMap<ReplicaId, LastReport>,
    pub timers: &'a Timers,
    /// Operations claimed since this node became leader. It acts for no others.
    pub claims: &'a BTreeMap<OperationId, OperationClaim>,
    pub troubles: TroubleCache,
}

/// A coordinator's ownership of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct OperationClaim {
    pub attempt: u32,
    /// The time of the claim by the coordinator's monotonic clock. Time limits count from here, because
    /// clocks of different nodes are not compared.
    pub since_ms: u64,
}

/// A replica's health as its coordinator sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaHealth {
    Healthy,
    Unhealthy { reason: String, reported_by: Option<NodeId> },
    Unknown,
}

impl ClusterView<'_> {
    pub fn report(&self, replica: ReplicaId) -> Option<&ReplicaReport> {
        let latest = self.reports.get(&replica)?;
        (self.now_ms.saturating_sub(latest.at_ms) <= self.timers.report_stale).then_some(&latest.report)
    }

    /// Why the replica's node fails its verdict.
    pub fn node_fault(&self, database: &Database, replica: ReplicaId) -> Option<NodeFault> {
        self.verdicts.fault(database.node_of(replica)?)
    }

    /// Whether a cut between two nodes explains why the replica seems lost.
    pub fn is_cut_off(&self, database: &Database, replica: ReplicaId) -> bool {
        let Some(node) = database.node_of(replica) else { return false };
        let is_cut_from = |other| self.verdicts.fault(other) == Some(NodeFault::Cut { peer: node });
        matches!(self.verdicts.fault(node), Some(NodeFault::Cut { .. }))
            || is_cut_from(self.me)
            || database.primary_node().is_some_and(is_cut_from)
    }

    /// By how many milliseconds overload extends a wait for a primary's answer.
    pub(super) fn overload_patience(&self) -> u64 {
        if self.verdicts.is_overloaded { OVERLOAD_PATIENCE_MS } else { 0 }
    }

    /// A standby on a node that fails its verdict is unhealthy, unless it runs and commits need it.
    pub fn health(&self, database: &Database, replica: ReplicaId) -> ReplicaHealth {
        let health = self.instance_health(database, replica);
        if self.node_fault(database, replica).is_none() || replica == database.current.primary {
            return health;
        }
        match health {
            ReplicaHealth::Unhealthy { .. } => health,
            ReplicaHealth::Healthy if !self.has_sound_quorum(database) => health,
            _ => ReplicaHealth::Unhealthy {
                reason: format!("the node of {replica} is faulty"),
                reported_by: Some(self.me),
            },
        }
    }

    /// Whether enough voters on sound nodes are left. Of a database that follows another region, any replica counts.
    fn has_sound_quorum(&self, database: &Database) -> bool {
        let is_sound = |replica: &ReplicaId| {
            self.node_fault(database, *replica).is_none()
                && !matches!(self.instance_health(database, *replica), ReplicaHealth::Unhealthy { .. })
        };
        let counted =
            database.copies().filter(|r| database.is_following() || database.current.voters.contains(r));
        counted.filter(is_sound).count() >= database.current.k as usize
    }

    /// A replica's health, regardless of its node's verdict.
    pub fn instance_health(&self, database: &Database, replica: ReplicaId) -> ReplicaHealth {
        let Some(node) = database.node_of(replica) else {
            return ReplicaHealth::Unhealthy { reason: format!("{replica} is gone"), reported_by: None };
        };
        if let Some(down) = self.down.get(&node) {
            let name = self.map.nodes.get(&node).map_or("?", |n| n.name.as_str());
            return ReplicaHealth::Unhealthy {
                reason: format!("node {name} was silent for {} ms", down.silent_ms),
                reported_by: Some(down.reported_by),
            };
        }
        let Some(report) = self.report(replica) else { return ReplicaHealth::Unknown };
        let because = |what: String| ReplicaHealth::Unhealthy { reason: what, reported_by: Some(node) };
        match &report.run {
            RunState::Running => ReplicaHealth::Healthy,
            RunState::Stopped(why) => because(format!("postmaster of {replica} stopped: {why}")),
            RunState::Failed(why) => because(format!("{replica} failed: {why}")),
            RunState::Impaired(why) => because(format!("{replica} is impaired: {why}")),
            RunState::Hung => because(format!("postmaster of {replica} does not answer")),
            RunState::Divergent => because(format!("{replica} is divergent")),
            RunState::Rewinding => because(format!("{replica} is being rewound")),
            RunState::Starting => because(format!("{replica} is starting")),
            RunState::Absent | RunState::Building => because(format!("{replica} has no data yet")),
        }
    }

    /// For how many milliseconds a replica has been unhealthy.
    pub fn unhealthy_for(&self, database: &Database, replica: ReplicaId) -> u64 {
        let by_node = database.node_of(replica).and_then(|n| self.down.get(&n)).map(|d| d.since_ms);
        let by_report = self.reports.get(&replica).and_then(|h| h.unhealthy_since_ms);
        let since = match (by_node, by_report) {
            (Some(a), Some(b)) => a.min(b),
            (Some(a), None) | (None, Some(a)) => a,
            (None, None) => self.reports.get(&replica).map_or(self.leading_since_ms, |h| h.at_ms),
        };
        self.now_ms.saturating_sub(since.max(self.leading_since_ms))
    }

    /// How many milliseconds ago one of the replicas last waited in its node's work queue, or advanced in that work;
    /// `u64::MAX` if none did. No time limit counts more than this.
    pub fn since_progress(&self, replicas: impl IntoIterator<Item = ReplicaId>) -> u64 {
        let of_replica = |replica| {
            let last = self.reports.get(&replica)?;
            Some(
                last.report.details.since_progress_ms?.saturating_add(self.now_ms.saturating_sub(last.at_ms)),
            )
        };
        replicas.into_iter().filter_map(of_replica).min().unwrap_or(u64::MAX)
    }

    /// Whether a replica reports that it has failed or is divergent.
    pub fn is_failed_or_divergent(&self, replica: ReplicaId) -> bool {
        matches!(self.report(replica).map(|r| &r.run), Some(RunState::Failed(_) | RunState::Divergent))
    }

    /// Whether a standby follows this term's primary closely enough to vote.
    pub fn is_ready(&self, database: &Database, replica: ReplicaId) -> bool {
        self.health(database, replica) == ReplicaHealth::Healthy
            && !database.is_barred(replica)
            && self.report(replica).is_some_and(|r| {
                r.role == InstanceRole::Standby
                    && r.streaming.is_some_and(|e| e.same_term(database.epoch))
                    && r.lag_bytes <= self.timers.learner_lag_bytes
            })
    }

    /// Whether a learner is ready, and could be promoted within `recovery_time`. Until its rate is measured, it is not.
    pub fn has_caught_up(&self, database: &Database, replica: ReplicaId) -> bool {
        let limit_s = self.map.limit_setting(database, &RECOVERY_TIME);
        let is_late = self.report(replica).zip(limit_s).is_some_and(|(report, limit_s)| {
            let ReplicaDetails { replay_lag_ms, replay_lag_bytes, replay_rate, .. } = report.details;
            replay_lag_ms > 0
                && replay_lag_bytes > replay_rate.saturating_mul(limit_s).max(self.timers.learner_lag_bytes)
        });
        let awaits_anchor = self
            .report(replica)
            .is_some_and(|report| report.details.lacks_anchor && !report.details.anchor_fails);
        self.is_ready(database, replica) && !is_late && !awaits_anchor
    }

    /// Whether its promotion would lose the consumers' slots.
    pub fn lacks_anchor(&self, replica: ReplicaId) -> bool {
        self.report(replica).is_some_and(|report| report.details.lacks_anchor)
    }

    /// How long the replica needs to replay its WAL.
    pub fn replay_lag_ms(&self, replica: ReplicaId) -> u64 {
        self.report(replica).map_or(0, |report| report.details.replay_lag_ms)
    }

    /// Whether its promotion would have to wait for its replay.
    pub fn lags(&self, replica: ReplicaId) -> bool {
        self.replay_lag_ms(replica) > self.timers.replay_lag
    }

    /// The voter that a switchover without a target goes to: a ready one, if possible sound, with the database's
    /// collations, on a node that is not drained, and without a lag.
    pub fn successor(&self, database: &Database) -> Option<ReplicaId> {
        let ready = database.current.voters.iter().copied().filter(|r| self.is_ready(database, *r));
        ready.min_by_key(|r| {
            let differs = |node| self.map.collation_mismatch(database, node).is_some();
            database.node_of(*r).map(|node| {
                (
                    self.map.is_damaged(database, *r),
                    differs(node),
                    self.map.drain_goal(node).is_some(),
                    self.lags(*r),
                )
            })
        })
    }

    /// Whether another primary could write its epoch row.
    pub fn has_ids_for_election(&self, database: &Database) -> bool {
        let wraparound =
            self.report(database.current.primary).and_then(|report| report.details.wraparound.as_ref());
        wraparound.is_none_or(|near| near.ids_left > Wraparound::ELECTION_LIMIT)
    }

    /// Whether a primary that still answers may be moved without an operator's order.
    pub(super) fn may_move_primary(&self, database: &Database) -> bool {
        !self.map.is_failover_suspended(SettingOwner::Database(database))
            && self.has_ids_for_election(database)
    }

    pub fn is_gate_open(&self, database: &Database) -> bool {
        self.report(database.current.primary)
            .is_some_and(|r| matches!(r.gate, GateReport::Open(e) if e.same_term(database.epoch)))
    }

    /// Nodes that may get new replicas.
    pub fn usable_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.map.nodes.keys().copied().filter(|n| self.is_usable(*n))
    }

    /// Whether a node is up and passes its verdict.
    pub fn is_usable(&self, node: NodeId) -> bool {
        !self.down.contains_key(&node) && self.verdicts.fault(node).is_none()
    }
}
