//! A replica's promise and role, and what they allow, as a pure state machine.
//!
//! Orders, reconcilers, the simulator and the model checker all use [`FencingState`]. The agent calls it
//! under the replica's state lock and performs the I/O.
//!
//! A promise never decreases (safety:one-primary). A replica leads only in the term that it last promised. It
//! grants no lease to an older term, and none while it leads.

use crate::decide::OrderError;
use crate::tunnel::Route;
use quorate_clock::BootTime;
use quorate_model::{Database, Epoch, InstanceRole, Phase, ReplicaId, ReplicaState, RunState};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a former primary stays down while it is not known to be needed.
const SHORT_RESTART_DELAY: Duration = Duration::from_millis(200);
/// The delay while its successor's quorum does not include it.
const LONG_RESTART_DELAY: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FencingState {
    /// Takes effect before it is on disk: see [`FencingState::begin_promise`].
    promise: Epoch,
    /// The promise on disk. Only this may be acknowledged.
    durable: Epoch,
    pub role: InstanceRole,
    /// The term in which this replica is primary and may have its gate opened.
    pub leading: Option<Epoch>,
    /// The term in which this instance was promoted to its present timeline.
    pub promoted_in: Option<Epoch>,
    /// The running postmaster was asked to promote, and the result is unknown. It may finish even after an error.
    promoting: bool,
    /// The term whose history this replica's WAL was found to be a prefix of.
    pub validated: Option<Epoch>,
    /// A lease granted to the primary by this node runs at most until then.
    pub granted_until: BootTime,
    /// Leases granted to this replica, by voters, in the term of `leading`.
    pub grants: BTreeMap<ReplicaId, BootTime>,
    pub run: RunState,
    /// Stopped on purpose by a switchover; stays so until another primary is elected.
    pub retired: bool,
    /// The newest record from which this primary took its standbys and voters. It detects stale orders and
    /// maps within a term, which the promise cannot.
    membership_epoch: Epoch,
}

/// What the agent must do for a fence after the promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FenceEffect {
    /// The replica led an older term: first hold its gate and drop its lease.
    pub hold_gate: bool,
    /// Close the tunnels. False if the fence arrives after its own term's promotion or attachment, because
    /// nothing would reopen those tunnels.
    pub cut: bool,
    pub role: InstanceRole,
    /// How long a lease that this node granted may still run, nanoseconds.
    pub lease_left: u64,
}

/// What a running instance must do to match the map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaTask {
    Nothing,
    /// A primary: these may replicate from it.
    Admit(BTreeSet<ReplicaId>),
    /// A primary that was replaced.
    Demote,
    /// A standby: attach to this primary after a check of its history.
    Follow(Route),
    /// Its WAL diverged and the map has recorded its floor: rewind from this primary.
    Rewind(Route),
}

impl FencingState {
    /// `granted_until` must cover leases granted before the daemon restarted, which are not stored.
    pub fn new(promise: Epoch, granted_until: BootTime) -> FencingState {
        FencingState {
            promise,
            durable: promise,
            role: InstanceRole::Unknown,
            leading: None,
            promoted_in: None,
            promoting: false,
            validated: None,
            granted_until,
            grants: BTreeMap::new(),
            run: RunState::Absent,
            retired: false,
            membership_epoch: Epoch::default(),
        }
    }

    pub fn promise(&self) -> Epoch {
        self.promise
    }

    /// Returns the term to persist before calling [`FencingState::promise_persisted`], or `None` if it is
    /// already durable. An older epoch fails with the current promise.
    ///
    /// Older epochs are refused from now on. If the write fails, the promise is not acknowledged but binds
    /// until the daemon restarts.
    pub fn begin_promise(&mut self, epoch: Epoch) -> Result<Option<Epoch>, Epoch> {
        let term = epoch.term();
        if term < self.promise {
            return Err(self.promise);
        }
        self.promise = term;
        Ok((term > self.durable).then_some(term))
    }

