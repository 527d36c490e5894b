//! The invariants of writes and reconfiguration, as predicates.
//!
//! Most apply to one state. Those that apply to a transition record a violation in [`State::broken`].

use super::postgres::Entry;
use super::state::{Letter, Map, Replica, State};
use super::{Writes, agent, lease};
use crate::property;
use quorate_model::{Epoch, GateReport, OperationId, OperationKind, OperationState, Phase, ReplicaId, Step};
use stateright::Property;
use std::collections::BTreeMap;

pub fn properties(leases: bool) -> Vec<Property<Writes>> {
    let reads = leases.then(|| Property::always(property::FRESH_READS, |_, s: &State| shows_acknowledged(s)));
    let mut all = vec![
        Property::always(property::DURABLE_COMMITS, |_, s: &State| holds_acknowledged(s)),
        Property::always(property::FENCED_ACKS, |_, s: &State| s.replicas.values().all(|r| keeps_promise(r))),
        Property::always(property::QUORUM_INTERSECTION, |_, s: &State| !is_usable_after_election(s)),
        Property::always(property::LOG_MATCHING, |_, s: &State| streams_prefixes(s)),
        Property::always(property::ONE_PRIMARY, |_, s: &State| s.broken != Some(property::ONE_PRIMARY)),
        Property::always(property::OPEN_AFTER_BARRIER, |_, s: &State| {
            s.broken != Some(property::OPEN_AFTER_BARRIER)
        }),
        Property::always(property::VALID_CONFIGURATION, |_, s: &State| names_within(s)),
        Property::always(property::LOSS_BY_ORDER_ONLY, |_, s: &State| {
            s.broken != Some(property::LOSS_BY_ORDER_ONLY) && loses_by_word(s)
        }),
        Property::always(property::ONLY_VOTERS_COUNT, |_, s: &State| counts_members(s)),
        Property::always(property::REWOUND_PAST_FLOOR, |_, s: &State| bars_discarded(s)),
        Property::always(property::STEPS_ONCE, |_, s: &State| s.broken != Some(property::STEPS_ONCE)),
        Property::always(property::EVENTUAL_RECOVERY, |model: &Writes, s: &State| model.heals(s)),
    ];
    all.extend(reads);
    all
}

fn holds(replica: &Replica, write: u8) -> bool {
    replica.instance.log.contains(&Entry::Write(write))
}

/// The record counts no more losses than an operator has ordered (safety:loss-by-order-only). An uncounted
/// loss violates safety:durable-commits.
fn loses_by_word(state: &State) -> bool {
    state.map.database().is_some_and(|d| d.epoch.data_loss <= u64::from(state.spent.words))
}

/// Checks safety:durable-commits within one data-loss epoch, for open primaries and for a recorded candidate.
fn holds_acknowledged(state: &State) -> bool {
    if let Some(record) = state.map.database()
        && matches!(record.phase, Phase::Promoting { .. })
        && let Some(candidate) = state.replicas.get(&record.current.primary)
    {
        let reign = record.epoch.reign();
        let counts = |acked_in: &Epoch| *acked_in < reign && acked_in.data_loss == reign.data_loss;
        if state.acknowledged.iter().any(|(write, acked_in)| counts(acked_in) && !holds(candidate, *write)) {
            return false;
        }
    }
    let activated = state.replicas.values().filter(|r| r.is_primary());
    activated.filter_map(|r| if let GateReport::Open(reign) = r.gate { Some((r, reign)) } else { None }).all(
        |(r, reign)| {
            let counts = |acked_in: &Epoch| *acked_in <= reign && acked_in.data_loss == reign.data_loss;
            state.acknowledged.iter().all(|(write, acked_in)| !counts(acked_in) || holds(r, *write))
        },
    )
}

/// A result that could leave the gate now shows every write that any primary acknowledged
/// (safety:fresh-reads).
fn shows_acknowledged(state: &State) -> bool {
    let primary = state.replicas.get(&lease::ASKS).filter(|r| state.is_on(r) && lease::may_leave(r));
    primary.is_none_or(|r| state.acknowledged.keys().all(|write| holds(r, *write)))
}

/// Gate and tunnels belong to the promised term or a newer one, and only a primary's gate is open
/// (safety:fenced-acks).
fn keeps_promise(replica: &Replica) -> bool {
    let promise = replica.standing.promise();
    let gate = match replica.gate {
        GateReport::Open(reign) => reign == promise && replica.standing.leading == Some(reign),
        _ => true,
    };
    gate && replica.upstream.as_ref().is_none_or(|a| a.reign == promise)
        && replica.downstream.as_ref().is_none_or(|r| r.epoch >= promise)
}

/// Once a winner is recorded, no primary of an older term may have a write quorum
/// (safety:quorum-intersection). Older data-loss epochs are exempt: their primary could not be fenced, and
/// the operator accepted the loss.
fn is_usable_after_election(state: &State) -> bool {
    let Some(record) = state.map.database() else { return false };
    if !matches!(record.phase, Phase::Promoting { .. } | Phase::Stable | Phase::Joint) {
        return false;
    }
    state.replicas.iter().any(|(id, primary)| {
        let now = record.epoch.reign();
        let old =
            primary.standing.leading.is_some_and(|reign| reign < now && reign.data_loss == now.data_loss);
        let names = &primary.instance.names;
        old && primary.is_primary()
            && names.who.iter().filter(|s| state.is_connected(*id, **s)).count() >= names.k
    })
}

