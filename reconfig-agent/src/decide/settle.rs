//! Maintains a database that has a primary: detects the primary's failure, replaces replicas and changes
//! voters.

use super::operate::{self, UnderWay};
use super::reconfigure::barrier;
use super::view::{Health, Progress, Trigger, View};
use super::{Act, Note, order, placeholders, returning};
use quorate_model::{
    Change, Configuration, Database, DiskState, EventKind, InstanceRole, NodeId, OperationKind, ReplicaId,
    ReplicaState, RunState, placement,
};
use std::collections::{BTreeMap, BTreeSet};

/// The reason to elect a new primary, if there is one.
fn primary_trouble(view: &View<'_>, database: &Database, progress: &Progress) -> Option<Trigger> {
    let primary = database.current.primary;
    let trigger = |reason: String, reported_by, detect_ms, restart| Trigger {
        reason,
        reported_by,
        detect_ms,
        from: primary,
        restart,
        switchover: false,
        wish: None,
    };
    if let Some(down) = database.node_of(primary).and_then(|n| view.down.get(&n)) {
        let Health::Unwell { reason, reported_by } = view.health(database, primary) else { return None };
        return Some(trigger(reason, reported_by, down.silent_ms, false));
    }
    let heard = view.reports.get(&primary);
    let settled = view.timers.settle + progress.entered_ms.max(view.leading_since_ms);
    let Some(heard) = heard.filter(|h| view.now_ms.saturating_sub(h.at_ms) <= view.timers.report_stale)
    else {
        // The node is reachable but sends no reports, which is a fault if it lasts.
        let quiet = view.now_ms.saturating_sub(heard.map_or(0, |h| h.at_ms).max(settled));
        return (quiet > 2 * view.timers.report_stale)
            .then(|| trigger(format!("no report of {primary} for {quiet} ms"), None, quiet, true));
    };
    let report = &heard.report;
    match &report.run {
        run if run.answers() && report.role == InstanceRole::Primary => {}
        // A restarted instance is a standby. Unless its gate was seen open in this term, the report may
        // predate the record.
        RunState::Running | RunState::Impaired(_) | RunState::Starting
            if heard.led == Some(database.epoch.reign()) =>
        {
            let reason = format!("postmaster of {primary} ended and was started again");
            return Some(trigger(reason, Some(report.node), 0, false));
        }
        RunState::Running | RunState::Impaired(_) | RunState::Starting => {
            return (heard.at_ms > settled)
                .then(|| trigger(format!("{primary} was restarted"), Some(report.node), 0, true));
        }
        // Its node has just started, and its agent has not inspected the replica yet.
        RunState::Absent | RunState::Building => {
            let Health::Unwell { reason, reported_by } = view.health(database, primary) else { return None };
            return (heard.at_ms > settled).then(|| trigger(reason, reported_by, 0, true));
        }
        _ => {
            let Health::Unwell { reason, reported_by } = view.health(database, primary) else { return None };
            return Some(trigger(reason, reported_by, 0, false));
        }
    }
    let closed = !view.is_gate_open(database) && heard.at_ms > settled;
    closed.then(|| trigger(format!("the gate of {primary} is not open"), Some(report.node), 0, true))
}

/// Stable: a fault of the primary first, then an operation, then the number and the health of the copies.
pub fn stable(view: &View<'_>, database: &Database, progress: &Progress) -> Vec<Act> {
    if let Some(trigger) = primary_trouble(view, database, progress) {
        return vec![Act::Elect(trigger)];
    }
    if let Some(trigger) = second_copy(view, database) {
        return vec![Act::Elect(trigger)];
    }
    if let Some(act) = hand_over(view, database, progress) {
        return vec![act];
    }
    match operate::under_way(view, database) {
        UnderWay::Nothing => {}
        UnderWay::Elsewhere => return Vec::new(),
        UnderWay::Mine(operation) => {
            if let Some(acts) = operate::stable(view, database, progress, operation) {
                return acts;
            }
        }
    }
    let act = marks(view, database)
        .or_else(|| shrink(view, database))
        .or_else(|| take_out_surplus(view, database))
        .or_else(|| admit_learner(view, database))
        .or_else(|| returning::rewind(view, database, progress))
        .or_else(|| forget_lost(view, database))
        .or_else(|| complete(view, database))
        .or_else(|| elect_without_voters(view, database));
    act.into_iter().collect()
}

