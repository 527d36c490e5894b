//! Adds and removes the voters and learners of a stable database.

use super::allocation::{allocate, place};
use super::decision::{Act, Note};
use super::loss::{is_beyond_return, is_down, lost};
use super::view::{Health, View};
use super::{ownership, rewind};
use quorate_model::{
    Change, Configuration, Database, EventKind, OperationKind, ReplicaId, ReplicaState, RunState,
};
use std::collections::BTreeSet;

/// Records replicas as down or up in the map, so that the replacement timer survives a change of coordinator.
pub(super) fn marks(view: &View<'_>, database: &Database) -> Option<Act> {
    let mut copies = database.replicas.iter().filter(|(id, _)| !database.is_quarantined(**id));
    copies.find_map(|(id, replica)| {
        // An impaired primary still serves, so it is not lost.
        let lost = *id != database.current.primary
            && matches!(view.health(database, *id), Health::Unwell { .. })
            && !matches!(
                view.report(*id).map(|r| &r.run),
                Some(RunState::Building | RunState::Absent | RunState::Starting | RunState::Rewinding)
            )
            && view.unwell_for(database, *id) >= view.timers.shrink_after.min(view.timers.replace_after);
        let state = match (lost, replica.state) {
            (_, ReplicaState::Incomplete { floor }) if rewind::is_past(view, database, *id, floor) => {
                ReplicaState::Up
            }
            (true, ReplicaState::Up) => ReplicaState::Down { since_ms: view.unix_ms },
            (false, ReplicaState::Down { .. }) if view.health(database, *id) == Health::Well => {
                ReplicaState::Up
            }
            _ => return None,
        };
        Some(Act::Propose {
            change: Change::MarkReplica { replica: *id, state },
            note: match (state, view.health(database, *id)) {
                (ReplicaState::Up, _) if !replica.state.may_count() => Note::Event {
                    kind: EventKind::ReplicaBuilt,
                    reason: format!("{id} was rewound and is past its floor"),
                    from: None,
                    to: Some(*id),
                },
                (ReplicaState::Down { .. }, Health::Unwell { reason, .. }) => {
                    Note::Event { kind: EventKind::ReplicaLost, reason, from: Some(*id), to: None }
                }
                _ => Note::Nothing,
            },
        })
    })
}

fn join(database: &Database, voters: BTreeSet<ReplicaId>) -> Act {
    Act::Propose { change: joined(database, voters), note: Note::Nothing }
}

/// The change to these voters under the same primary.
pub(super) fn joined(database: &Database, voters: BTreeSet<ReplicaId>) -> Change {
    let k = database.current.k.min(voters.len() as u32).max(1);
    Change::Join { current: Configuration { primary: database.current.primary, voters, k } }
}

fn has_live_voter(view: &View<'_>, database: &Database) -> bool {
    database.current.voters.iter().any(|r| view.health(database, *r) == Health::Well)
}

/// Removes a lost voter if another is healthy, so that the remaining voter can take over alone.
pub(super) fn shrink(view: &View<'_>, database: &Database) -> Option<Act> {
    let voters = &database.current.voters;
    let live = has_live_voter(view, database);
    let dead = voters.iter().find(|r| lost(view, database, **r))?;
    let rest: BTreeSet<ReplicaId> = voters.iter().copied().filter(|r| r != dead).collect();
    (live && !rest.is_empty()).then(|| join(database, rest))
}

/// Removes the oldest voter if there are too many, as after an interrupted move.
pub(super) fn take_out_surplus(view: &View<'_>, database: &Database) -> Option<Act> {
    let wanted = database.wanted_voters();
    let voters = &database.current.voters;
    let is_surplus = voters.len() > wanted
        && ownership::running(view, database).is_none()
        && voters.iter().all(|r| view.is_ready(database, *r));
    let oldest = voters.first().filter(|_| is_surplus)?;
    Some(join(database, voters.iter().copied().filter(|r| r != oldest).collect()))
}

