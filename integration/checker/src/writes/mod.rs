//! The model of writes and reconfiguration.
//!
//! It has one database on up to four nodes, its coordinators, and a network that may deliver late, twice or
//! never. The daemon's own code decides: [`quorate_model::PartitionMap::apply`], `decide::next`,
//! `FencingState` and `position::relate`.

pub mod agent;
mod bounds;
pub mod coordinator;
pub mod heal;
mod initial;
pub mod invariants;
pub mod lease;
pub mod postgres;
pub mod state;

use crate::decisions::{Decisions, Quirk};
pub use bounds::{Bounds, Fault, PASSING_FAULTS};
use postgres::{Entry, Mode};
use quorate_model::{Command, GateReport, NodeId, ReplicaId};
use state::{Letter, State, Word, Work};
use stateright::{Model, Property};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// A backend of a primary writes. Sessions survive while the gate is held, so they may write then too.
    Write(ReplicaId),
    /// Commits that a quorum has return to their clients through the open gate.
    Acknowledge(ReplicaId),
    /// A walsender reads the new sync names.
    Reload(ReplicaId, ReplicaId),
    Ship(ReplicaId, ReplicaId),
    Deliver(Letter),
    /// A voter is asked for a lease.
    Ask(Word),
    /// Its grant arrives.
    Hear(Word),
    Finish(ReplicaId, usize),
    Keep(ReplicaId),
    Start(ReplicaId),
    Build(ReplicaId),
    /// A barrier times out. Enabled only when nothing else is.
    Expire(ReplicaId),
    Coordinate {
        zombie: bool,
        late: bool,
    },
    Switchover,
    Move,
    /// An operator forces a recovery.
    GiveUpLost,
    /// An operator cancels the running operation.
    Cancel,
    Crash(ReplicaId),
    End(ReplicaId),
    Lose(ReplicaId),
    PowerOff(NodeId),
    PowerOn(NodeId),
    Suspect(NodeId),
    Trust(NodeId),
    Freeze(NodeId),
    Thaw,
    GiveUp(Letter),
    TakeOver {
        split: bool,
    },
}

pub struct Writes {
    pub bounds: Bounds,
    pub decisions: Decisions,
    /// Recovery is checked from one in this many states (safety:eventual-recovery); zero turns it off.
    pub heal_one_in: u64,
    pub healed: Arc<AtomicU64>,
    /// Steps taken before the initial state: see [`crate::prologue`].
    pub prologue: Vec<Action>,
}

const FIRST: ReplicaId = ReplicaId(1);
/// The node that holds nothing at the beginning.
const SPARE: NodeId = NodeId(4);

impl Writes {
    pub fn new(bounds: Bounds, decisions: Decisions) -> Writes {
        Writes { bounds, decisions, heal_one_in: 0, healed: Arc::default(), prologue: Vec::new() }
    }

    fn may_tell(&self, state: &State, id: ReplicaId) -> bool {
        let asks = self.bounds.leases && id == lease::ASKS;
        !asks || state.replicas.get(&id).is_some_and(|r| lease::may_leave(r))
    }

    fn may(&self, state: &State, fault: Fault) -> bool {
        state.spent.faults < self.bounds.faults && self.bounds.kinds.contains(&fault)
    }