/// Every voter is lost and no node is free for a learner. No change of voters can pass its barrier, so only an election
/// can free the node of a failed voter.
fn elect_without_voters(view: &View<'_>, database: &Database) -> Option<Act> {
    let Configuration { primary, voters, .. } = &database.current;
    let is_stuck = voters.iter().any(|r| placeholders::has_failed(view, *r))
        && voters.iter().all(|r| is_lost_for_good(view, database, *r))
        && database.learners().all(|r| is_beyond_return(view, database, r));
    is_stuck.then(|| Act::Elect(Trigger::new(format!("every voter of {primary} is lost"), view.me, *primary)))
}

/// A lone primary gets its first voter by an election: it holds no lease, so it must be fenced before another
/// replica may count.
fn second_copy(view: &View<'_>, database: &Database) -> Option<Trigger> {
    if !database.is_read_only() {
        return None;
    }
    let ready = database.learners().find(|r| view.is_ready(database, *r))?;
    Some(Trigger::new(
        format!("{ready} is the second copy: commits can be acknowledged again"),
        view.me,
        database.current.primary,
    ))
}

/// Switches over from an impaired primary, for example one with a full disk, if enough healthy voters remain
/// to commit without it. Otherwise the primary stays and serves what it can.
fn hand_over(view: &View<'_>, database: &Database, progress: &Progress) -> Option<Act> {
    /// The least time between such switchovers, in case they do not help.
    const REST_MS: u64 = 10_000;
    let primary = database.current.primary;
    let rests = view.now_ms.saturating_sub(progress.entered_ms) < REST_MS;
    let Some(RunState::Impaired(why)) = view.report(primary).map(|r| &r.run).filter(|_| !rests) else {
        return None;
    };
    let ready = database.current.voters.iter().filter(|r| view.is_ready(database, **r)).count();
    let to = view.successor(database).filter(|_| ready > database.current.k as usize)?;
    Some(Act::Propose {
        change: Change::Switch { coordinator: view.me, to: Some(to) },
        note: Note::Event {
            kind: EventKind::ReplicaLost,
            reason: format!("{primary} is impaired: {why}; another copy becomes the primary"),
            from: Some(primary),
            to: Some(to),
        },
    })
}

/// Joint: the barrier of the new configuration, then Stable.
pub fn joint(view: &View<'_>, database: &Database, progress: &Progress) -> Vec<Act> {
    if let Some(trigger) = primary_trouble(view, database, progress) {
        return vec![Act::Elect(trigger)];
    }
    // All new voters are lost, so the barrier cannot pass. Only an election may abandon the change (R3).
    if !progress.passed_barrier_of(database.epoch)
        && database.current.voters.iter().all(|r| is_lost_for_good(view, database, *r))
    {
        let reason = "every voter of the change under way is lost".to_owned();
        return vec![Act::Elect(Trigger::new(reason, view.me, database.current.primary))];
    }
    if !progress.passed_barrier_of(database.epoch) {
        return order(view, database, progress, database.current.primary, barrier(database))
            .into_iter()
            .collect();
    }
    let former: BTreeSet<ReplicaId> = database.previous.iter().flat_map(|c| c.voters.clone()).collect();
    let added = database.current.voters.difference(&former).next().copied();
    let removed = former.difference(&database.current.voters).next().copied();
    let (kind, reason) = match (added, removed) {
        (Some(a), Some(r)) => (EventKind::VoterAdded, format!("{a} replaces {r}")),
        (Some(a), None) => (EventKind::VoterAdded, format!("{a} has caught up")),
        (None, Some(r)) => (
            EventKind::VoterRemoved,
            match view.health(database, r) {
                Health::Unwell { reason, .. } => reason,
                _ => format!("{r} is taken out"),
            },
        ),
        (None, None) => (EventKind::VoterAdded, "no voter changed".to_owned()),
    };
    vec![Act::Propose {
        change: Change::Stabilize { lineage: None },
        note: Note::Event { kind, reason, from: removed, to: added },
    }]
}

