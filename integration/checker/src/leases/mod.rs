//! The model of leases and reads.
//!
//! A primary renews its lease with two voters and answers queries, while the voters are fenced and one of
//! them becomes the new primary. Clocks drift within the bound, datagrams take any time, the old primary's
//! daemon may pause at any point for any time, and a voter's daemon may restart. The model uses the
//! arithmetic of [`quorate_ring::lease`], the rules of `FencingState` and the wait of `decide::next`.
//!
//! Time advances in fixed steps, and also to the nanoseconds on both sides of the end of the lease and of the
//! coordinator's wait.

pub mod clock;
pub mod rules;
pub mod state;

use crate::property;
use clock::{Clock, DRIFT_PPM, TrueTime};
use quorate_model::{
    Configuration, Database, DatabaseId, HistoryEntry, LeaseTargets, Lsn, NodeId, PartitionMap, Phase,
    Position, Replica, ReplicaId, ReplicaState, ServerId, Timeline,
};
use quorate_reconfig_agent::agent::fencing::FencingState;
use quorate_reconfig_agent::decide::{
    self, ClusterView, Decision, Fenced, NodeDown, OrderAction, OrderKind, OrderReply, PromoteReply,
    TermProgress, Timers,
};
use quorate_ring::lease::{self, Requests};
use rules::{LeaseCheckPoint, Rules};
use state::{AdmittedQuery, LeaseBudgetUsed, LeasesState, NEW, NEW_TERM, OLD, OLD_TERM, OTHER, OldPrimary};
use stateright::{Model, Property};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const LEASE: Duration = Duration::from_millis(300);
const MS: u64 = 1_000_000;
const COORDINATOR: NodeId = NodeId(4);

#[derive(Clone, Debug)]
pub struct LeaseBounds {
    /// Time does not advance beyond this.
    pub until_ms: u64,
    /// The fixed step of time.
    pub step_ms: u64,
    /// Rounds of renewal.
    pub rounds: u8,
    pub gaps: u8,
    pub restarts: u8,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseAction {
    Wait(TrueTime),
    Renew,
    Grant(ReplicaId, u64),
    Granted(ReplicaId, u64),
    /// The old primary's daemon detects a scheduling gap.
    Gap,
    /// A query arrives. This matters only to a gate that checks the lease at ingress.
    Query,
    Restart(ReplicaId),
    /// A fence is applied and its reply received. A later reply would only lengthen the wait.
    Fence(ReplicaId),
    /// The coordinator opens the new primary if `decide::next` orders it.
    Open,
    WriteAtNew,
    ReadAtNew,
}

pub struct LeasesModel {
    pub bounds: LeaseBounds,
    pub rules: Rules,
}

/// The record while the new primary is being promoted.
fn record() -> Database {
    let voters = [NEW, OTHER];
    Database {
        id: DatabaseId(1),
        server: ServerId(1),
        name: "d".to_owned(),
        version: 3,
        epoch: NEW_TERM,
        phase: Phase::Promoting { coordinator: COORDINATOR },
        current: Configuration::new(NEW, [OTHER], 1),
        primary_since: NEW_TERM,
        previous: vec![Configuration::new(OLD, voters, 1)],
        replicas: [OLD, NEW, OTHER]
            .map(|r| (r, Replica { node: NodeId(r.0), state: ReplicaState::Up }))
            .into(),
        lineage: vec![HistoryEntry {
            epoch: OLD_TERM,
            timeline: Timeline(1),
            start_lsn: Lsn(0),
            uuid: uuid::Uuid::nil(),
        }],
        operation: None,
        options: Default::default(),
        copies: 3,
    }
}

/// The stale record on the old primary's node.
fn old_record() -> Database {
    let mut old = record();
    old.epoch = OLD_TERM;
    old.phase = Phase::Stable;
    old.current = old.previous.remove(0);
    old
}

fn promise(standing: &mut FencingState) -> bool {
    match standing.begin_promise(NEW_TERM) {
        Ok(Some(term)) => standing.promise_persisted(term).is_ok(),
        Ok(None) => true,
        Err(_) => false,
    }
}

impl LeasesModel {
    fn initial_state(&self, clocks: [Clock; 4]) -> LeasesState {
        let standby = || {
            let mut standing = FencingState::new(OLD_TERM, 0);
            standing.started();
            standing.validated = Some(OLD_TERM);
            standing
        };
        let mut standing = FencingState::new(OLD_TERM, 0);
        standing.bootstrapped(OLD_TERM);
        let position = Position { epoch: OLD_TERM, lsn: Lsn(1), timeline: Timeline(1) };
        LeasesState {
            now: 0,
            clocks,
            old: OldPrimary {
                fencing: standing,
                requests: Requests::new(NodeId(OLD.0), LEASE, 0),
                lease: None,
                gate_open: true,
                query: None,
            },
            voters: [(NEW, standby()), (OTHER, standby())].into(),
            requests: BTreeMap::new(),
            answers: BTreeMap::new(),
            // Promotion and barrier take no time here, so the coordinator waits only for the lease.
            progress: TermProgress {
                promoted: Some(PromoteReply {
                    promoted: true,
                    since: NEW_TERM,
                    timeline: Timeline(2),
                    history: vec![(Timeline(1), position.lsn)],
                    rows: Vec::new(),
                    lsn: Lsn(2),
                    uuid: uuid::Uuid::nil(),
                }),
                attached: [(OTHER, 0)].into(),
                barrier: Some((NEW_TERM, Lsn(3))),
                ..TermProgress::new(NEW_TERM)
            },
            opened: false,
            newer: false,
            shown: false,
            spent: LeaseBudgetUsed::default(),
        }
    }

