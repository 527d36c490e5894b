//! Changes the primary: election, promotion and switchover. See docs/internals/safety.md.

use super::decision::{Decision, EventDraft, order};
use super::election::{ElectionInput, ElectionResult};
use super::loss::{is_divergent, is_down};
use super::order::{OrderAction, OrderKind, PromoteReply, allowed, barrier, uuid_of};
use super::progress::{ElectionCause, TermProgress, Trigger};
use super::repair_order::is_path_sound;
use super::view::{ClusterView, ReplicaHealth};
use super::{election, eviction, operations, ownership, placeholders, recovery, reinstatement, switchover};
use quorate_model::{
    Database, DatabaseChange, EventKind, HistoryEntry, InstanceRole, NodeId, Phase, ReplicaId, RunState,
    SettingOwner, position,
};
use std::collections::BTreeSet;

/// The failed promotions after which a new election starts.
const PROMOTE_TRIES: u32 = 3;

/// Whether this coordinator sent the orders of this term. Otherwise it does not know their results and must
/// start over.
fn is_mine(view: &ClusterView<'_>, database: &Database, progress: &TermProgress) -> bool {
    database.phase.coordinator() == Some(view.me) && progress.term == database.epoch.term()
}

fn take_over(view: &ClusterView<'_>, database: &Database) -> Vec<Decision> {
    let former = database.phase.coordinator().unwrap_or(view.me);
    let reason = format!("the former leader {former} left the database {}", database.phase.name());
    let preferred = operations::switchover_target(view, database);
    let trigger = Trigger::new(reason, view.me, database.current.primary);
    vec![Decision::Elect(Trigger { switchover: preferred.is_some(), preferred, ..trigger })]
}

/// Electing and QuorumLost: fences all replicas and evaluates their replies.
pub fn electing(view: &ClusterView<'_>, database: &Database, progress: &TermProgress) -> Vec<Decision> {
    if !is_mine(view, database, progress) {
        return take_over(view, database);
    }
    // A queued replica has no position, so its fence is not repeated. After a power cut there are hundreds.
    let is_queued = |r: ReplicaId| view.report(r).is_some_and(|report| report.details.is_queued);
    let mut acts: Vec<Decision> = database
        .copies()
        .filter(|r| progress.fences.get(r).is_none_or(|f| f.position.is_none() && !is_queued(*r)))
        .filter_map(|r| order(view, database, progress, r, OrderAction::Fence))
        .collect();
    let awaited = awaited(view, database, progress);
    let preferred = progress
        .trigger
        .as_ref()
        .and_then(|t| t.preferred)
        .or_else(|| operations::switchover_target(view, database));
    let preferred = preferred.or_else(|| unimpaired(view, database));
    let divergent = database.copies().filter(|r| view.is_failed_or_divergent(*r)).collect();
    let ballot = ElectionInput {
        database,
        fences: &progress.fences,
        awaited: &awaited,
        divergent: &divergent,
        preferred,
    };
    let outcome = match choose(view, progress, &ballot) {
        ElectionResult::Elected(current)
            if placeholders::are_given_up(view, database, progress, &current) =>
        {
            ElectionResult::Uncovered { missing: current.voters.into_iter().collect() }
        }
        ElectionResult::Elected(_) if waits_for_incumbent(view, database, progress) => ElectionResult::Wait,
        outcome => outcome,
    };
    match outcome {
        ElectionResult::Elected(current) => acts.push(Decision::Propose {
            change: hand_over(view, database, progress, &current)
                .unwrap_or(DatabaseChange::Promote { coordinator: view.me, current }),
            note: EventDraft::Nothing,
        }),
        ElectionResult::Wait => {}
        ElectionResult::Uncovered { missing } => {
            let reinstated = reinstatement::next_step(view, database, progress);
            if let Some(act) = reinstated.or_else(|| recovery::recover(view, database, progress)) {
                acts.push(act);
                return acts;
            }
            let waited = view.now_ms.saturating_sub(progress.entered_ms);
            let recorded = match &database.phase {
                Phase::QuorumLost { missing: known, .. } => *known == missing,
                _ => waited.min(view.since_progress(missing.iter().copied())) < view.timers.quorum_lost_after,
            };
            if !recorded {
                let names: Vec<String> = missing.iter().map(|r| describe(view, database, *r)).collect();
                acts.push(Decision::Propose {
                    change: DatabaseChange::LoseQuorum { coordinator: view.me, missing },
                    note: EventDraft::Event {
                        kind: EventKind::QuorumLost,
                        reason: format!("the position of one of these is missing: {}", names.join(", ")),
                        from: None,
                        to: None,
                    },
                });
            }
        }
    }
    acts
}