    /// Adds the actions that need no fault, new write or operator.
    fn progress(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend(state.off.iter().map(|node| Action::PowerOn(*node)));
        actions.extend(state.suspected.difference(&state.off).map(|node| Action::Trust(*node)));
        if state.frozen.is_some() {
            actions.push(Action::Thaw);
        }
        for (id, replica) in &state.replicas {
            let ready = replica.work.iter().enumerate().filter(|(_, w)| agent::can_finish(replica, w));
            actions.extend(ready.map(|(at, _)| Action::Finish(*id, at)));
        }
        for (id, replica) in state.replicas.iter().filter(|(_, r)| state.is_on(r)) {
            if replica.instance.mode == Mode::Down {
                actions.push(Action::Start(*id));
            } else {
                actions.push(Action::Keep(*id));
            }
            let stale = replica.instance.senders.iter().filter(|(_, s)| s.stale.is_some());
            actions.extend(stale.map(|(standby, _)| Action::Reload(*id, *standby)));
            if replica.is_primary() {
                actions.extend(state.replicas.keys().filter(|s| *s != id).map(|s| Action::Ship(*id, *s)));
                actions.push(Action::Acknowledge(*id));
            }
        }
        if let Some(record) = state.map.database() {
            let missing = record.replicas.keys().filter(|r| !state.replicas.contains_key(r));
            actions.extend(missing.map(|r| Action::Build(*r)));
        }
        if self.bounds.leases {
            actions.extend(lease::askable(state).into_iter().map(Action::Ask));
            actions.extend(state.words.iter().map(|grant| Action::Hear(*grant)));
        }
        let letters = state.network.keys().filter(|l| agent::is_deliverable(state, l));
        actions.extend(letters.map(|letter| Action::Deliver(*letter)));
        actions.push(Action::Coordinate { zombie: false, late: false });
        actions.push(Action::Coordinate { zombie: false, late: true });
        if state.zombie.is_some() {
            actions.push(Action::Coordinate { zombie: true, late: false });
            actions.push(Action::Coordinate { zombie: true, late: true });
        }
    }

    fn disturb(&self, state: &State, actions: &mut Vec<Action>) {
        for (id, replica) in state.replicas.iter().filter(|(_, r)| state.is_on(r)) {
            let sessions = matches!(replica.gate, GateReport::Open(_) | GateReport::Held);
            if replica.is_primary() && sessions && state.spent.writes < self.bounds.writes {
                actions.push(Action::Write(*id));
            }
            if replica.instance.mode != Mode::Down && self.may(state, Fault::Crash) {
                actions.push(Action::Crash(*id));
            }
            if replica.is_primary() && self.may(state, Fault::End) {
                actions.push(Action::End(*id));
            }
            if !replica.standing.is_failed() && self.may(state, Fault::Lose) {
                actions.push(Action::Lose(*id));
            }
        }
        let nodes: BTreeSet<NodeId> = state.replicas.values().map(|r| r.node).collect();
        for node in nodes {
            if self.may(state, Fault::PowerOff) && !state.off.contains(&node) {
                actions.push(Action::PowerOff(node));
            }
            // Suspecting a powered-off node does not count as a fault.
            let priced = !state.off.contains(&node);
            if !state.suspected.contains(&node) && (!priced || self.may(state, Fault::Suspect)) {
                actions.push(Action::Suspect(node));
            }
            if self.may(state, Fault::Freeze) && state.frozen.is_none() {
                actions.push(Action::Freeze(node));
            }
        }
        if self.may(state, Fault::GiveUp) {
            actions.extend(state.network.keys().filter(|l| l.awaited).map(|l| Action::GiveUp(*l)));
        }
        if self.may(state, Fault::Depose) {
            actions.push(Action::TakeOver { split: false });
        }
        if self.may(state, Fault::Split) && state.zombie.is_none() {
            actions.push(Action::TakeOver { split: true });
        }
        for (action, spent, most) in [
            (Action::Switchover, state.spent.switchovers, self.bounds.switchovers),
            (Action::Move, state.spent.moves, self.bounds.moves),
            (Action::GiveUpLost, state.spent.words, self.bounds.words),
            (Action::Cancel, state.spent.cancels, self.bounds.cancels),
        ] {
            if spent < most {
                actions.push(action);
            }
        }
    }