    /// The times to which the model may advance next.
    fn moments(&self, state: &LeasesState) -> BTreeSet<TrueTime> {
        let step = self.bounds.step_ms * MS;
        let mut moments: BTreeSet<TrueTime> = [(state.now / step + 1) * step].into();
        if let Some(until) = state.old.lease {
            let end = state.clock(OLD).when(until);
            moments.extend([end.saturating_sub(1), end]);
        }
        if state.progress.lease_until_ms > 0 {
            let end = state.clocks[3].when(state.progress.lease_until_ms * MS);
            moments.extend([end.saturating_sub(1), end]);
        }
        moments.retain(|m| *m > state.now && *m <= self.bounds.until_ms * MS);
        moments
    }

    fn is_leased(state: &LeasesState) -> bool {
        let now = state.clock(OLD).at(state.now);
        state.old.lease.is_some_and(|until| now < until)
    }

    /// Whether the coordinator would open the new primary now.
    fn opens(&self, state: &LeasesState) -> bool {
        let database = record();
        let fenced: BTreeSet<ReplicaId> = state.progress.fences.keys().copied().collect();
        if !database.is_covered_by(&fenced) || !fenced.contains(&NEW) {
            return false;
        }
        let mut progress = state.progress.clone();
        if !self.rules.waits {
            progress.lease_until_ms = 0;
        }
        let (map, reports, claims) = (PartitionMap::default(), BTreeMap::new(), BTreeMap::new());
        let down: BTreeMap<NodeId, NodeDown> = BTreeMap::new();
        let view = ClusterView {
            verdicts: &quorate_model::NodeVerdicts::new(),
            troubles: Default::default(),
            me: COORDINATOR,
            now_ms: state.coordinator_ms(),
            unix_ms: 0,
            leading_since_ms: 0,
            map: &map,
            down: &down,
            disks: &BTreeMap::new(),
            reports: &reports,
            claims: &claims,
            timers: &Timers::default(),
        };
        let acts = decide::next(&view, &database, &progress);
        acts.iter().any(|act| matches!(act, Decision::Order(order) if order.action == OrderAction::Open))
    }

    fn fence(state: &mut LeasesState, replica: ReplicaId) {
        let now = state.clock(replica).at(state.now);
        let old = &mut state.old;
        let standing = if replica == OLD { Some(&mut old.fencing) } else { state.voters.get_mut(&replica) };
        let Some(standing) = standing else { return };
        if !promise(standing) {
            return;
        }
        let effect = standing.fence(NEW_TERM, now);
        if effect.hold_gate {
            old.gate_open = false;
            old.lease = None;
        }
        let reply = Fenced {
            position: Some(Position { epoch: OLD_TERM, lsn: Lsn(1), timeline: Timeline(1) }),
            role: effect.role,
            lease_left_ms: effect.lease_left.div_ceil(MS),
            note: String::new(),
        };
        let (now, retry) = (state.coordinator_ms(), Timers::default().retry);
        let outcome = Ok(OrderReply::Fenced(reply));
        state.progress.on_reply(OrderKind::Fence, replica, NEW_TERM, outcome, now, retry);
    }

    fn granted(&self, state: &mut LeasesState, from: ReplicaId, nonce: u64) {
        let Some(answer) = state.answers.remove(&(from, nonce)) else { return };
        let now = state.clock(OLD).at(state.now);
        let node = NodeId(from.0);
        let Some(granted) = state.old.requests.answer(now, node, &answer) else { return };
        let until = (self.rules.requester_expiry)(granted.until, LEASE);
        for entry in granted.entries {
            if state.old.fencing.check_leading(OLD, entry.epoch).is_err() {
                continue;
            }
            let holds = state.old.fencing.record_grant(OLD, &old_record(), entry.epoch, entry.replica, until);
            if holds.is_some() {
                state.old.lease = holds;
            }
        }
    }

    fn grant(&self, state: &mut LeasesState, to: ReplicaId, nonce: u64) {
        let Some(request) = state.requests.remove(&(to, nonce)) else { return };
        let until = lease::granter_until(state.clock(to).at(state.now), LEASE);
        let Some(standing) = state.voters.get_mut(&to) else { return };
        let answer = lease::answer(&request, LEASE, |e| (self.rules.grant)(standing, e.epoch, until));
        state.answers.insert((to, nonce), answer);
    }

