//! Liveness: without further faults, the database recovers (safety:eventual-recovery).
//!
//! The check ends all faults, except that a node may be gone for good, and always takes the first enabled action,
//! until the database is stable and open, and has a voter that can acknowledge commits.
//! It runs from a sample of the states, because stateright's `eventually` does not detect cycles.

use super::state::WritesState;
use super::{WriteAction, WriteBounds, WritesModel};
use crate::decisions::Decisions;
use quorate_model::{GateReport, Phase, ReplicaId};
use stateright::Model;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::Ordering;

/// The step limit: ten times the longest recovery observed.
const STEPS: usize = 600;

fn is_recovered(bounds: &WriteBounds, state: &WritesState) -> bool {
    let Some(record) = state.map.database() else { return false };
    let can_acknowledge =
        |voter: &ReplicaId| Some(*voter) != bounds.stuck && record.node_of(*voter) != bounds.gone;
    record.phase == Phase::Stable
        && record.current.voters.iter().any(can_acknowledge)
        // Commits must also work again after a forced recovery.
        && !record.is_read_only()
        && state.replicas.get(&record.current.primary).is_some_and(|r| {
            r.is_primary() && matches!(r.gate, GateReport::Open(term) if term.same_term(record.epoch))
        })
}

impl WritesModel {
    /// Checks safety:eventual-recovery if this state is in the sample.
    pub fn heals(&self, state: &WritesState) -> bool {
        if self.heal_one_in == 0 {
            return true;
        }
        let mut hasher = DefaultHasher::new();
        state.hash(&mut hasher);
        if !hasher.finish().is_multiple_of(self.heal_one_in) {
            return true;
        }
        self.healed.fetch_add(1, Ordering::Relaxed);
        walk(&self.bounds, self.decisions, state.clone(), |_| true, |state| is_recovered(&self.bounds, state))
            .is_some()
    }
}

/// Bounds that do not limit recovery. Leases are off, because a renewal would always be enabled.
pub fn unbounded(bounds: &WriteBounds) -> WriteBounds {
    WriteBounds {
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
    bounds: &WriteBounds,
    decisions: Decisions,
    mut state: WritesState,
    may: impl Fn(&WriteAction) -> bool,
    is_there: impl Fn(&WritesState) -> bool,
) -> Option<Vec<WriteAction>> {
    state.zombie = None;
    let mut steps = Vec::new();
    let bounds = unbounded(bounds);
    let calm = WritesModel::new(bounds, decisions);
    for _ in 0..STEPS {
        if is_there(&state) {
            return Some(steps);
        }
        let mut actions = Vec::new();
        calm.progress(&state, &mut actions);
        actions.extend(state.replicas.keys().map(|id| WriteAction::Expire(*id)));
        actions.retain(&may);
        // The coordinator runs last, and time advances only if its pass changed nothing.
        let next = |action: WriteAction| Some((calm.next_state(&state, action.clone())?, action));
        let (next, action) = actions.into_iter().find_map(next)?;
        steps.push(action);
        state = next;
    }
    None
}