    fn act(&self, state: &mut State, action: &Action) {
        match *action {
            Action::Write(id) => {
                let number = state.spent.writes;
                state.spent.writes += 1;
                if let Some(replica) = state.replica(id) {
                    replica.instance.log.push(Entry::Write(number));
                }
            }
            Action::Acknowledge(id) if !self.may_tell(state, id) => {}
            Action::Acknowledge(id) => acknowledge(state, id),
            Action::Reload(id, standby) => {
                if let Some(sender) = state.replica(id).and_then(|r| r.instance.senders.get_mut(&standby)) {
                    sender.stale = None;
                }
            }
            Action::Ship(primary, standby) => agent::ship(state, primary, standby),
            Action::Deliver(letter) => {
                let Some(what) = state.network.remove(&letter) else { return };
                if let Some(outcome) = agent::obey(state, letter, what) {
                    invariants::obeyed(state, letter, outcome.is_ok());
                    coordinator::answer(state, letter, outcome);
                }
            }
            Action::Finish(id, at) => {
                let work: Work = match state.replica(id) {
                    Some(replica) if at < replica.work.len() => replica.work.remove(at),
                    _ => return,
                };
                if let Some((letter, outcome)) = agent::finish(state, work) {
                    invariants::obeyed(state, letter, outcome.is_ok());
                    coordinator::answer(state, letter, outcome);
                }
            }
            Action::Ask(grant) => lease::ask(state, grant),
            Action::Hear(grant) => lease::hear(state, grant),
            Action::Keep(id) => agent::keep(state, id, self.bounds.rewinds),
            Action::Start(id) => agent::start(state, id),
            Action::Build(id) => agent::build(state, id),
            Action::Expire(id) => {
                if let Some(letter) = agent::expire(state, id) {
                    coordinator::answer(state, letter, Err(agent::failure()));
                }
            }
            Action::Coordinate { zombie, late } => {
                if late {
                    lease::lapse(state);
                }
                coordinator::coordinate(state, &self.bounds, &self.decisions, zombie, late);
            }
            Action::Switchover | Action::Move | Action::GiveUpLost | Action::Cancel => operate(state, action),
            Action::PowerOn(node) => {
                state.off.remove(&node);
                self.reopen(state, node);
            }
            Action::Trust(node) => {
                state.suspected.remove(&node);
            }
            Action::Thaw => {
                if let Some((_, map)) = state.frozen.take()
                    && self.decisions.quirk == Quirk::ForgetsChanges
                {
                    state.map = map;
                }
            }
            _ => {
                let free = matches!(action, Action::Suspect(node) if state.off.contains(node));
                state.spent.faults += u8::from(!free);
                self.fault(state, action);
            }
        }
    }

    fn fault(&self, state: &mut State, action: &Action) {
        match *action {
            Action::Crash(id) => {
                if let Some(replica) = state.replica(id) {
                    agent::crash(replica);
                }
            }
            Action::End(id) => {
                if self.decisions.quirk == Quirk::EndsWithOpenGate {
                    show_unacknowledged(state, id);
                }
                agent::end(state, id);
            }
            Action::Lose(id) => {
                if let Some(replica) = state.replica(id) {
                    agent::lose(replica);
                }
            }
            Action::PowerOff(node) => {
                state.off.insert(node);
                let here: Vec<ReplicaId> =
                    state.replicas.iter().filter(|(_, r)| r.node == node).map(|(id, _)| *id).collect();
                for id in here {
                    if let Some(replica) = state.replica(id) {
                        agent::power_off(replica);
                    }
                }
            }
            Action::Suspect(node) => {
                state.suspected.insert(node);
            }
            Action::Freeze(node) => state.frozen = Some((node, state.map.clone())),
            Action::GiveUp(letter) => coordinator::give_up(state, letter),
            Action::TakeOver { split } => coordinator::take_over(state, split),
            _ => {}
        }
    }

