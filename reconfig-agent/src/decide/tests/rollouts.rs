//! The order in which a database gets the cluster's settings.

use super::*;
use crate::decide::rollout::{CapacityReport, CapacityReports, RolloutStep, next_step};
use quorate_model::{Capacity, CapacityGoal, ClusterSetting};

fn goal(connections: u32) -> CapacityGoal {
    CapacityGoal { values: Capacity::default().with(ClusterSetting::Connections, connections), revision: 1 }
}

fn whole() -> (Database, CapacityReports) {
    let mut world = World::new(4);
    world.run_until("whole", |w| w.is_whole() && w.db().operation.is_none());
    let copy = |report| CapacityReport { running: Capacity::default(), tried: None, report };
    let reports = world.reports().into_iter().map(|(id, latest)| (id, copy(latest.report))).collect();
    (world.db().clone(), reports)
}

/// Plays a change in which the step `fails` does not succeed, and lists its steps.
fn play(goal: CapacityGoal, fails: &str) -> String {
    let (database, mut reports) = whole();
    let mut steps = Vec::new();
    for _ in 0..20 {
        let (name, id, values) = match next_step(&database, goal, 0, &reports) {
            RolloutStep::Check(id, _) => ("check", id, reports[&id].running),
            RolloutStep::Restart(id, values) => ("restart", id, values),
            // The replicas swap roles, so all that changes is what the primary runs with.
            RolloutStep::Switchover(_) => ("switch", database.current.primary, goal.values),
            RolloutStep::Failed(..) => return steps.join(" ") + " failed",
            _ => break,
        };
        let copy = reports.get_mut(&id).unwrap();
        let step = format!("{name}{}", copy.report.node.0);
        if step == fails {
            copy.tried = Some((goal, Err("no memory".to_owned())));
        } else {
            (copy.running, copy.tried) = (values, Some((goal, Ok(()))));
        }
        steps.push(step);
        assert!(reports.values().all(|copy| copy.running.covers(reports[&database.current.primary].running)));
    }
    steps.join(" ")
}

#[test]
fn standbys_are_raised_first_and_lowered_last() {
    assert_eq!(play(goal(120), ""), "");
    assert_eq!(play(goal(200), ""), "check1 check2 check3 restart2 restart3 switch1");
    assert_eq!(play(goal(60), ""), "switch1 restart2 restart3");
    let both = CapacityGoal { values: goal(60).values.with(ClusterSetting::WalSenders, 20), revision: 1 };
    assert_eq!(play(both, ""), "check1 check2 check3 restart2 restart3 switch1 restart2 restart3");
}

#[test]
fn a_value_that_fails_stops_the_change_and_is_taken_off_the_standbys() {
    assert_eq!(play(goal(200), "check2"), "check1 check2 failed");
    assert_eq!(play(goal(200), "restart3"), "check1 check2 check3 restart2 restart3 restart2 failed");
    assert_eq!(play(goal(60), "switch1"), "switch1 failed");
}

#[test]
fn a_change_waits_for_every_copy_and_for_sessions_that_would_not_fit() {
    let (database, reports) = whole();
    let voter = *database.current.voters.first().unwrap();
    let waits = |id, harm: fn(&mut quorate_model::ReplicaReport)| {
        let mut reports = reports.clone();
        harm(&mut reports.get_mut(&id).unwrap().report);
        matches!(next_step(&database, goal(60), 0, &reports), RolloutStep::Wait(_))
    };
    assert!(waits(voter, |report| report.streaming = None));
    assert!(waits(voter, |report| report.run = RunState::Impaired("paused".to_owned())));
    assert!(waits(database.current.primary, |report| report.sessions = 49));
    assert!(!waits(database.current.primary, |report| report.sessions = 48));
}
