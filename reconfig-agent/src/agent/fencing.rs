//! What one replica has promised, what it is, and what it therefore may do: the rules of the replica agent as
//! functions of values.
//!
//! The agent's orders and keepers, the simulator and the model checker all go through [`Standing`]; around it the
//! agent writes promises to disk, moves tunnels and gates, and talks to Postgres. Every rule is decided under the
//! replica's one short lock, so that a fence and an attach cannot cross.
//!
//! **Invariants.** A promise never goes back (I5). A replica leads only in the reign that it promised, and no longer
//! than until it promises the next. It grants no lease to a reign older than its promise, nor while it leads.

use crate::decide::Failure;
use crate::tunnel::Route;
use quorate_clock::BootTime;
use quorate_model::{Database, Epoch, InstanceRole, Phase, ReplicaId, ReplicaState, RunState};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a primary that ended stays down while nobody is known to need it.
const SHORT_REST: Duration = Duration::from_millis(200);
/// The same while others make up the quorum of its successor.
const LONG_REST: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Standing {
    /// Nothing older is obeyed or supported from the moment at which it is begun: see [`Standing::begin_promise`].
    promise: Epoch,
    /// As much of it as is on disk: what may be answered.
    durable: Epoch,
    pub role: InstanceRole,
    /// The reign in which this replica is primary and may have its gate opened.
    pub leading: Option<Epoch>,
    /// The reign in which this instance was promoted to its present timeline.
    pub promoted_in: Option<Epoch>,
    /// The running postmaster was asked to promote, and the result is unknown. It may finish even after an error.
    promoting: bool,
    /// The reign whose history this replica's log was found to be a prefix of.
    pub validated: Option<Epoch>,
    /// A lease granted to the primary by this node runs at most until then.
    pub granted_until: BootTime,
    /// Leases granted to this replica, by voters, in the reign of `leading`.
    pub grants: BTreeMap<ReplicaId, BootTime>,
    pub run: RunState,
    /// Stopped on purpose by a switchover; stays so until another primary is elected.
    pub retired: bool,
    /// The newest record by which this replica, as primary, settled who replicates from it and who counts. The promise
    /// tells reigns apart, not the records of one: an order or a map of an older record is told by this.
    arranged: Epoch,
}

/// What a fence does beside the promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FenceEffect {
    /// It led an older reign: its gate is to be held and its lease dropped before anything else.
    pub hold_gate: bool,
    /// Its tunnels are of an older reign and are to be closed. False for a fence that comes after the promotion or the
    /// attachment that it was to prepare: those tunnels are of the promised reign, and nobody would open them again.
    pub cut: bool,
    pub role: InstanceRole,
    /// How long a lease that this node granted may still run, nanoseconds.
    pub lease_left: u64,
}

/// What a running instance has to do so that the present follows the map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Duty {
    Nothing,
    /// A primary: these may replicate from it.
    Admit(BTreeSet<ReplicaId>),
    /// A primary that was replaced.
    Demote,
    /// A standby: attach to this primary after a check of its history.
    Follow(Route),
    /// Its log left the history, and the record has its floor: rewind it to this primary.
    Rewind(Route),
}

impl Standing {
    /// A replica whose agent has just begun to keep it. `granted_until` covers grants of an earlier run of the daemon,
    /// which are not remembered.
    pub fn new(promise: Epoch, granted_until: BootTime) -> Standing {
        Standing {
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
            arranged: Epoch::default(),
        }
    }

    pub fn promise(&self) -> Epoch {
        self.promise
    }

    /// What must be durable before [`Standing::promised`] may be told of it: nothing when it is promised already.
    /// An older epoch than what was promised is refused with what was promised.
    ///
    /// From here on everything older is refused, whether or not it gets to the disk: a promise that could not be written
    /// binds this run of the daemon, and nobody was told of it.
    pub fn begin_promise(&mut self, epoch: Epoch) -> Result<Option<Epoch>, Epoch> {
        let reign = epoch.reign();
        if reign < self.promise {
            return Err(self.promise);
        }
        self.promise = reign;
        Ok((reign > self.durable).then_some(reign))
    }