/// Elects without a stalled primary and without faulty nodes, unless the other replicas turn out not to suffice.
fn choose(view: &ClusterView<'_>, progress: &TermProgress, ballot: &ElectionInput<'_>) -> ElectionResult {
    let database = ballot.database;
    let left_out = eviction::left_out(view.map, view.verdicts, database);
    if left_out.is_empty() {
        return election::choose_primary(ballot);
    }
    if let Some(elected) = election::choose_without(ballot, &left_out)
        && elected.members().any(|replica| eviction::can_lead(view, database, replica))
    {
        let is_complete = ballot.awaited.is_subset(&left_out);
        return if is_complete { ElectionResult::Elected(elected) } else { ElectionResult::Wait };
    }
    let may_yet_reply = |replica: ReplicaId| {
        !left_out.contains(&replica)
            && !is_down(view, database, replica)
            && ballot.fences.get(&replica).is_none_or(|fenced| fenced.position.is_none())
            && view.report(replica).is_none_or(|report| report.run.is_responsive())
    };
    let is_early = view.now_ms < progress.entered_ms + view.timers.report_stale;
    match election::choose_primary(ballot) {
        ElectionResult::Elected(_) if is_early && database.copies().any(may_yet_reply) => {
            ElectionResult::Wait
        }
        ElectionResult::Elected(elected) => {
            let better = election::choose_among_others(ballot, &left_out)
                .filter(|others| eviction::yields_to(view, database, progress, others.primary))
                .or_else(|| with_reachable_voters(view, ballot, elected.primary));
            ElectionResult::Elected(better.unwrap_or(elected))
        }
        outcome => outcome,
    }
}

/// Gives the winner only voters that its WAL can reach, if there are any. Like a divergent replica, one behind a broken
/// link still helps to cover.
pub(super) fn with_reachable_voters(
    view: &ClusterView<'_>,
    ballot: &ElectionInput<'_>,
    winner: ReplicaId,
) -> Option<quorate_model::Configuration> {
    let database = ballot.database;
    let home = database.node_of(winner)?;
    let is_unreachable = |replica: &ReplicaId| {
        database
            .node_of(*replica)
            .is_some_and(|node| node != home && !is_path_sound(view.verdicts, home, node))
    };
    let mut cannot_follow = ballot.divergent.clone();
    cannot_follow.extend(database.copies().filter(is_unreachable));
    election::choose_without(&ElectionInput { divergent: &cannot_follow, ..*ballot }, &BTreeSet::new())
}

/// Whether the primary has stopped in order, for a switch to the other region.
fn has_stopped_for_region(view: &ClusterView<'_>, database: &Database, progress: &TermProgress) -> bool {
    view.map.is_draining(database)
        && progress.trigger.as_ref().and_then(Trigger::cause) == Some(ElectionCause::Retired)
}

/// Ends the election of a switch to the other region without a primary. Otherwise one is promoted, and stopped again.
fn hand_over(
    view: &ClusterView<'_>,
    database: &Database,
    progress: &TermProgress,
    elected: &quorate_model::Configuration,
) -> Option<DatabaseChange> {
    let position = |replica: &ReplicaId| progress.fences.get(replica)?.position;
    let end = position(&elected.primary).filter(|end| position(&database.current.primary) == Some(*end))?;
    let current = quorate_model::Configuration::of(elected.members().filter(|r| position(r) == Some(end)))?;
    let has_stopped = progress.fences.values().all(|fenced| fenced.role != InstanceRole::Primary);
    (has_stopped && database.previous.is_empty() && has_stopped_for_region(view, database, progress))
        .then_some(DatabaseChange::HandOver { coordinator: view.me, current, end })
}

