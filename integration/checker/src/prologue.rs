//! Steps taken before a check, to reach states that are too deep for a search from a healthy cluster.
//!
//! A prologue is a run of the model itself and uses the same decisions as the check.

use crate::decisions::DAEMON;
use crate::writes::coordinator::FIRST_COORDINATOR;
use crate::writes::state::{Letter, State, Word};
use crate::writes::{Action, Bounds, Writes, heal, passes_by};
use quorate_model::{Epoch, NodeId, Phase, ReplicaId, RunState};
use quorate_reconfig_agent::decide::OrderKind;
use stateright::Model;

const OLD: ReplicaId = ReplicaId(1);
const NEW: ReplicaId = ReplicaId(2);
const OTHER: ReplicaId = ReplicaId(3);
const LOOK: Action = Action::Coordinate { zombie: false, late: false };

fn deliver(kind: OrderKind, replica: ReplicaId) -> Action {
    let epoch = Epoch::new(0, 2, 0);
    Action::Deliver(Letter { from: FIRST_COORDINATOR, epoch, replica, kind, awaited: true })
}

/// The old primary is suspected; both secondaries are fenced, and the first of them is promoted.
fn failover() -> Vec<Action> {
    vec![
        Action::Suspect(NodeId(OLD.0)),
        LOOK,
        LOOK,
        deliver(OrderKind::Fence, NEW),
        deliver(OrderKind::Fence, OTHER),
        LOOK,
        LOOK,
        deliver(OrderKind::Promote, NEW),
        Action::Finish(NEW, 0),
        Action::Finish(NEW, 0),
    ]
}

/// The isolated old primary has an unreplicated write and the longest WAL. The new primary is open and has
/// acknowledged a write, but the record is not Stable yet.
pub fn reign_of_the_second() -> Vec<Action> {
    let mut steps = vec![Action::Write(OLD)];
    steps.extend(failover());
    steps.extend([
        LOOK,
        deliver(OrderKind::Attach, OTHER),
        deliver(OrderKind::Barrier, NEW),
        Action::Finish(NEW, 0),
        Action::Ship(NEW, OTHER),
        Action::Finish(NEW, 0),
        LOOK,
        deliver(OrderKind::Open, NEW),
        Action::Write(NEW),
        Action::Ship(NEW, OTHER),
        Action::Acknowledge(NEW),
    ]);
    steps
}

/// An acknowledged write is on the old and the new primary only. The old one also has an unreplicated write.
/// The new one is promoted and has shipped nothing.
pub fn candidate_alone_has_it() -> Vec<Action> {
    let mut steps =
        vec![Action::Write(OLD), Action::Ship(OLD, NEW), Action::Acknowledge(OLD), Action::Write(OLD)];
    steps.extend(failover());
    steps
}

/// The two nodes that hold an acknowledged write are powered off. The third is fenced, which does not cover
/// the configuration, and the record shows a lost quorum.
pub fn quorum_is_lost() -> Vec<Action> {
    let late = Action::Coordinate { zombie: false, late: true };
    vec![
        Action::Write(OLD),
        Action::Ship(OLD, NEW),
        Action::Acknowledge(OLD),
        Action::PowerOff(NodeId(OLD.0)),
        Action::PowerOff(NodeId(NEW.0)),
        Action::Suspect(NodeId(OLD.0)),
        Action::Suspect(NodeId(NEW.0)),
        LOOK,
        LOOK,
        deliver(OrderKind::Fence, OTHER),
        late,
    ]
}

/// Continues [`candidate_alone_has_it`] without faults, until the database is stable and the former primary
/// is found divergent.
pub fn former_primary_is_divergent(bounds: &Bounds) -> Vec<Action> {
    let is_there = |state: &State| {
        let divergent = state.replicas.get(&OLD).is_some_and(|r| r.standing.run == RunState::Divergent);
        divergent && is_stable(state, NEW)
    };
    go_on(bounds, candidate_alone_has_it(), |_| true, is_there)
}

fn is_stable(state: &State, primary: ReplicaId) -> bool {
    state.map.database().is_some_and(|d| d.phase == Phase::Stable && d.current.primary == primary)
}

/// Extends `steps` with fault-free actions that `may` allows, until `is_there` holds.
fn go_on(
    bounds: &Bounds,
    mut steps: Vec<Action>,
    may: impl Fn(&Action) -> bool,
    is_there: impl Fn(&State) -> bool,
) -> Vec<Action> {
    let model = Writes { prologue: steps.clone(), ..Writes::new(bounds.clone(), DAEMON) };
    let way = model.init_states().pop().and_then(|state| heal::walk(bounds, DAEMON, state, may, is_there));
    // A check that starts from the wrong state would prove nothing.
    steps.extend(way.expect("a prologue comes to its end"));
    steps
}

/// Both other replicas fail permanently while the former primary is being rewound, and an operator forces a
/// recovery. The remaining replica may have less WAL than it once acknowledged.
pub fn incomplete_copy_is_left(bounds: &Bounds) -> Vec<Action> {
    let is_there = |state: &State| state.replicas.get(&OLD).is_some_and(|r| r.floor.is_some());
    let mut steps = go_on(bounds, former_primary_is_divergent(bounds), |_| true, is_there);
    steps.extend([Action::Lose(NEW), Action::Lose(OTHER)]);
    let is_lost =
        |state: &State| matches!(state.map.database().map(|d| &d.phase), Some(Phase::QuorumLost { .. }));
    let mut steps = go_on(bounds, steps, |_| true, is_lost);
    steps.push(Action::GiveUpLost);
    steps
}

/// The old primary is isolated with a stale map. A new primary is open, and a failed voter of the old one has
/// been replaced by a new replica on the same node.
pub fn voter_is_replaced(bounds: &Bounds) -> Vec<Action> {
    let may = |action: &Action| passes_by(action, &[OLD].into());
    let node = NodeId(OLD.0);
    let voters = |state: &State| state.map.database().map_or(0, |d| d.current.voters.len());
    let mut steps = vec![Action::Freeze(node), Action::Suspect(node)];
    steps = go_on(bounds, steps, may, |state| is_stable(state, NEW) && voters(state) == 2);
    steps.push(Action::Lose(OTHER));
    go_on(bounds, steps, may, |state| {
        state.replicas.iter().any(|(id, r)| *id > OTHER && r.node == NodeId(OTHER.0))
    })
}

/// The primary was suspected and re-elected without one unreachable voter. Its node's map still shows the
/// election.
pub fn elected_again_unheard(bounds: &Bounds) -> Vec<Action> {
    let (node, silent) = (NodeId(OLD.0), NodeId(NEW.0));
    let steps =
        vec![Action::Suspect(silent), Action::Suspect(node), LOOK, Action::Freeze(node), Action::Trust(node)];
    go_on(bounds, steps, |action| passes_by(action, &[NEW].into()), |state| is_stable(state, OLD))
}

/// An unreachable voter was removed just after it granted a lease. The map on the primary's node does not
/// show the removal.
pub fn voter_is_taken_out(bounds: &Bounds) -> Vec<Action> {
    let late = Action::Coordinate { zombie: false, late: true };
    let grant = Word { epoch: Epoch::new(0, 1, 0), by: NEW };
    let steps = vec![
        Action::Suspect(NodeId(NEW.0)),
        late.clone(),
        Action::Freeze(NodeId(OLD.0)),
        late,
        Action::Ask(grant),
        Action::Hear(grant),
    ];
    go_on(bounds, steps, |action| passes_by(action, &[NEW].into()), |state| is_stable(state, OLD))
}