    /// Records that the promise is on disk. Fails if a newer one was begun meanwhile.
    pub fn promise_persisted(&mut self, term: Epoch) -> Result<(), Epoch> {
        self.durable = self.durable.max(term);
        if self.promise > term { Err(self.promise) } else { Ok(()) }
    }

    /// Fails if a newer term is promised.
    pub fn check_epoch(&self, replica: ReplicaId, epoch: Epoch) -> Result<(), OrderError> {
        if self.promise > epoch.term() {
            return Err(OrderError::Promised { replica, promise: self.promise });
        }
        Ok(())
    }

    /// Accepts the membership of `epoch` unless a newer one was accepted. A delayed order must not make
    /// removed voters count again (safety:record-before-count, safety:cut-before-uncount).
    pub fn accept_membership(&mut self, replica: ReplicaId, epoch: Epoch) -> Result<(), OrderError> {
        self.check_epoch(replica, epoch)?;
        if epoch < self.membership_epoch {
            return Err(OrderError::Overtaken { replica, by: self.membership_epoch });
        }
        self.membership_epoch = epoch;
        Ok(())
    }

    /// Stops following or leading any term older than `epoch`, which is already promised.
    pub fn fence(&mut self, epoch: Epoch, now: BootTime) -> FenceEffect {
        let cut = self.validated < Some(epoch.term());
        if cut {
            self.validated = None;
        }
        let hold_gate = self.leading.is_some_and(|led| led < epoch.term());
        if hold_gate {
            self.leading = None;
            self.grants.clear();
        }
        FenceEffect { hold_gate, cut, role: self.role, lease_left: self.granted_until.saturating_sub(now) }
    }

    /// The instance is about to be promoted. That changes a standby's WAL, so no check of the WAL holds from now until
    /// the instance is restarted.
    pub fn begin_promotion(&mut self, replica: ReplicaId, epoch: Epoch) -> Result<(), OrderError> {
        self.check_epoch(replica, epoch)?;
        if self.role != InstanceRole::Primary {
            self.promoting = true;
            self.validated = None;
        }
        Ok(())
    }

    /// Whether the instance is a primary or may still become one. It must be demoted before it can follow.
    pub fn may_be_primary(&self) -> bool {
        self.role == InstanceRole::Primary || self.promoting
    }

    fn set_role(&mut self, role: InstanceRole) {
        self.role = role;
        self.promoting = false;
    }

    /// Records a promotion, even one that was overtaken: such an instance must be demoted.
    pub fn became_primary(&mut self, epoch: Epoch, was_primary: bool) {
        if !was_primary {
            self.promoted_in = Some(epoch.term());
        }
        self.set_role(InstanceRole::Primary);
        if self.run == RunState::Divergent {
            // It diverged from a history that never passed a barrier. The history now continues from its WAL.
            self.run = RunState::Running;
        }
    }

    /// The instance is primary now, in the term of `epoch`. Returns the term in which it was promoted.
    pub fn lead(&mut self, replica: ReplicaId, epoch: Epoch, was_primary: bool) -> Result<Epoch, OrderError> {
        let term = epoch.term();
        self.became_primary(epoch, was_primary);
        if self.promise != term {
            return Err(OrderError::Promised { replica, promise: self.promise });
        }
        if self.leading.replace(term) != Some(term) {
            self.grants.clear();
        }
        self.validated = Some(term);
        self.retired = false;
        Ok(self.promoted_in.unwrap_or(term))
    }

    /// Whether the record's voters may be counted; an older record may list one that was cut off since. An
    /// election changes the voters without changing the epoch, so a primary also rejects records from its own
    /// election.
    pub fn is_current_record(&self, record: &Database) -> bool {
        let searching = matches!(record.phase, Phase::Electing { .. } | Phase::QuorumLost { .. });
        let is_before = searching && self.leading == Some(record.epoch.term());
        record.epoch >= self.membership_epoch && !is_before
    }