/// Records replicas as down or up in the map, so that the replacement timer survives a change of coordinator.
fn marks(view: &View<'_>, database: &Database) -> Option<Act> {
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
            (_, ReplicaState::Incomplete { floor }) if returning::is_past(view, database, *id, floor) => {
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
pub fn joined(database: &Database, voters: BTreeSet<ReplicaId>) -> Change {
    let k = database.current.k.min(voters.len() as u32).max(1);
    Change::Join { current: Configuration { primary: database.current.primary, voters, k } }
}

fn has_live_voter(view: &View<'_>, database: &Database) -> bool {
    database.current.voters.iter().any(|r| view.health(database, *r) == Health::Well)
}

/// Removes a lost voter if another is healthy, so that the remaining voter can take over alone.
fn shrink(view: &View<'_>, database: &Database) -> Option<Act> {
    let voters = &database.current.voters;
    let live = has_live_voter(view, database);
    let dead = voters.iter().find(|r| {
        matches!(view.health(database, **r), Health::Unwell { .. })
            && view.unwell_for(database, **r) >= view.timers.shrink_after
    })?;
    let rest: BTreeSet<ReplicaId> = voters.iter().copied().filter(|r| r != dead).collect();
    (live && !rest.is_empty()).then(|| join(database, rest))
}

/// Removes the oldest voter if there are too many, as after an interrupted move.
fn take_out_surplus(view: &View<'_>, database: &Database) -> Option<Act> {
    let wanted = (database.copies as usize).saturating_sub(1).max(1);
    let voters = &database.current.voters;
    let is_surplus = voters.len() > wanted
        && operate::running(view, database).is_none()
        && voters.iter().all(|r| view.is_ready(database, *r));
    let oldest = voters.first().filter(|_| is_surplus)?;
    Some(join(database, voters.iter().copied().filter(|r| r != oldest).collect()))
}

/// Makes a learner that has caught up a voter, in place of a lost voter if necessary.
fn admit_learner(view: &View<'_>, database: &Database) -> Option<Act> {
    let wanted = (database.copies as usize).saturating_sub(1).max(1);
    let moving = match operate::running(view, database).map(|o| &o.kind) {
        Some(OperationKind::MoveReplica { built, .. }) => Some(*built),
        _ => None,
    };
    if database.is_read_only() {
        return None;
    }
    let ready = database.learners().find(|r| Some(*r) != moving && view.is_ready(database, *r))?;
    let mut voters = database.current.voters.clone();
    if voters.len() >= wanted {
        let dead = voters.iter().copied().find(|r| {
            matches!(view.health(database, *r), Health::Unwell { .. })
                && view.unwell_for(database, *r) >= view.timers.shrink_after
        })?;
        voters.remove(&dead);
    } else if voters.len() == 1 && voters.iter().all(|r| lost(view, database, *r)) {
        voters.clear();
    }
    voters.insert(ready);
    Some(join(database, voters))
}

/// Whether a replica's data is unusable, or it has been unavailable for longer than a reboot takes.
pub(super) fn is_lost_for_good(view: &View<'_>, database: &Database, replica: ReplicaId) -> bool {
    view.is_no_copy(replica)
        || (lost(view, database, replica) && view.unwell_for(database, replica) >= view.timers.replace_after)
}

fn lost(view: &View<'_>, database: &Database, replica: ReplicaId) -> bool {
    matches!(view.health(database, replica), Health::Unwell { .. })
        && view.unwell_for(database, replica) >= view.timers.shrink_after
}

/// Whether a replica is beyond repair or has been unavailable for too long.
fn is_beyond_return(view: &View<'_>, database: &Database, replica: ReplicaId) -> bool {
    let run = view.report(replica).map(|r| &r.run);
    match run {
        Some(RunState::Failed(_)) => return true,
        Some(RunState::Divergent) if !returning::can_be_rewound(view, database, replica) => return true,
        // Commits are blocked, so there is no time to wait for an operator to free disk space.
        Some(RunState::Impaired(_)) if database.current.voters.iter().all(|r| lost(view, database, *r)) => {
            return lost(view, database, replica);
        }
        _ => {}
    }
    match database.replicas.get(&replica).map(|r| r.state) {
        Some(ReplicaState::Incomplete { .. }) => {
            run != Some(&RunState::Rewinding)
                && lost(view, database, replica)
                && view.unwell_for(database, replica) >= view.timers.replace_after
        }
        Some(ReplicaState::Down { since_ms }) => {
            lost(view, database, replica)
                && view.unix_ms.saturating_sub(since_ms) >= view.timers.replace_after
        }
        _ => false,
    }
}

/// Drops an unusable learner at once, and an unavailable one when a node exists for its replacement.
fn forget_lost(view: &View<'_>, database: &Database) -> Option<Act> {
    let mut lost = database.learners().filter(|r| is_beyond_return(view, database, *r));
    lost.find_map(|gone| drop_unless_needed(view, database, gone))
}

fn drop_unless_needed(view: &View<'_>, database: &Database, gone: ReplicaId) -> Option<Act> {
    let node_is_down = database.node_of(gone).is_some_and(|n| view.down.contains_key(&n));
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
fn complete(view: &View<'_>, database: &Database) -> Option<Act> {
    let operation = operate::running(view, database);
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

fn place(view: &View<'_>, database: &Database, without: Option<ReplicaId>) -> Option<NodeId> {
    let kept: BTreeSet<NodeId> = database
        .copies()
        .filter(|id| Some(*id) != without && !is_beyond_return(view, database, *id))
        .filter_map(|id| database.node_of(id))
        .collect();
    place_apart_from(view, database, &kept)
}

/// The best node outside the fault domains of `kept`.
fn place_apart_from(view: &View<'_>, database: &Database, kept: &BTreeSet<NodeId>) -> Option<NodeId> {
    let usable: BTreeSet<NodeId> =
        view.usable_nodes().into_iter().filter(|node| !is_impaired(view, *node)).collect();
    let scarce = view.disks.keys().copied().collect();
    // Nodes on which the fewest replicas failed are tried first.
    let mut by_failures: BTreeMap<u32, BTreeSet<NodeId>> = BTreeMap::new();
    for node in usable {
        let failed = view.failed_copies(database, node);
        if failed.is_none_or(|f| f.is_over(view.now_ms)) {
            by_failures.entry(failed.map_or(0, |f| f.count)).or_default().insert(node);
        }
    }
    by_failures.values().find_map(|nodes| placement::place_replica(view.map, nodes, &scarce, database, kept))
}

/// Whether the node's disk is unwritable or a replica of any database is impaired there.
fn is_impaired(view: &View<'_>, node: NodeId) -> bool {
    if view.disks.get(&node).is_some_and(DiskState::takes_nothing) {
        return true;
    }
    let mut reports = view.reports.keys().filter_map(|id| view.report(*id));
    reports.any(|report| report.node == node && matches!(report.run, RunState::Impaired(_)))
}

/// A new learner on the best node, if there is one.
pub fn allocate(view: &View<'_>, database: &Database) -> Option<Act> {
    place(view, database, None).map(|node| allocate_on(view, database, node))
}

fn allocate_on(view: &View<'_>, database: &Database, node: NodeId) -> Act {
    let note = view.map.collation_mismatch(database, node).map_or(Note::Nothing, |mismatch| Note::Event {
        kind: EventKind::CollationsDiffer,
        reason: format!("{mismatch}; a new copy goes there for lack of a better node. {}", mismatch.hint()),
        from: None,
        to: None,
    });
    Act::Propose { change: Change::AllocateReplica { node }, note }
}

/// A new learner for a primary whose other replicas are all given up: it may share a fault domain with them.
pub(super) fn allocate_second(view: &View<'_>, database: &Database) -> Option<Act> {
    let node = place_apart_from(view, database, &database.primary_node().into_iter().collect())?;
    Some(allocate_on(view, database, node))
}
