//! The driver of jobs, and jobs in the statements about operations.

use super::fake::FakeCluster;
use super::protocol::{admin, port};
use crate::AdminContext;
use crate::checks::rotation_mark;
use crate::jobs::{self, JobContext, JobDecision, JobFailure, JobProgram, JobRequest, driver_task};
use quorate_model::jobs::{
    JobCommand, JobItem, JobKind, JobRecord, JobSpec, JobStep, JobUpdate, StoreRestore,
};
use quorate_model::*;
use tokio::sync::mpsc;
use tokio_postgres::error::SqlState;

const ITEMS: usize = 250;

/// Records many items in its first step. Its second step goes as the variant says.
enum TestJob {
    Succeeds,
    Hangs,
    Fails,
}

impl JobProgram for TestJob {
    type Action = JobStep;

    fn next(_: &PartitionMap, job: &JobRecord) -> JobDecision<JobStep> {
        if job.is_cancelling() {
            JobUpdate::ended(OperationState::Cancelled).into()
        } else {
            JobDecision::Act(job.step)
        }
    }

    async fn act(&self, run: &JobContext<'_>, step: JobStep) -> Result<JobUpdate, JobFailure> {
        match self {
            _ if step == JobStep::Recorded => {
                run.tell(SqlError::warning("planned")).await;
                let items = (0..ITEMS).map(|number| (number.to_string(), JobItem::default())).collect();
                Ok(JobUpdate { items, ..JobUpdate::to_step(JobStep::CleanUp) })
            }
            TestJob::Succeeds => Ok(JobUpdate::ended(OperationState::Done)),
            TestJob::Hangs => std::future::pending().await,
            TestJob::Fails => Err(SqlError::unavailable("n3 is down").into()),
        }
    }
}

fn begin(cluster: &FakeCluster) -> OperationId {
    let spec = Box::new(Extensible(JobSpec { key: Some("k".into()), ..JobSpec::default() }));
    let begun = cluster.apply(Command::Job(JobCommand::Begin { spec, now_ms: 0 }));
    let Ok(CommandResult::Job(id)) = begun else { panic!("{begun:?}") };
    id
}

async fn until(cluster: &FakeCluster, id: OperationId, holds: fn(&JobRecord) -> bool) {
    cluster.map_watch().wait_for(|map| map.job(id).is_some_and(holds)).await.unwrap();
}

/// Returns the statement's result, and how often it was told of the first step.
async fn run(cluster: &FakeCluster, key: Option<&str>) -> (Result<JobRecord, SqlError>, usize) {
    let (sender, mut receiver) = mpsc::channel(100);
    let request = JobRequest { kind: JobKind::default(), key: key.map(str::to_owned), secret: None };
    let result = jobs::run(cluster, &TestJob::Succeeds, request, &sender).await;
    let notices = std::iter::from_fn(|| receiver.try_recv().ok());
    (result, notices.filter(|notice| *notice == SqlError::warning("planned")).count())
}

#[tokio::test]
async fn a_successor_continues_at_the_recorded_step_and_the_former_driver_stops() {
    let cluster = FakeCluster::new();
    let id = begin(&cluster);
    let former = driver_task(cluster.clone(), id, Box::new(TestJob::Hangs)).spawn();
    until(&cluster, id, |job| job.step == JobStep::CleanUp).await;
    driver_task(cluster.clone(), id, Box::new(TestJob::Succeeds)).await;
    former.await.unwrap();
    let (job, plans) = run(&cluster, Some("k")).await;
    let job = job.unwrap();
    assert_eq!((job.id, job.attempt, job.items.len(), plans), (id, 2, ITEMS, 1));
}

#[tokio::test(start_paused = true)]
async fn retries_end_with_the_last_error() {
    let cluster = FakeCluster::new();
    let start = tokio::time::Instant::now();
    driver_task(cluster.clone(), begin(&cluster), Box::new(TestJob::Fails)).await;
    assert_eq!(start.elapsed().as_secs() / 60, 15);
    assert_eq!(run(&cluster, Some("k")).await.0, Err(SqlError::unavailable("n3 is down")));
}