    /// The promise is on disk. A newer one that was begun meanwhile overtakes it.
    pub fn promised(&mut self, reign: Epoch) -> Result<(), Epoch> {
        self.durable = self.durable.max(reign);
        if self.promise > reign { Err(self.promise) } else { Ok(()) }
    }

    /// Whether an order of this epoch may still be obeyed.
    pub fn obeys(&self, replica: ReplicaId, epoch: Epoch) -> Result<(), Failure> {
        if self.promise > epoch.reign() {
            return Err(Failure::Promised { replica, promise: self.promise });
        }
        Ok(())
    }

    /// Whether the record of `epoch` may settle who replicates from here and who counts; remembered if so. Once a newer
    /// one of the same reign has, an order that was under way for long would let those count again whom the map counts
    /// no more (R1, R2).
    pub fn arranges(&mut self, replica: ReplicaId, epoch: Epoch) -> Result<(), Failure> {
        self.obeys(replica, epoch)?;
        if epoch < self.arranged {
            return Err(Failure::Overtaken { replica, by: self.arranged });
        }
        self.arranged = epoch;
        Ok(())
    }

    /// After the promise to `epoch`: this replica follows nobody and leads no older reign.
    pub fn fence(&mut self, epoch: Epoch, now: BootTime) -> FenceEffect {
        let cut = self.validated < Some(epoch.reign());
        if cut {
            self.validated = None;
        }
        let hold_gate = self.leading.is_some_and(|led| led < epoch.reign());
        if hold_gate {
            self.leading = None;
            self.grants.clear();
        }
        FenceEffect { hold_gate, cut, role: self.role, lease_left: self.granted_until.saturating_sub(now) }
    }

