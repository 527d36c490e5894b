use super::decide::{RestoreAction, existing, name_of, next};
use crate::jobs::JobDecision;
use crate::tests::lifecycle::states::{map_in, named};
use quorate_model::backups::RESTORED_FROM;
use quorate_model::jobs::{JobItem, JobItemState, JobRecord, JobStep, JobUpdate};
use quorate_model::{Command, OperationId, OperationKind, OperationState, PartitionMap};

const FOLDER: &str = "shop/app-1";

fn item(database: &str, state: JobItemState) -> JobItem {
    JobItem {
        server: "shop".into(),
        database: database.into(),
        folders: vec![FOLDER.into()],
        state,
        ..JobItem::default()
    }
}

fn job_of(items: impl IntoIterator<Item = JobItem>) -> JobRecord {
    let items = items.into_iter().map(|item| (name_of(&item), item)).collect();
    JobRecord { step: JobStep::RestoreDatabases, items, ..JobRecord::default() }
}

/// A map in which `shop.app` is being restored, with that operation and the state of its item.
fn restoring() -> (PartitionMap, OperationId, JobItemState) {
    let (mut map, database) = map_in(named("creating"));
    let operation = map.databases[&database].operation.unwrap();
    map.operations.get_mut(&operation).unwrap().kind = OperationKind::RestoreDatabase;
    (map, operation, JobItemState::Running { operation, database })
}

/// The state that a start gives the item without beginning a restore.
fn start(map: &PartitionMap, state: JobItemState) -> Option<JobItemState> {
    let item = item("app", state);
    existing(map, &job_of([item.clone()]), &item).map(|update| update.items["shop.app"].state)
}

fn run_to_end(map: &PartitionMap, mut job: JobRecord) -> OperationState {
    while !job.state.is_over() {
        let JobDecision::Record(update) = next(map, &job) else { panic!("{job:?} does not end") };
        job.advance(*update, 0);
    }
    job.state
}

#[test]
fn a_restore_meets_its_name_in_every_life_cycle_state() {
    let kept = "creating live importing frozen owned switching closed following local falling asleep waking";
    for column in kept.split(' ') {
        let (mut map, database) = map_in(named(column));
        assert_eq!(start(&map, JobItemState::Pending), Some(JobItemState::Exists), "{column}");
        assert_eq!(start(&map, JobItemState::Begun), Some(JobItemState::Exists), "{column}");
        for (folder, expected) in [("workshop/app-1", JobItemState::Exists), (FOLDER, JobItemState::Done)] {
            let facts = [(RESTORED_FROM.to_owned(), format!("shop.app ({folder}) as of 0/1000000"))].into();
            map.apply(Command::SetDatabaseFacts { database, facts }).unwrap();
            assert_eq!(start(&map, JobItemState::Begun), Some(expected), "{column}");
        }
    }
    assert_eq!(start(&map_in(named("dropping")).0, JobItemState::Pending), Some(JobItemState::Failed));
    assert_eq!(start(&map_in(named("dropped")).0, JobItemState::Pending), None);
}

#[test]
fn a_repeated_start_adopts_the_restore_that_it_has_begun() {
    let (map, _, running) = restoring();
    let begun = item("app", JobItemState::Begun);
    assert_eq!(next(&map, &job_of([begun.clone()])), JobDecision::Act(RestoreAction::Start(begun)));
    for state in [JobItemState::Pending, JobItemState::Begun, running] {
        assert_eq!(start(&map, state), Some(running));
    }
}

#[test]
fn four_restores_run_at_once_in_the_planned_order() {
    let (map, _, running) = restoring();
    let first = item("z", JobItemState::Pending);
    let second = JobItem { rank: 1, ..item("y", JobItemState::Pending) };
    let mut job = job_of(
        ["a", "b", "c", "d"].map(|name| item(name, running)).into_iter().chain([first.clone(), second]),
    );
    assert_eq!(next(&map, &job), JobDecision::Wait);
    job.items.remove("shop.a");
    assert_eq!(next(&map, &job), JobDecision::Act(RestoreAction::Start(first)));
}

#[test]
fn a_forgotten_operation_counts_as_done_only_if_its_database_exists() {
    for (column, expected) in
        [("live", "done"), ("asleep", "done"), ("dropping", "failed"), ("dropped", "failed")]
    {
        let (map, database) = map_in(named(column));
        let running = JobItemState::Running { operation: OperationId(999), database };
        assert_eq!(run_to_end(&map, job_of([item("app", running)])).name(), expected, "{column}");
    }
}

#[test]
fn a_cancelled_job_rolls_back_what_runs_and_begins_nothing() {
    for state in [JobItemState::Begun, restoring().2] {
        let (mut map, operation, _) = restoring();
        let mut job = job_of([item("app", state), item("other", JobItemState::Pending)]);
        job.state = OperationState::Cancelling { because: None };
        assert_eq!(next(&map, &job), JobDecision::Act(RestoreAction::Cancel(operation)));
        map.apply(Command::CancelOperation { operation, attempt: None, because: None, now_ms: 0 }).unwrap();
        assert_eq!(next(&map, &job), JobDecision::Wait);
        map.apply(Command::EndOperation {
            operation,
            attempt: 0,
            state: OperationState::Cancelled,
            now_ms: 0,
        })
        .unwrap();
        assert_eq!(next(&map, &job), JobUpdate::ended(OperationState::Cancelled).into());
    }
}