    /// Fails unless this replica is the primary of that epoch's term.
    pub fn check_leading(&self, replica: ReplicaId, epoch: Epoch) -> Result<(), OrderError> {
        self.check_epoch(replica, epoch)?;
        if self.leading != Some(epoch.term()) {
            return Err(OrderError::Instance(format!("{replica} is not the primary of epoch {epoch}")));
        }
        Ok(())
    }

    /// Whether the WAL must be compared with the history before the replica follows in that term.
    pub fn needs_check(&self, term: Epoch) -> bool {
        self.validated != Some(term)
    }

    /// Whether the reconciler is using the tunnel for a base backup or rewind. An attach order must not touch
    /// the tunnel then.
    pub fn is_copying(&self) -> bool {
        matches!(self.run, RunState::Building | RunState::Rewinding)
    }

    /// Records that the WAL is a prefix of that term's history. True the first time.
    pub fn follow(&mut self, replica: ReplicaId, term: Epoch) -> Result<bool, OrderError> {
        self.check_epoch(replica, term)?;
        if self.run == RunState::Divergent {
            self.run = RunState::Running;
        }
        Ok(self.validated.replace(term) != Some(term))
    }

    /// Whether the replica's earlier promises are known. One that lost its data lost them too, and must
    /// neither grant leases nor confirm terms.
    pub fn has_promise_history(&self) -> bool {
        !self.is_failed() && !matches!(self.run, RunState::Absent | RunState::Building)
    }

    /// The condition for a lease grant or a confirmation: the replica has promised no newer term and does not
    /// lead.
    pub fn supports(&self, epoch: Epoch) -> bool {
        self.promise <= epoch && self.leading.is_none()
    }

    /// Grants and records a lease for the primary of `epoch`, if this replica supports it.
    pub fn grant(&mut self, epoch: Epoch, until: BootTime) -> bool {
        if !self.supports(epoch) {
            return false;
        }
        self.granted_until = self.granted_until.max(until);
        true
    }

    /// Records a voter's grant and returns the resulting [`FencingState::lease`].
    pub fn record_grant(
        &mut self,
        me: ReplicaId,
        record: &Database,
        epoch: Epoch,
        by: ReplicaId,
        until: BootTime,
    ) -> Option<BootTime> {
        if self.leading != Some(epoch) || self.promise > epoch {
            return None;
        }
        let known = self.grants.entry(by).or_default();
        *known = until.max(*known);
        self.lease(me, record)
    }

    /// The end of the lease that holds in every configuration in force; `None` if too few voters have granted
    /// one.
    pub fn lease(&self, me: ReplicaId, record: &Database) -> Option<BootTime> {
        if self.leading.is_none() || !self.is_current_record(record) {
            return None;
        }
        record
            .configurations()
            // A lone primary needs no lease: no successor can be elected without it.
            .filter(|c| c.primary == me && !c.is_lone())
            .map(|c| c.lease_until(|r| self.grants.get(&r).copied()))
            .min()
            .flatten()
    }

    /// Called after the daemon was suspended: another primary may have been elected meanwhile.
    pub fn forget_grants(&mut self) {
        self.grants.clear();
    }

    /// Records the postmaster's exit. True if it led: the caller must hold the gate and drop the lease.
    pub fn ended(&mut self, reason: &str) -> bool {
        let led = self.leading.take().is_some();
        if led {
            self.grants.clear();
        }
        self.set_role(InstanceRole::Unknown);
        self.validated = None;
        if self.run == RunState::Running {
            self.run = RunState::Stopped(reason.to_owned());
        }
        led
    }

    /// Records a start as a standby (safety:closed-after-start).
    pub fn started(&mut self) {
        self.set_role(InstanceRole::Standby);
        self.run = RunState::Running;
        self.validated = None;
    }