/// While failover is suspended, only a switchover goes on without the incumbent.
fn waits_for_incumbent(view: &ClusterView<'_>, database: &Database, progress: &TermProgress) -> bool {
    progress.fences.get(&database.current.primary).is_none_or(|fenced| fenced.position.is_none())
        && !progress.trigger.as_ref().is_some_and(|trigger| trigger.switchover)
        && view.map.is_failover_suspended(SettingOwner::Database(database))
}

/// If a voter is impaired, damaged, on a faulty node, lags or lacks the logical slots, returns the best other one to
/// prefer in a tie.
pub(super) fn unimpaired(view: &ClusterView<'_>, database: &Database) -> Option<ReplicaId> {
    let is_impaired = |r: &ReplicaId| matches!(view.report(*r).map(|x| &x.run), Some(RunState::Impaired(_)));
    let voters = &database.current.voters;
    voters.iter().find(|r| {
        is_impaired(r)
            || view.node_fault(database, **r).is_some()
            || view.replay_lag_ms(**r) > 0
            || view.map.is_damaged(database, **r)
            || view.lacks_anchor(**r)
    })?;
    let healthy = voters.iter().copied().filter(|r| view.health(database, *r) == ReplicaHealth::Healthy);
    healthy.min_by_key(|r| (view.map.is_damaged(database, *r), view.lacks_anchor(*r), view.replay_lag_ms(*r)))
}

fn describe(view: &ClusterView<'_>, database: &Database, replica: ReplicaId) -> String {
    let node = database.node_of(replica).and_then(|n| view.map.nodes.get(&n));
    format!("{replica} on {}", node.map_or("?", |n| n.name.as_str()))
}

/// The replicas whose positions are still worth waiting for. Replicas on down nodes are not; most others get
/// `grace`.
///
/// An incumbent gets longer, because its re-election disturbs no session. A restarted incumbent gets longest,
/// because it is probably the most advanced and would otherwise be rebuilt. So does a stopped incumbent
/// without which too few replicas remain to commit: a restart is faster than a rewind or a base backup.
///
/// The longest wait does not count the time in which a start is queued or advances, except for a secondary that
/// commits do not need: clients would wait for nothing, and it joins when it runs. An incumbent that they do not need
/// is excused only for its time in the queue, because a crash recovery can take far longer than a promotion.
pub(super) fn awaited(
    view: &ClusterView<'_>,
    database: &Database,
    progress: &TermProgress,
) -> BTreeSet<ReplicaId> {
    let incumbent = database.current.primary;
    let waited = view.now_ms.saturating_sub(progress.entered_ms);
    let trigger = progress.trigger.as_ref();
    let members = database.members();
    // A divergent replica's position helps to cover, but the replica cannot vote.
    let may_vote = |r: ReplicaId| {
        progress.fences.get(&r).is_some_and(|f| f.position.is_some()) && !is_divergent(view, r)
    };
    // If no member can vote, a learner that replies becomes the voter. Without a wait for it, every election
    // could end just before its reply.
    let learners_count = !members.iter().any(|r| *r != incumbent && may_vote(*r));
    let others = database.copies().filter(|r| *r != incumbent && may_vote(*r)).count();
    // A primary that a switchover stopped has no WAL that the others lack. One that wakes is worth the wait, because a
    // promotion empties unlogged tables.
    let is_needed = (others <= database.current.k as usize || progress.is_wake())
        && !view.is_failed_or_divergent(incumbent)
        && !trigger.is_some_and(|t| t.switchover);
    let is_leaving_region = has_stopped_for_region(view, database, progress);
    database
        .copies()
        .filter(|r| !is_down(view, database, *r))
        .filter(|r| progress.fences.get(r).is_none_or(|f| f.position.is_none()))
        .filter(|r| {
            let answered = progress.fences.contains_key(r);
            let starting = matches!(
                view.report(*r).map(|x| &x.run),
                Some(RunState::Starting | RunState::Running | RunState::Impaired(_)) | None
            );
            let is_spare = *r != incumbent && !is_leaving_region && others >= database.current.k as usize;
            // A replica that has just started still needs a moment to tell its position.
            let since_excuse = match *r == incumbent && !is_needed && !is_leaving_region {
                true => view.now_ms.saturating_sub(progress.primary_queued_ms),
                false => view.since_progress([*r]),
            };
            let waited_for_start = if starting && !is_spare { waited.min(since_excuse) } else { waited };
            let may_be_slow =
                *r == incumbent && view.report(*r).is_none_or(|report| report.run.is_responsive());
            let patience = match trigger {
                // The primary has refused to stop for its clients' sake. Replacing it would abort their transactions.
                Some(t) if t.cause() == Some(ElectionCause::RetireRefused) => {
                    view.timers.restart_patience + view.overload_patience()
                }
                Some(t) if t.switchover => 0,
                _ => view.overload_patience(),
            };
            if may_be_slow && waited < patience {
                return true;
            }
            if trigger.is_some_and(|t| t.restart) && members.contains(r) && starting {
                return waited_for_start < view.timers.restart_patience;
            }
            // A replica that has not told its position would be seeded anew after the switch.
            if *r == incumbent && is_needed || is_leaving_region && members.contains(r) {
                return waited_for_start < view.timers.restart_patience;
            }
            if *r == incumbent {
                return !answered && waited < view.timers.incumbent_grace;
            }
            // A member can stay as a placeholder, but a learner that is late would need another election.
            let is_only_voter =
                others == 0 && !members.contains(r) && view.health(database, *r) == ReplicaHealth::Healthy;
            let limit = if is_only_voter { view.timers.report_stale } else { view.timers.grace };
            (members.contains(r) || learners_count) && !answered && waited < limit
        })
        .collect()
}