#[tokio::test]
async fn beside_the_previous_release_a_job_runs_in_its_connection() {
    let cluster = FakeCluster::new();
    let former = NodeRecord { version: "0.9.0".into(), ..NodeRecord::sample(NodeId(5)) };
    cluster.apply(Command::RegisterNode(former)).unwrap();
    let before = cluster.map();
    let (job, plans) = run(&cluster, None).await;
    assert_eq!((job.unwrap().items.len(), plans), (ITEMS, 1));
    assert_eq!(run(&cluster, Some("k")).await.0.unwrap_err().code, SqlError::WRONG_STATE);
    assert_eq!(cluster.map(), before);
}

#[tokio::test]
async fn a_job_is_shown_cancelled_and_awaited_like_an_operation() {
    let port = port().await;
    let client = admin(&port).await;
    let id = begin(&port.cluster);
    driver_task(port.cluster.clone(), id, Box::new(TestJob::Fails)).spawn();
    until(&port.cluster, id, |job| job.last_error.is_some()).await;
    let row = client.query_one("SHOW OPERATIONS", &[]).await.unwrap();
    assert_eq!(
        ["operation", "kind", "state", "step", "error", "key"].map(|column| row.get::<_, &str>(column)),
        ["op1", "rotate cluster key", "running", "cleaning up: 0 of 250 ended", "n3 is down", "k"]
    );
    let status = client.query("SHOW STATUS", &[]).await.unwrap();
    assert!(status.iter().any(|row| row.get::<_, Option<&str>>("code") == Some("job_retrying")));

    assert_eq!(cancel_as_operator(&port.cluster).await.code, SqlError::PERMISSION_DENIED);
    client.batch_execute("CANCEL OPERATION op1").await.unwrap();
    let error = client.batch_execute("WAIT OPERATION op1").await.unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::QUERY_CANCELED));
}

async fn cancel_as_operator(cluster: &std::sync::Arc<FakeCluster>) -> SqlError {
    let mut session = crate::statement::StatementContext::of_job(cluster.clone(), None, mpsc::channel(1).0);
    session.role = OperatorRole::Operator;
    crate::parser::parse("CANCEL OPERATION op1").unwrap()[0].statement.run(&session).await.unwrap_err()
}

#[tokio::test]
async fn work_without_an_id_is_listed_only_on_request() {
    let port = port().await;
    let client = admin(&port).await;
    client
        .batch_execute("CREATE SERVER demo ADMIN demo PASSWORD 'demo'; CREATE DATABASE demo.app")
        .await
        .unwrap();
    port.cluster.settle("app");
    let app = port.cluster.map().database_named("demo", "app").unwrap().clone();
    let node = app.primary_node().unwrap();
    let other = app.replicas.values().map(|replica| replica.node).find(|other| *other != node).unwrap();
    let step = PlanStep {
        database: app.id,
        action: StepAction::Swap,
        from: node,
        to: other,
        reason: StepReason::Cpu,
    };
    for command in [
        Command::SetDatabaseFacts { database: app.id, facts: [damage::SCRUB_REQUEST.entry(1)].into() },
        Command::Fleet(FleetCommand::BeginDrain {
            node,
            goal: DrainGoal::Empty,
            until_ms: 9_000,
            checked_beside: Vec::new(),
        }),
        Command::BeginRemoval(other),
        Command::Fleet(FleetCommand::BeginPlan(vec![step])),
    ] {
        port.cluster.apply(command).unwrap();
    }
    let kinds = async |statement: &str| {
        Vec::from_iter(
            client.query(statement, &[]).await.unwrap().iter().map(|row| row.get::<_, String>("kind")),
        )
    };
    assert_eq!(kinds("SHOW OPERATIONS").await, ["create database"]);
    assert_eq!(
        kinds("SHOW OPERATIONS ALL").await,
        ["rebalance", "remove node", "drain node", "check database", "create database"]
    );
}

/// Records a job that has ended at this step. A restore has one item left.
fn record_ended(cluster: &FakeCluster, kind: &JobKind, step: JobStep, state: OperationState) -> OperationId {
    let spec = Box::new(Extensible(JobSpec { kind: kind.clone(), ..JobSpec::default() }));
    let begun = cluster.apply(Command::Job(JobCommand::Begin { spec, now_ms: 0 }));
    let Ok(CommandResult::Job(id)) = begun else { panic!("{begun:?}") };
    let by = cluster.map().job(id).unwrap().current_attempt();
    let item = (step == JobStep::RestoreDatabases).then(|| ("shop.app".to_owned(), JobItem::default()));
    let update = JobUpdate { step: Some(step), items: item.into_iter().collect(), ..JobUpdate::ended(state) };
    let update = Box::new(Extensible(update));
    cluster.apply(Command::Job(JobCommand::Advance { by, update, now_ms: 0 })).unwrap();
    id
}