    /// The instance is about to be promoted. That changes a standby's log, so no check of the log holds from now until
    /// the instance is restarted.
    pub fn begin_promotion(&mut self, replica: ReplicaId, epoch: Epoch) -> Result<(), Failure> {
        self.obeys(replica, epoch)?;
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

    /// The instance was promoted by an order of `epoch`, whether or not it may lead: if not, it is to be demoted.
    pub fn became_primary(&mut self, epoch: Epoch, was_primary: bool) {
        if !was_primary {
            self.promoted_in = Some(epoch.reign());
        }
        self.set_role(InstanceRole::Primary);
        if self.run == RunState::Divergent {
            // It was, from a history that ended with nobody's barrier; now the history goes on from its log.
            self.run = RunState::Running;
        }
    }

    /// The instance is primary now, in the reign of `epoch`. Returns the reign in which it was promoted.
    pub fn lead(&mut self, replica: ReplicaId, epoch: Epoch, was_primary: bool) -> Result<Epoch, Failure> {
        let reign = epoch.reign();
        self.became_primary(epoch, was_primary);
        if self.promise != reign {
            return Err(Failure::Promised { replica, promise: self.promise });
        }
        if self.leading.replace(reign) != Some(reign) {
            self.grants.clear();
        }
        self.validated = Some(reign);
        self.retired = false;
        Ok(self.promoted_in.unwrap_or(reign))
    }

    /// Whether a record is not older than the one that settled who counts: an older one may count somebody who was cut off
    /// since. Within an epoch only the end of its election changes the voters, so whoever leads a reign goes by no record
    /// in which that reign's primary is still looked for.
    pub fn is_settled_by(&self, record: &Database) -> bool {
        let searching = matches!(record.phase, Phase::Electing { .. } | Phase::QuorumLost { .. });
        let is_before = searching && self.leading == Some(record.epoch.reign());
        record.epoch >= self.arranged && !is_before
    }

    /// Whether this replica is the primary of that epoch: what a barrier, an opening and a retirement need.
    pub fn leads(&self, replica: ReplicaId, epoch: Epoch) -> Result<(), Failure> {
        self.obeys(replica, epoch)?;
        if self.leading != Some(epoch.reign()) {
            return Err(Failure::Instance(format!("{replica} is not the primary of epoch {epoch}")));
        }
        Ok(())
    }

    /// Whether the log is to be compared with the history before this replica may follow in that reign.
    pub fn needs_check(&self, reign: Epoch) -> bool {
        self.validated != Some(reign)
    }

    /// Whether its keeper is making it a copy of the primary, through the tunnel: it has no log to follow with, and an
    /// order to follow leaves the tunnel to the keeper.
    pub fn is_copying(&self) -> bool {
        matches!(self.run, RunState::Building | RunState::Rewinding)
    }

    /// The log was found to be a prefix: follows in that reign from now on. True the first time.
    pub fn follow(&mut self, replica: ReplicaId, reign: Epoch) -> Result<bool, Failure> {
        self.obeys(replica, reign)?;
        if self.run == RunState::Divergent {
            self.run = RunState::Running;
        }
        Ok(self.validated.replace(reign) != Some(reign))
    }

    /// Whether what this replica once promised is known here. With its data it has lost its promise too, so it may not
    /// speak for any reign: neither grant nor confirm.
    pub fn remembers(&self) -> bool {
        !self.is_failed() && !matches!(self.run, RunState::Absent | RunState::Building)
    }

    /// Whether this replica, as a voter, still supports the primary of that reign: it has promised no newer one and
    /// is no primary itself. What a grant and a confirmation rest on.
    pub fn supports(&self, epoch: Epoch) -> bool {
        self.promise <= epoch && self.leading.is_none()
    }

    /// Whether the primary of `epoch` may release results until `until`, by this node's word; recorded if so.
    pub fn grant(&mut self, epoch: Epoch, until: BootTime) -> bool {
        if !self.supports(epoch) {
            return false;
        }
        self.granted_until = self.granted_until.max(until);
        true
    }

    /// A voter granted a lease. Until when results may leave now: see [`Standing::lease`].
    pub fn granted(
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

    /// Until when results may leave by what was granted, in every configuration in force, that of a change under way
    /// included; `None` while too few have granted who count.
    pub fn lease(&self, me: ReplicaId, record: &Database) -> Option<BootTime> {
        if self.leading.is_none() || !self.is_settled_by(record) {
            return None;
        }
        record
            .configurations()
            // Nobody can be elected beside a lone primary, so none of its leases is needed.
            .filter(|c| c.primary == me && !c.is_lone())
            .map(|c| c.lease_until(|r| self.grants.get(&r).copied()))
            .min()
            .flatten()
    }

    /// The daemon did not run for a while: what was granted to it may have been taken over meanwhile.
    pub fn forget_grants(&mut self) {
        self.grants.clear();
    }

    /// The postmaster is gone. True when it led: its gate is to be held and its lease dropped.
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

    /// The instance was started: as a standby, always (R7).
    pub fn started(&mut self) {
        self.set_role(InstanceRole::Standby);
        self.run = RunState::Running;
        self.validated = None;
    }

    /// One that is divergent was started, to say where its log ends. It stays divergent, and so votes under nobody, until
    /// its log is found to be a prefix.
    pub fn started_divergent(&mut self) {
        self.started();
        self.run = RunState::Divergent;
    }

    /// The instance was made anew as the first primary of its database.
    pub fn founded(&mut self, reign: Epoch) {
        self.set_role(InstanceRole::Primary);
        self.run = RunState::Running;
        self.leading = Some(reign);
        self.promoted_in = Some(reign);
        self.validated = Some(reign);
    }

    /// Another replica is primary in `reign`. True when this instance still is one, and is about to be stopped. Asked
    /// when nothing else changes the instance any more: between the decision and this, it may have been elected in a
    /// newer reign.
    pub fn demote(&mut self, replica: ReplicaId, reign: Epoch) -> Result<bool, Failure> {
        self.obeys(replica, reign)?;
        let is_primary = self.may_be_primary();
        if is_primary {
            self.leading = None;
            self.grants.clear();
            self.validated = None;
        }
        Ok(is_primary)
    }

    /// The daemon ends, and with it the instance: nothing more may leave. True when it led: its gate is to be held and its
    /// lease dropped before anything else.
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

    /// Whether an instance that led may stay down a little longer: its recovery would compete for disk and processor with
    /// the promotion that everybody waits for. Not when its position or its acknowledgement may be what is missing.
    pub fn may_rest(&self, me: ReplicaId, record: &Database, down_for: Duration) -> bool {
        match record.phase {
            Phase::Switching { .. } => self.retired,
            // The election is about to be recorded, or the answers of the others are about to cover.
            Phase::Stable | Phase::Joint => {
                !self.retired && record.current.primary == me && down_for < SHORT_REST
            }
            Phase::Electing { .. } => down_for < SHORT_REST,
            Phase::Promoting { .. } => !record.current.contains(me) && down_for < LONG_REST,
            Phase::Creating | Phase::QuorumLost { .. } | Phase::Dropping => false,
        }
    }

    /// Whether an instance that ended is to be started. One that is divergent waits for its rewind; while a primary is
    /// being found, though, its word may be what is missing for a cover. Whether it may follow is checked anew.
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

    /// What the map asks of a running instance. Never more than its promise allows: a keeper that reads an old map
    /// undoes no fence.
    pub fn duty(&self, me: ReplicaId, record: &Database) -> Duty {
        let reign = record.epoch.reign();
        let settled = matches!(record.phase, Phase::Stable | Phase::Joint | Phase::Creating);
        if self.run == RunState::Divergent && settled && rewinders(record).contains(&me) {
            return match route(record) {
                Some(route) if route.primary != me && self.promise <= route.epoch => Duty::Rewind(route),
                _ => Duty::Nothing,
            };
        }
        if self.is_failed() {
            return Duty::Nothing;
        }
        let role = if self.may_be_primary() { InstanceRole::Primary } else { self.role };
        match role {
            InstanceRole::Primary if record.current.primary == me => {
                let is_newest = record.epoch >= self.arranged;
                if settled && is_newest && self.promise <= reign && self.leading == Some(reign) {
                    return Duty::Admit(admissible(record, me));
                }
                Duty::Nothing
            }
            InstanceRole::Primary => {
                let replaced = settled || matches!(record.phase, Phase::Promoting { .. });
                if replaced && reign >= self.promise { Duty::Demote } else { Duty::Nothing }
            }
            InstanceRole::Standby => {
                // While a primary is being promoted, only a copy made in its reign follows without an order: the
                // history that others must be checked against is not recorded yet.
                let known = settled || self.validated == Some(reign);
                match route(record) {
                    Some(route) if known && route.primary != me && self.promise <= route.epoch => {
                        Duty::Follow(route)
                    }
                    _ => Duty::Nothing,
                }
            }
            InstanceRole::Unknown => Duty::Nothing,
        }
    }
}

/// Who may replicate from the primary `me`: learners too, and those that the record no longer has may not. Voters
/// being taken out are cut by the barrier's order and stay out (R2).
fn admissible(record: &Database, me: ReplicaId) -> BTreeSet<ReplicaId> {
    let mut allowed: BTreeSet<ReplicaId> = record.copies().filter(|r| *r != me).collect();
    if record.phase == Phase::Joint {
        let removed: BTreeSet<ReplicaId> =
            record.previous.iter().flat_map(|c| c.voters.iter().copied()).collect();
        allowed.retain(|r| record.current.contains(*r) || !removed.contains(r));
    }
    allowed
}

/// Who may read the primary's files for a rewind.
pub fn rewinders(record: &Database) -> BTreeSet<ReplicaId> {
    let incomplete = |r: &ReplicaState| matches!(r, ReplicaState::Incomplete { .. });
    record.replicas.iter().filter(|(_, r)| incomplete(&r.state)).map(|(id, _)| *id).collect()
}

/// Where a secondary follows from, once somebody is primary.
pub fn route(record: &Database) -> Option<Route> {
    let primary = match record.phase {
        Phase::Creating => record.current.primary,
        _ => record.primary()?,
    };
    Some(Route { node: record.node_of(primary)?, primary, epoch: record.epoch.reign() })
}

#[cfg(test)]
mod tests;