/// Makes a learner that has caught up a voter, in place of a lost voter if necessary.
pub(super) fn admit_learner(view: &View<'_>, database: &Database) -> Option<Act> {
    let wanted = database.wanted_voters();
    let moving = match ownership::running(view, database).map(|o| &o.kind) {
        Some(OperationKind::MoveReplica { built, .. }) => Some(*built),
        _ => None,
    };
    if database.is_read_only() {
        return None;
    }
    let ready = database.learners().find(|r| Some(*r) != moving && view.is_ready(database, *r))?;
    let mut voters = database.current.voters.clone();
    if voters.len() >= wanted {
        let dead = voters.iter().copied().find(|r| lost(view, database, *r))?;
        voters.remove(&dead);
    } else if voters.len() == 1 && voters.iter().all(|r| lost(view, database, *r)) {
        voters.clear();
    }
    voters.insert(ready);
    Some(join(database, voters))
}

/// Drops an unusable learner at once, and an unavailable one when a node exists for its replacement.
pub(super) fn forget_lost(view: &View<'_>, database: &Database) -> Option<Act> {
    let mut lost = database.learners().filter(|r| is_beyond_return(view, database, *r));
    lost.find_map(|gone| drop_unless_needed(view, database, gone))
}

fn drop_unless_needed(view: &View<'_>, database: &Database, gone: ReplicaId) -> Option<Act> {
    let node_is_down = is_down(view, database, gone);
    // Its data is intact, and a replacement on its node would use the same disk.
    let is_impaired = matches!(view.report(gone).map(|r| &r.run), Some(RunState::Impaired(_)));
    // Its data is intact, and it runs again once its major is installed.
    let lacks_major = !view.is_no_copy(gone)
        && database.node_of(gone).is_some_and(|n| view.map.missing_major(database.id, n).is_some());
    let successor_elsewhere = place(view, database, Some(gone)).is_some();
    let enough = database.copies().count() > database.copies as usize;
    if node_is_down && !successor_elsewhere && !enough {
        return None;
    }
    // It may be the only other copy that can be reached, until its successor works.
    let works = |r: &ReplicaId| *r == database.current.primary || view.is_ready(database, *r);
    // Recovery after a crash may end sooner than a new copy would.
    let recovers = view.report(gone).is_some_and(|r| r.run == RunState::Starting && r.pid.is_some());
    if (is_impaired || lacks_major || recovers)
        && database.copies().filter(works).count() < database.copies as usize
    {
        return None;
    }
    Some(Act::Propose {
        change: Change::DropReplica { replica: gone },
        note: Note::Event {
            kind: EventKind::ReplicaLost,
            reason: match view.health(database, gone) {
                Health::Unwell { reason, .. } => format!("{reason}; it is dropped"),
                _ => format!("{gone} is dropped"),
            },
            from: Some(gone),
            to: None,
        },
    })
}

/// Adds a learner if a replica is missing or needs replacement. Drops a surplus learner, as when a replica
/// returns after its replacement was built.
pub(super) fn complete(view: &View<'_>, database: &Database) -> Option<Act> {
    let operation = ownership::running(view, database);
    let moving = matches!(operation.map(|o| &o.kind), Some(OperationKind::MoveReplica { .. }));
    let copies = database.copies as usize;
    let held = database.copies().count();
    let doomed = database.copies().filter(|r| is_beyond_return(view, database, *r)).count();
    if held < copies + doomed {
        return allocate(view, database);
    }
    let surplus = held > copies && !moving;
    let full = database.current.voters.len() + 1 >= copies;
    let voters_live = database.current.voters.iter().all(|r| view.health(database, *r) == Health::Well);
    if surplus && full && voters_live {
        // The newest copy has the least to lose.
        let extra = database.learners().max()?;
        return Some(Act::Propose {
            change: Change::DropReplica { replica: extra },
            note: Note::Event {
                kind: EventKind::ReplicaLost,
                reason: format!("{extra} is one copy too many"),
                from: Some(extra),
                to: None,
            },
        });
    }
    None
}