fn failure() -> OperationState {
    OperationState::Failed("n3 is down".to_owned())
}

fn reported(cluster: &FakeCluster) -> Vec<String> {
    let map = cluster.map();
    jobs::problems(&map).map(|problem| format!("{} {}", problem.subject.name(), problem.code())).collect()
}

#[tokio::test]
async fn a_rotation_that_stops_halfway_is_a_problem_until_one_ends() {
    for (kind, secret) in [
        (JobKind::RotateClusterKey, Some("key")),
        (JobKind::RotateCa { certificate: "new".to_owned() }, Some("ca")),
        (JobKind::RotateAdminPassword, None),
    ] {
        let cluster = FakeCluster::new();
        let mark = |statement: &'static str| {
            if let Some(secret) = secret {
                cluster.apply(rotation_mark(secret, statement)).unwrap();
            }
        };
        record_ended(&cluster, &kind, JobStep::Recorded, failure());
        assert!(reported(&cluster).is_empty());
        mark("ROTATE");
        for state in [failure(), OperationState::Cancelled] {
            let id = record_ended(&cluster, &kind, JobStep::UseSecret, state);
            record_ended(&cluster, &kind, JobStep::Recorded, failure());
            assert_eq!(reported(&cluster), [format!("{id} rotation_unfinished")]);
        }
        mark("");
        record_ended(&cluster, &kind, JobStep::CleanUp, OperationState::Done);
        // A CA that is only prepared is no problem.
        cluster.apply(rotation_mark("ca", "ROTATE CA")).unwrap();
        assert!(reported(&cluster).is_empty());
    }
}

#[tokio::test]
async fn a_restore_that_lacks_databases_is_a_problem_until_it_is_repeated_or_given_up() {
    let port = port().await;
    let client = admin(&port).await;
    let cluster = &port.cluster;
    let whole = JobKind::Restore(StoreRestore::default());
    let part = JobKind::Restore(StoreRestore { server: Some("inn".to_owned()), ..StoreRestore::default() });
    let first = record_ended(cluster, &whole, JobStep::RestoreDatabases, failure());
    record_ended(cluster, &whole, JobStep::Recorded, failure());
    record_ended(cluster, &part, JobStep::RestoreDatabases, OperationState::Done);
    assert_eq!(reported(cluster), [format!("{first} restore_unfinished")]);
    let second = record_ended(cluster, &whole, JobStep::RestoreDatabases, failure());
    assert_eq!(reported(cluster), [format!("{second} restore_unfinished")]);
    client.batch_execute(&format!("CANCEL OPERATION {second}")).await.unwrap();
    assert!(reported(cluster).is_empty());
}

#[tokio::test]
async fn the_later_of_two_simultaneous_rotations_of_the_ca_is_refused() {
    let cluster = FakeCluster::new();
    let context: &FakeCluster = &cluster;
    let notices = mpsc::channel(1).0;
    let kind = |certificate: &str| JobKind::RotateCa { certificate: certificate.to_owned() };
    let request = |certificate: &str| JobRequest { kind: kind(certificate), key: None, secret: None };
    // Both statements have found no rotation, and made a CA each.
    let first = jobs::run(context, &TestJob::Succeeds, request("first"), &notices);
    let others = async {
        until(context, OperationId(1), |_| true).await;
        let second = jobs::run(context, &TestJob::Succeeds, request("second"), &notices).await;
        assert_eq!(second.unwrap_err().code, "55006");
        let third = jobs::await_turn(context, &kind(""), &notices).await;
        assert_eq!(third.unwrap_err().code, "55006");
        driver_task(cluster.clone(), OperationId(1), Box::new(TestJob::Succeeds)).await;
    };
    let (first, ()) = tokio::join!(first, others);
    assert_eq!(first.unwrap().spec.kind, kind("first"));
    assert_eq!(cluster.map().all_jobs().count(), 1);
}