    /// Records a start as the primary that it was before its sleep. It leads only once it is elected again.
    pub fn woke_as_primary(&mut self, record: &Database) {
        self.started();
        self.set_role(InstanceRole::Primary);
        self.promoted_in = record.lineage.last().map(|entry| entry.epoch.term());
    }

    /// Whether no promise is being written, and none is newer than the record.
    pub fn is_at_rest(&self, record: &Database) -> bool {
        self.promise == self.durable && self.promise <= record.epoch.term()
    }

    /// Records that a divergent replica was started to report its position. It follows no primary until its
    /// WAL passes a prefix check.
    pub fn started_divergent(&mut self) {
        self.started();
        self.run = RunState::Divergent;
    }

    /// Records that the instance was created as its database's first primary.
    pub fn bootstrapped(&mut self, term: Epoch) {
        self.set_role(InstanceRole::Primary);
        self.run = RunState::Running;
        self.leading = Some(term);
        self.promoted_in = Some(term);
        self.validated = Some(term);
    }

    /// Records that another replica leads that term. True if this instance may be a primary and must be
    /// stopped. Call it with `changing` held: the replica may be elected in a newer term until then.
    pub fn demote(&mut self, replica: ReplicaId, term: Epoch) -> Result<bool, OrderError> {
        self.check_epoch(replica, term)?;
        let is_primary = self.may_be_primary();
        if is_primary {
            self.leading = None;
            self.grants.clear();
            self.validated = None;
        }
        Ok(is_primary)
    }

    /// Stops leading at daemon shutdown. True if it led: the caller must first hold the gate and drop the
    /// lease.
    pub fn resign(&mut self) -> bool {
        self.grants.clear();
        self.leading.take().is_some()
    }

    /// The instance was stopped on purpose.
    pub fn stopped(&mut self, why: &str) {
        self.set_role(InstanceRole::Unknown);
        self.leading = None;
        self.run = RunState::Stopped(why.to_owned());
    }

    /// Whether a former primary may stay down, so that its recovery does not compete with the promotion for
    /// disk and CPU. False when its position or acknowledgement may be needed.
    pub fn may_delay_restart(&self, me: ReplicaId, record: &Database, down_for: Duration) -> bool {
        match record.phase {
            Phase::Switching { .. } => self.retired,
            // The election is about to be recorded, or the other replicas are about to complete the fence.
            Phase::Stable | Phase::Joint => {
                !self.retired && record.current.primary == me && down_for < SHORT_RESTART_DELAY
            }
            Phase::Electing { .. } => down_for < SHORT_RESTART_DELAY,
            Phase::Promoting { .. } => !record.current.contains(me) && down_for < LONG_RESTART_DELAY,
            Phase::Creating
            | Phase::QuorumLost { .. }
            | Phase::Dropping
            | Phase::Following
            | Phase::HandingOver { .. }
            | Phase::Waking => false,
            Phase::Asleep => true,
        }
    }

    /// Whether a stopped instance should be started. A divergent one waits for its rewind, except during a
    /// failover, when the fence may need its position.
    pub fn may_be_started(&self, record: &Database) -> bool {
        let searching = matches!(
            record.phase,
            Phase::Electing { .. } | Phase::Promoting { .. } | Phase::QuorumLost { .. }
        );
        !self.is_failed() || (self.run == RunState::Divergent && searching)
    }

    pub fn is_failed(&self) -> bool {
        matches!(self.run, RunState::Failed(_) | RunState::Divergent)
    }