/// Checks safety:log-matching.
fn streams_prefixes(state: &State) -> bool {
    state.replicas.iter().filter(|(_, r)| r.downstream.is_some()).all(|(id, standby)| {
        state
            .replicas
            .iter()
            .filter(|(p, _)| state.is_streaming(**p, *id))
            .all(|(_, primary)| primary.instance.log.starts_with(&standby.instance.log))
    })
}

/// The record is valid, and its primary's sync names are within the configurations in force
/// (safety:valid-configuration).
fn names_within(state: &State) -> bool {
    let Some(record) = state.map.database() else { return false };
    let members = record.members();
    record.check().is_ok()
        && leading(state, record.epoch).all(|(_, r)| {
            let names = &r.instance.names;
            let has_names = !names.who.is_empty() || record.is_read_only();
            names.k >= 1 && has_names && names.who.is_subset(&members)
        })
}

/// Every standby that a walsender counts is a member (safety:only-voters-count).
fn counts_members(state: &State) -> bool {
    let Some(record) = state.map.database() else { return false };
    let members = record.members();
    leading(state, record.epoch).all(|(_, r)| r.instance.counted().all(|(s, _)| members.contains(&s)))
}

/// The record bars every replica below its floor (safety:rewound-past-floor). A forced recovery may override
/// this.
fn bars_discarded(state: &State) -> bool {
    if state.spent.words > 0 {
        return true;
    }
    let Some(record) = state.map.database() else { return false };
    let known = state.replicas.iter().filter(|(id, _)| record.replicas.contains_key(id));
    known.filter(|(_, r)| r.floor.is_some()).all(|(id, _)| record.is_barred(*id))
}

fn leading(state: &State, epoch: Epoch) -> impl Iterator<Item = (&ReplicaId, &std::sync::Arc<Replica>)> {
    let reign = epoch.reign();
    state.replicas.iter().filter(move |(_, r)| r.is_primary() && r.standing.leading == Some(reign))
}

/// Checks safety:steps-once when an order completes.
pub fn obeyed(state: &mut State, letter: Letter, took_effect: bool) {
    let promise = state.replicas.get(&letter.replica).map(|r| r.standing.promise());
    if took_effect && promise.is_some_and(|p| p > letter.epoch.reign()) {
        state.broken.get_or_insert(property::STEPS_ONCE);
    }
}

/// Checks a coordinator's change of the map. A loss must be a single step of a running forced recovery
/// (safety:loss-by-order-only), and a replaced attempt must change nothing (safety:steps-once).
pub fn recorded(before: &Map, after: &mut State, attempt: Option<(OperationId, u32)>) {
    let (Some(was), Some(is)) = (before.database(), after.map.database()) else { return };
    let by = attempt.and_then(|(id, number)| Some((before.0.operations.get(&id)?, number)));
    let replaced = by.is_some_and(|(operation, number)| operation.attempt != number);
    let ordered = by.is_some_and(|(operation, _)| {
        matches!(operation.kind, OperationKind::ForceRecover { .. })
            && operation.state == OperationState::Running
            && !matches!(operation.step, Step::Recovering { .. })
    });
    if is.epoch.data_loss > was.epoch.data_loss && !(ordered && is.epoch.data_loss == was.epoch.data_loss + 1)
    {
        after.broken.get_or_insert(property::LOSS_BY_ORDER_ONLY);
    }
    if replaced && *before != after.map {
        after.broken.get_or_insert(property::STEPS_ONCE);
    }
}

/// Checks safety:one-primary and safety:open-after-barrier on a transition.
pub fn stepped(last: &State, next: &mut State) {
    let epoch = |s: &State| s.map.database().map(|d| d.epoch);
    let mut broken = epoch(next) < epoch(last);
    let mut leads: BTreeMap<Epoch, ReplicaId> = BTreeMap::new();
    let mut opened = Vec::new();
    for (id, replica) in &next.replicas {
        let before = last.replicas.get(id);
        broken |= before.is_some_and(|b| b.standing.promise() > replica.standing.promise());
        if let Some(reign) = replica.standing.leading {
            broken |= next.reigns.get(&reign).is_some_and(|leader| leader != id);
            leads.insert(reign, *id);
        }
        if replica.gate.is_open() && before.is_none_or(|b| b.gate != replica.gate) {
            opened.push(*id);
        }
    }
    next.reigns.extend(leads);
    let missing = |id: &ReplicaId| {
        let Some(record) = next.map.database() else { return false };
        let GateReport::Open(reign) = next.replicas[id].gate else { return false };
        let of_record = record.epoch.same_reign(reign) && record.current.primary == *id;
        of_record && !agent::holds_row(next, &record.current, reign)
    };
    let row_missing = opened.iter().any(missing);
    if broken {
        next.broken = Some(property::ONE_PRIMARY);
    } else if row_missing {
        next.broken = Some(property::OPEN_AFTER_BARRIER);
    }
}
