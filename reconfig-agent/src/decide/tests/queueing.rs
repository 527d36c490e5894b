//! No time limit counts the time that a replica waits in its node's work queue.

use super::*;
use crate::decide::loss::{is_lost_for_good, needs_replacement};

const MONTH_MS: u64 = 30 * 86_400_000;

/// After a month, `has_expired` must depend only on how long ago the replicas left the queue.
fn assert_counts_from_progress(
    mut world: World,
    run: RunState,
    limit_ms: u64,
    has_expired: impl Fn(&World, &ClusterView<'_>) -> bool,
) {
    world.now += MONTH_MS;
    for (since_progress_ms, report_age_ms, expected) in
        [(Some(0), 0, false), (Some(limit_ms - 1), 0, false), (Some(limit_ms - 1), 2, true), (None, 0, true)]
    {
        let last_report = |(id, replica): (&ReplicaId, &Replica)| {
            let mut report =
                ReplicaReport { run: run.clone(), ..ReplicaReport::absent(world.id, *id, replica.node) };
            report.details.since_progress_ms = since_progress_ms;
            let at_ms = world.now - report_age_ms;
            (*id, LastReport { report, at_ms, unhealthy_since_ms: Some(0), last_open_term: None })
        };
        let reports = world.db().replicas.iter().map(last_report).collect();
        assert_eq!(has_expired(&world, &world.view(&reports)), expected, "{since_progress_ms:?}");
    }
}

#[test]
fn a_queued_creation_or_move_is_not_aborted() {
    for is_move in [false, true] {
        let mut world = World::new(4);
        world.run_until("idle", |world| world.db().operation.is_none());
        let placement = vec![NodeId(1), NodeId(2)];
        let command = match is_move {
            true => Command::BeginMove { database: world.id, from: NodeId(2), to: NodeId(4), now_ms: 0 },
            false => {
                Command::CreateDatabase { server: "demo".into(), name: "other".into(), placement, now_ms: 0 }
            }
        };
        let Ok(CommandResult::Operation { id, database }) = world.map.apply(command) else { panic!() };
        world.id = database;
        world.run_until("claimed", |world| world.claims.contains_key(&id));
        let limit_ms = world.map.operations[&id].kind.limit_ms();
        assert_counts_from_progress(world, RunState::Building, limit_ms, |world, view| {
            matches!(next(view, world.db(), &world.progress)[..], [Decision::Abort { .. }])
        });
    }
}

#[test]
fn a_queued_wake_is_waited_for() {
    let mut world = World::new(3);
    world.map.databases.get_mut(&world.id).unwrap().phase = Phase::Waking;
    let limit_ms = world.timers.restart_patience;
    assert_counts_from_progress(world, RunState::Starting, limit_ms, |world, view| {
        crate::decide::sleep::waking(view, world.db(), &world.progress).is_some()
    });
}

#[test]
fn queued_starts_are_no_loss_of_the_quorum() {
    let mut world = World::new(3);
    world.map.databases.get_mut(&world.id).unwrap().phase = Phase::Electing { coordinator: world.me };
    let limit_ms = world.timers.quorum_lost_after;
    assert_counts_from_progress(world, RunState::Starting, limit_ms, |world, view| {
        let acts = failover::electing(view, world.db(), &TermProgress::new(world.db().epoch.term()));
        acts.iter()
            .any(|act| matches!(act, Decision::Propose { change: DatabaseChange::LoseQuorum { .. }, .. }))
    });
}

#[test]
fn a_queued_replica_is_fenced_once_and_asked_again_when_it_starts() {
    for (has_replied, is_queued, is_fenced) in [(false, true, true), (true, true, false), (true, false, true)]
    {
        let mut world = World::new(3);
        world.map.databases.get_mut(&world.id).unwrap().phase = Phase::Electing { coordinator: world.me };
        let replica = world.db().current.primary;
        let mut reports = world.reports();
        reports.get_mut(&replica).unwrap().report.details.is_queued = is_queued;
        let mut progress = TermProgress::new(world.db().epoch.term());
        let reply =
            Fenced { position: None, role: InstanceRole::Standby, lease_left_ms: 0, note: String::new() };
        progress.fences.extend(has_replied.then_some((replica, reply)));
        let acts = failover::electing(&world.view(&reports), world.db(), &progress);
        let is_its_order = |act: &Decision| matches!(act, Decision::Order(order) if order.replica == replica);
        assert_eq!(acts.iter().any(is_its_order), is_fenced, "{has_replied}, {is_queued}");
    }
}

#[test]
fn a_queued_replica_is_not_replaced() {
    for is_given_up in [needs_replacement, is_lost_for_good] {
        let mut world = World::new(3);
        let database = world.map.databases.get_mut(&world.id).unwrap();
        let voter = *database.current.voters.first().unwrap();
        database.replicas.get_mut(&voter).unwrap().state = ReplicaState::Down { since_ms: 0 };
        let limit_ms = world.timers.replace_after;
        assert_counts_from_progress(world, RunState::Starting, limit_ms, |world, view| {
            is_given_up(view, world.db(), voter)
        });
    }
}

#[test]
fn an_election_waits_for_the_queued_starts_that_it_needs() {
    for restart in [false, true] {
        let world = World::new(3);
        let current = &world.db().current;
        let needed = if restart { *current.voters.first().unwrap() } else { current.primary };
        let mut progress = TermProgress::new(world.db().epoch.term());
        progress.trigger =
            Some(Trigger { restart, ..Trigger::new(String::new(), world.me, current.primary) });
        let limit_ms = world.timers.restart_patience;
        assert_counts_from_progress(world, RunState::Starting, limit_ms, |world, view| {
            !failover::awaited(view, world.db(), &progress).contains(&needed)
        });
    }
}

#[test]
fn a_long_crash_recovery_is_awaited_only_if_commits_need_it() {
    for (replies, is_queued, is_awaited) in [(2, false, false), (2, true, true), (1, false, true)] {
        let mut world = World::new(3);
        let current = world.db().current.clone();
        world.now += MONTH_MS;
        world.recovering.insert(current.primary);
        let mut reports = world.reports();
        let details = &mut reports.get_mut(&current.primary).unwrap().report.details;
        details.since_progress_ms = Some(0);
        details.is_queued = is_queued;
        let mut progress = TermProgress::new(world.db().epoch.term());
        progress.trigger =
            Some(Trigger { restart: true, ..Trigger::new(String::new(), world.me, current.primary) });
        for voter in current.voters.iter().take(replies) {
            let position = Some(world.replicas[voter].position);
            let fenced =
                Fenced { position, role: InstanceRole::Standby, lease_left_ms: 0, note: String::new() };
            progress.fences.insert(*voter, fenced);
        }
        let view = world.view(&reports);
        note_excuse(&view, world.db(), &mut progress);
        assert_eq!(failover::awaited(&view, world.db(), &progress).contains(&current.primary), is_awaited);
    }
}