    /// Whether a result may leave the old primary's gate at this moment.
    fn may_leave(&self, state: &LeasesState) -> bool {
        let leased = match self.rules.check {
            // Queries arrive at any time, so a result is always waiting.
            LeaseCheckPoint::Egress => Self::is_leased(state),
            LeaseCheckPoint::Ingress => state.old.query.is_some_and(|query| query.leased),
        };
        state.old.gate_open && leased
    }

    fn act(&self, state: &mut LeasesState, action: &LeaseAction) {
        match *action {
            LeaseAction::Wait(until) => state.now = until,
            LeaseAction::Renew => {
                state.spent.rounds += 1;
                let want = LeaseTargets {
                    database: DatabaseId(1),
                    epoch: OLD_TERM,
                    voters: [NEW, OTHER].map(|r| (r, NodeId(r.0))).into(),
                };
                let now = state.clock(OLD).at(state.now);
                for (to, request) in state.old.requests.round(now, &[want]) {
                    state.requests.insert((ReplicaId(to.0), request.nonce), request);
                }
            }
            LeaseAction::Grant(to, nonce) => self.grant(state, to, nonce),
            LeaseAction::Granted(from, nonce) => self.granted(state, from, nonce),
            LeaseAction::Gap => {
                state.spent.gaps += 1;
                state.old.fencing.forget_grants();
                state.old.lease = None;
                state.old.requests.gap();
            }
            LeaseAction::Query => {
                state.old.query = Some(AdmittedQuery { leased: Self::is_leased(state) });
            }
            LeaseAction::Restart(voter) => {
                state.spent.restarts += 1;
                let now = state.clock(voter).at(state.now);
                if let Some(standing) = state.voters.get_mut(&voter) {
                    *standing = FencingState::new(standing.promise(), (self.rules.expiry_after_restart)(now));
                    standing.started();
                }
            }
            LeaseAction::Fence(replica) => Self::fence(state, replica),
            LeaseAction::Open => {
                if self.opens(state) {
                    state.opened = true;
                }
            }
            LeaseAction::WriteAtNew => state.newer = true,
            LeaseAction::ReadAtNew => state.shown = true,
        }
    }
}

impl Model for LeasesModel {
    type State = LeasesState;
    type Action = LeaseAction;

    /// One for every assignment of fast and slow clocks to the old primary, the voters and the coordinator.
    fn init_states(&self) -> Vec<LeasesState> {
        let clock = |fast: bool| Clock { ppm: if fast { DRIFT_PPM } else { -DRIFT_PPM } };
        (0..8u8).map(|bits| self.initial_state([0, 1, 1, 2].map(|at| clock(bits >> at & 1 == 1)))).collect()
    }

    fn actions(&self, state: &LeasesState, actions: &mut Vec<LeaseAction>) {
        let (old, spent, bounds) = (&state.old, &state.spent, &self.bounds);
        actions.extend(self.moments(state).into_iter().map(LeaseAction::Wait));
        actions.extend(state.requests.keys().map(|(to, nonce)| LeaseAction::Grant(*to, *nonce)));
        // The voters are symmetric, so restarting one covers both.
        if spent.restarts < bounds.restarts {
            actions.push(LeaseAction::Restart(OTHER));
        }
        for voter in [NEW, OTHER] {
            if state.voters[&voter].promise() < NEW_TERM {
                actions.push(LeaseAction::Fence(voter));
            }
        }
        actions.extend(state.answers.keys().map(|(from, nonce)| LeaseAction::Granted(*from, *nonce)));
        if spent.rounds < bounds.rounds && old.fencing.leading.is_some() {
            actions.push(LeaseAction::Renew);
        }
        if spent.gaps < bounds.gaps {
            actions.push(LeaseAction::Gap);
        }
        if self.rules.check == LeaseCheckPoint::Ingress && old.query.is_none() && Self::is_leased(state) {
            actions.push(LeaseAction::Query);
        }
        if old.fencing.promise() < NEW_TERM {
            actions.push(LeaseAction::Fence(OLD));
        }
        if !state.opened {
            actions.push(LeaseAction::Open);
        } else if !state.newer {
            actions.push(LeaseAction::WriteAtNew);
        } else if !state.shown {
            actions.push(LeaseAction::ReadAtNew);
        }
    }

    fn next_state(&self, last: &LeasesState, action: LeaseAction) -> Option<LeasesState> {
        let mut next = last.clone();
        self.act(&mut next, &action);
        (next != *last).then_some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(property::FRESH_READS, |model: &LeasesModel, s: &LeasesState| {
                !(s.newer && model.may_leave(s))
            }),
            Property::always(property::STABLE_READS, |model: &LeasesModel, s: &LeasesState| {
                !(s.shown && model.may_leave(s))
            }),
        ]
    }
}