/// Promoting: promote, attach, barrier, wait out the lease, open, record.
pub fn promoting(view: &ClusterView<'_>, database: &Database, progress: &TermProgress) -> Vec<Decision> {
    let fenced: BTreeSet<ReplicaId> =
        progress.fences.iter().filter(|(_, f)| f.position.is_some()).map(|(r, _)| *r).collect();
    if !is_mine(view, database, progress) || !fenced.contains(&database.current.primary) {
        return take_over(view, database);
    }
    let candidate = database.current.primary;
    let restart = |reason: String| vec![Decision::Elect(Trigger::new(reason, view.me, candidate))];
    if let Some(down) = database.node_of(candidate).and_then(|n| view.down.get(&n)) {
        return restart(format!("the candidate's node was silent for {} ms", down.silent_ms));
    }
    let is_late = !progress.opened && view.now_ms >= progress.entered_ms + view.timers.report_stale;
    if is_late && let Some(act) = eviction::next_step(view, database, progress) {
        return vec![act];
    }
    let Some(promoted) = &progress.promoted else {
        let failures = progress.failures_of(OrderKind::Promote, candidate);
        // Another election would only choose it again.
        let replays = view.lags(candidate) && view.health(database, candidate) == ReplicaHealth::Healthy;
        if failures >= PROMOTE_TRIES && !replays {
            return restart(format!("promotion of {candidate} failed {failures} times"));
        }
        let what = OrderAction::Promote {
            sync_names: database.current.sync_names(),
            allowed: allowed(database),
            uuid: uuid_of(database),
        };
        return order(view, database, progress, candidate, what).into_iter().collect();
    };
    // The candidate stopped after its promotion, which requires a new election.
    if let Some(RunState::Stopped(why) | RunState::Failed(why)) = view.report(candidate).map(|r| &r.run)
        && view.reports.get(&candidate).is_some_and(|h| h.at_ms > progress.entered_ms)
    {
        return restart(format!("candidate {candidate} stopped: {why}"));
    }
    // The candidate's node restarts a hung instance only after a fence.
    let is_hung = view.report(candidate).is_some_and(|report| report.run == RunState::Hung);
    if is_hung
        && view.unhealthy_for(database, candidate) >= view.timers.report_stale + view.overload_patience()
    {
        return restart(format!("candidate {candidate} does not answer"));
    }
    // The candidate restarted between two reports, and every instance starts as a standby.
    let refused = [OrderKind::Barrier, OrderKind::Open]
        .into_iter()
        .any(|kind| progress.failures_of(kind, candidate) > 0);
    let follows = view.reports.get(&candidate).is_some_and(|latest| {
        latest.at_ms > progress.entered_ms + view.timers.settle
            && latest.report.run.is_responsive()
            && latest.report.role == InstanceRole::Standby
    });
    // While a voter is under repair, the candidate gets no order that it could refuse.
    if follows && (refused || database.has_voter_under_repair()) {
        return restart(format!("candidate {candidate} was restarted"));
    }
    let lineage = lineage(database, promoted);
    let history = position::full_history(
        &database.lineage,
        &promoted.rows,
        &promoted.history,
        database.epoch.term(),
        promoted.timeline,
    );
    let mut acts: Vec<Decision> = database
        .copies()
        .filter(|r| *r != candidate && may_attach(view, database, progress, *r))
        .filter(|r| progress.attached.get(r).is_none_or(|at| has_detached(view, database, *r, *at)))
        .filter_map(|r| {
            let node = database.node_of(candidate)?;
            let what = OrderAction::Attach { primary: candidate, node, history: history.clone() };
            order(view, database, progress, r, what)
        })
        .collect();
    // The acknowledgement of an incomplete or dropped voter proves nothing (safety:only-voters-count).
    let is_blocked = database.has_voter_under_repair();
    if is_blocked || !progress.passed_barrier_of(database.epoch) {
        let is_out = |voter| view.node_fault(database, voter).is_some();
        if let Some(act) = eviction::replace_voters(view, database, progress, is_out) {
            return vec![act];
        }
        acts.extend(order(view, database, progress, candidate, barrier(database)).filter(|_| !is_blocked));
        let lineage: Vec<HistoryEntry> = database.lineage.iter().cloned().chain(lineage).collect();
        let history = placeholders::CandidateHistory { full: &history, lineage: &lineage };
        acts.extend(placeholders::replace(view, database, progress, &history));
        return acts;
    }
    // A former primary whose node answered the fence has closed its gate and dropped its lease by itself.
    let silent =
        database.previous.iter().any(|c| c.primary != candidate && !progress.fences.contains_key(&c.primary));
    if silent && view.now_ms < progress.lease_until_ms {
        return acts;
    }
    if !progress.opened {
        acts.extend(order(view, database, progress, candidate, OrderAction::Open));
        return acts;
    }
    acts.push(Decision::Propose {
        change: DatabaseChange::Stabilize { lineage },
        note: EventDraft::Reconfigured,
    });
    acts
}