    /// What the map requires of a running instance, limited by its promise so that a stale map cannot undo a
    /// fence.
    pub fn next_task(&self, me: ReplicaId, record: &Database) -> ReplicaTask {
        let term = record.epoch.term();
        let settled = matches!(record.phase, Phase::Stable | Phase::Joint | Phase::Creating);
        // An elected primary may need a rewound or new replica for its barrier (safety:repair-before-open).
        let repairs = matches!(record.phase, Phase::Promoting { .. })
            && (record.learners().next().is_some() || !rewinders(record).is_empty());
        let has_source = settled || repairs;
        if self.run == RunState::Divergent && has_source && rewinders(record).contains(&me) {
            return match route(record) {
                Some(route) if route.primary != me && self.promise <= route.epoch => {
                    ReplicaTask::Rewind(route)
                }
                _ => ReplicaTask::Nothing,
            };
        }
        if self.is_failed() {
            return ReplicaTask::Nothing;
        }
        let role = if self.may_be_primary() { InstanceRole::Primary } else { self.role };
        match role {
            InstanceRole::Primary if record.current.primary == me => {
                let is_newest = record.epoch >= self.membership_epoch;
                if has_source && is_newest && self.promise <= term && self.leading == Some(term) {
                    return ReplicaTask::Admit(admissible(record, me));
                }
                ReplicaTask::Nothing
            }
            InstanceRole::Primary => {
                let replaced = settled || matches!(record.phase, Phase::Promoting { .. });
                if replaced && term >= self.promise { ReplicaTask::Demote } else { ReplicaTask::Nothing }
            }
            InstanceRole::Standby => {
                // While a primary is being promoted, only a copy made in its term follows without an order: the
                // history that others must be checked against is not recorded yet.
                let known = settled || record.is_following() || self.validated == Some(term);
                match route(record) {
                    Some(route) if known && route.primary != me && self.promise <= route.epoch => {
                        ReplicaTask::Follow(route)
                    }
                    _ => ReplicaTask::Nothing,
                }
            }
            InstanceRole::Unknown => ReplicaTask::Nothing,
        }
    }
}

/// The replicas, including learners, that may stream from the primary `me`. Voters being removed are cut off
/// by the barrier order and stay out (safety:cut-before-uncount).
fn admissible(record: &Database, me: ReplicaId) -> BTreeSet<ReplicaId> {
    let mut allowed: BTreeSet<ReplicaId> = record.copies().filter(|r| *r != me).collect();
    if record.phase == Phase::Joint {
        let removed: BTreeSet<ReplicaId> =
            record.previous.iter().flat_map(|c| c.voters.iter().copied()).collect();
        allowed.retain(|r| record.current.contains(*r) || !removed.contains(r));
    }
    allowed
}

/// Whether a primary that went to sleep in the term `slept_in` may start as a primary. The record must show that no
/// candidate has been chosen since, so that no WAL has left any replica (safety:wake-as-primary).
pub fn may_wake_as_primary(me: ReplicaId, record: &Database, slept_in: Epoch) -> bool {
    let term = match record.phase {
        Phase::Waking => slept_in,
        Phase::Electing { .. } | Phase::QuorumLost { .. } => slept_in.next_primary(),
        _ => return false,
    };
    record.current.primary == me && record.epoch.term() == term.term()
}

/// The replicas that may read the primary's files for a rewind.
pub fn rewinders(record: &Database) -> BTreeSet<ReplicaId> {
    let incomplete = |r: &ReplicaState| matches!(r, ReplicaState::Incomplete { .. });
    record.replicas.iter().filter(|(_, r)| incomplete(&r.state)).map(|(id, _)| *id).collect()
}

/// The route from a standby to the primary, if there is one.
pub fn route(record: &Database) -> Option<Route> {
    let primary = match record.phase {
        Phase::Following => {
            let (node, primary) = (quorate_model::NodeId::OTHER_REGION, ReplicaId::OTHER_REGION);
            return Some(Route { node, primary, epoch: record.epoch.term() });
        }
        Phase::Creating => record.current.primary,
        _ => record.primary()?,
    };
    Some(Route { node: record.node_of(primary)?, primary, epoch: record.epoch.term() })
}

#[cfg(test)]
mod tests;