    /// Only a mutant reopens tunnels after a restart.
    fn reopen(&self, state: &mut State, node: NodeId) {
        if self.decisions.quirk != Quirk::Reopens {
            return;
        }
        let here: Vec<ReplicaId> =
            state.replicas.iter().filter(|(_, r)| r.node == node).map(|(id, _)| *id).collect();
        for id in here {
            if let Some(replica) = state.replica(id)
                && let Some(route) = replica.file.clone()
            {
                replica.instance.mode = Mode::Standby;
                replica.standing.started();
                replica.downstream = Some(route);
            }
        }
    }
}

/// Whether an action is possible while these replicas are isolated. The first primary still reconciles with
/// its stale map.
pub fn passes_by(action: &Action, cut_off: &BTreeSet<ReplicaId>) -> bool {
    match action {
        Action::Thaw => cut_off.is_empty(),
        Action::Trust(node) => !cut_off.contains(&ReplicaId(node.0)),
        Action::Deliver(letter) => !cut_off.contains(&letter.replica),
        Action::Keep(replica) => *replica == FIRST || !cut_off.contains(replica),
        _ => true,
    }
}

/// Applies an operator's order. A refused one changes nothing and may be repeated.
fn operate(state: &mut State, action: &Action) {
    let Some(record) = state.map.database() else { return };
    let (database, now_ms) = (record.id, 0);
    let command = match action {
        Action::Switchover => Command::BeginSwitchover { database, to: None, now_ms },
        Action::Move => {
            let last = record.current.voters.last().and_then(|r| record.node_of(*r));
            let Some(from) = last else { return };
            Command::BeginMove { database, from, to: SPARE, now_ms }
        }
        Action::GiveUpLost => Command::BeginForceRecover { database, candidate: None, now_ms },
        Action::Cancel => {
            let Some(operation) = record.operation else { return };
            Command::CancelOperation { operation, attempt: None, because: None, now_ms }
        }
        _ => return,
    };
    if Arc::make_mut(&mut state.map.0).apply(command).is_ok() {
        let spent = &mut state.spent;
        match action {
            Action::Switchover => spent.switchovers += 1,
            Action::Move => spent.moves += 1,
            Action::GiveUpLost => spent.words += 1,
            _ => spent.cancels += 1,
        }
    }
}

/// Acknowledges every commit that the quorum has, if the gate is open.
fn acknowledge(state: &mut State, id: ReplicaId) {
    let Some(replica) = state.replicas.get(&id) else { return };
    let GateReport::Open(reign) = replica.gate else { return };
    let released = replica.instance.released();
    let writes: Vec<u8> = replica.instance.log[..released.min(replica.instance.log.len())]
        .iter()
        .filter_map(|e| if let Entry::Write(number) = e { Some(*number) } else { None })
        .collect();
    for number in writes {
        state.acknowledged.entry(number).or_insert(reign);
    }
}

/// A stopping instance cancels the waits for the quorum, which makes those commits visible to readers.
fn show_unacknowledged(state: &mut State, id: ReplicaId) {
    let Some(replica) = state.replicas.get(&id) else { return };
    let GateReport::Open(reign) = replica.gate else { return };
    for entry in &replica.instance.log {
        if let Entry::Write(number) = entry {
            state.acknowledged.entry(*number).or_insert(reign);
        }
    }
}

impl Model for Writes {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let steps = self.prologue.iter().enumerate();
        // The bounds apply only after the prologue.
        let before = Writes::new(heal::unbounded(&self.bounds), self.decisions);
        vec![steps.fold(
            self.first(),
            |state, (at, action)| match before.next_state(&state, action.clone()) {
                Some(next) => next,
                None => panic!("step {at} of the prologue does nothing: {action:?}"),
            },
        )]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        self.progress(state, actions);
        self.disturb(state, actions);
        actions.retain(|action| passes_by(action, &self.bounds.cut_off));
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut next = last.clone();
        self.act(&mut next, &action);
        if next == *last {
            return None;
        }
        invariants::stepped(last, &mut next);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        invariants::properties(self.bounds.leases)
    }
}