/// A replica that missed the fence is attached too: the order includes the promise, and the fence is not repeated. One
/// that has refused, or awaits its rewind, is left alone until it runs again.
fn may_attach(
    view: &ClusterView<'_>,
    database: &Database,
    progress: &TermProgress,
    replica: ReplicaId,
) -> bool {
    let is_left_alone = progress.divergent.contains(&replica) || database.is_barred(replica);
    view.instance_health(database, replica) == ReplicaHealth::Healthy
        || !is_left_alone && (progress.fences.contains_key(&replica) || is_divergent(view, replica))
}

/// Whether an attached replica has stopped streaming, as after a restart, and needs the order again.
fn has_detached(view: &ClusterView<'_>, database: &Database, replica: ReplicaId, attached_ms: u64) -> bool {
    view.reports.get(&replica).is_some_and(|latest| {
        latest.at_ms > attached_ms + view.timers.settle
            && latest.report.run.is_responsive()
            && !latest.report.streaming.is_some_and(|term| term.same_term(database.epoch))
    })
}

/// The trigger for fencing and re-electing the primary of a suspected node. `None` if the node has no serving
/// primary of this database.
pub fn suspected(
    view: &ClusterView<'_>,
    database: &Database,
    node: NodeId,
    reported_by: NodeId,
) -> Option<Trigger> {
    let led = matches!(database.phase, Phase::Stable | Phase::Joint) && database.primary_node() == Some(node);
    let name = view.map.nodes.get(&node).map_or("?", |n| n.name.as_str());
    led.then(|| {
        Trigger::new(format!("node {name} was suspected, and answers"), reported_by, database.current.primary)
    })
}

