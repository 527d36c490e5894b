//! Liveness: without further faults, the database recovers (I14).
//!
//! The check ends all faults and always takes the first enabled action, until the database is stable and
//! open. It runs from a sample of the states, because stateright's `eventually` does not detect cycles.

use super::state::State;
use super::{Action, Bounds, Writes};
use crate::decisions::Decisions;
use quorate_model::{GateReport, Phase};
use stateright::Model;
use std::sync::Arc;

/// The step limit: ten times the longest recovery observed.
const STEPS: usize = 600;

fn rests(state: &State) -> bool {
    let Some(record) = state.map.database() else { return false };
    record.phase == Phase::Stable
        // Commits must also work again after a forced recovery.
        && !record.is_read_only()
        && state.replicas.get(&record.current.primary).is_some_and(|r| {
            r.is_primary() && matches!(r.gate, GateReport::Open(reign) if reign.same_reign(record.epoch))
        })
}

pub fn heals(model: &Writes, state: State) -> bool {
    way(&model.bounds, model.decisions, state).is_some()
}

pub fn way(bounds: &Bounds, decisions: Decisions, state: State) -> Option<usize> {
    walk(bounds, decisions, state, |_| true, rests).map(|steps| steps.len())
}

/// Bounds that do not limit recovery. Leases are off, because a renewal would always be enabled.
pub fn unbounded(bounds: &Bounds) -> Bounds {
    Bounds {
        elections: u8::MAX,
        joins: u8::MAX,
        built: 8,
        faults: 0,
        writes: 0,
        leases: false,
        ..bounds.clone()
    }
}

/// The fault-free steps to the first state where `is_there` holds, using only actions that `may` allows.
pub fn walk(
    bounds: &Bounds,
    decisions: Decisions,
    mut state: State,
    may: impl Fn(&Action) -> bool,
    is_there: impl Fn(&State) -> bool,
) -> Option<Vec<Action>> {
    state.zombie = None;
    let mut steps = Vec::new();
    let bounds = unbounded(bounds);
    let calm =
        Writes { bounds, decisions, only: &[], heal_one_in: 0, healed: Arc::default(), prologue: Vec::new() };
    for _ in 0..STEPS {
        if is_there(&state) {
            return Some(steps);
        }
        let mut actions = Vec::new();
        calm.progress(&state, &mut actions);
        actions.extend(state.replicas.keys().map(|id| Action::Expire(*id)));
        actions.retain(&may);
        // The coordinator runs last, and time advances only if its pass changed nothing.
        let next = |action: Action| Some((calm.next_state(&state, action.clone())?, action));
        let (next, action) = actions.into_iter().find_map(next)?;
        steps.push(action);
        state = next;
    }
    None
}