/// The history entry for a promotion, if there was one. It starts at the fork from the last recorded
/// timeline, regardless of unrecorded elections in between.
///
/// Its term is that of the promotion, or `primary_since` if that is later. This excludes the WAL of a
/// candidate that was elected in between and may have chosen the same timeline.
pub fn lineage(database: &Database, promoted: &PromoteReply) -> Option<HistoryEntry> {
    let last = database.lineage.last();
    if last.is_some_and(|l| l.epoch.term() >= promoted.since) {
        return None;
    }
    let left = last.and_then(|l| promoted.history.iter().find(|(t, _)| *t == l.timeline));
    let start_lsn = left.or(promoted.history.last()).map_or(promoted.lsn, |(_, lsn)| *lsn);
    let epoch = promoted.since.max(database.primary_since);
    Some(HistoryEntry { epoch, timeline: promoted.timeline, start_lsn, uuid: promoted.uuid })
}

/// Switching: the old primary stops at a transaction boundary, then a normal election finds equal positions.
pub fn switching(view: &ClusterView<'_>, database: &Database, progress: &TermProgress) -> Vec<Decision> {
    let from = database.current.primary;
    let Phase::Switching { to, coordinator } = &database.phase else { return Vec::new() };
    let elect = |reason: String| {
        vec![Decision::Elect(Trigger {
            reason,
            reported_by: Some(view.me),
            detect_ms: 0,
            from,
            restart: false,
            switchover: true,
            preferred: *to,
        })]
    };
    if *coordinator != view.me {
        return elect(format!("the former leader {coordinator} did not finish the switchover"));
    }
    let answers = view.report(from).is_some_and(|report| report.run.is_responsive());
    if let ReplicaHealth::Unhealthy { reason, .. } = view.health(database, from)
        && !answers
        && !progress.retired
        && !progress.in_flight.contains(&(OrderKind::Retire, from))
    {
        return elect(format!("switchover, and {reason}"));
    }
    if progress.retired {
        return elect(ElectionCause::Retired.encode().to_owned());
    }
    if eviction::is_stop_overdue(view, database, progress) {
        return elect("switchover; the old primary's node is faulty".to_owned());
    }
    if let Some(failure) = progress.failures.get(&(OrderKind::Retire, from)) {
        let why = if failure.last.is_still_open() {
            ElectionCause::RetireRefused.encode()
        } else {
            "switchover; the old primary did not stop in time"
        };
        return elect(why.to_owned());
    }
    let drain_ms = view.timers.drain;
    let retire = match ownership::running(view, database)
        .is_none_or(|operation| switchover::may_abort(view, operation))
    {
        true => OrderAction::Retire { drain_ms },
        false if view.map.is_switching_harmlessly(database) => OrderAction::RetireIfHarmless { drain_ms },
        false => OrderAction::RetireIfDrained { drain_ms },
    };
    order(view, database, progress, from, retire).into_iter().collect()
}

/// The last stable primary, if a re-election completes a failover from it. A candidate is elected again when it needs
/// new voters before it can open.
pub(crate) fn replaced_by_reelection(database: &Database, progress: &TermProgress) -> Option<ReplicaId> {
    let former = database.previous.first()?.primary;
    let since = progress.promoted.as_ref()?.since;
    let has_never_opened = database.lineage.last().is_some_and(|entry| entry.epoch < since);
    (is_reelection(progress) && has_never_opened && former != database.current.primary).then_some(former)
}

/// Whether the elected replica was already a primary.
pub fn is_reelection(progress: &TermProgress) -> bool {
    progress.promoted.as_ref().is_some_and(|p| !p.promoted)
}
