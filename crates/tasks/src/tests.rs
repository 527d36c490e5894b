use crate::*;
use std::future::pending;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

async fn pass(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

fn named(name: &str) -> Vec<TaskStatus> {
    snapshot().into_iter().filter(|task| task.name == name).collect()
}

fn status(name: &str) -> TaskStatus {
    named(name).remove(0)
}

fn succeeding(task: Task) -> TaskFuture {
    task.repeat((), |_| Box::pin(async { Ok(NextRun::OnTrigger) }))
}

#[tokio::test(start_paused = true)]
async fn a_task_runs_only_after_a_change_and_misses_none() {
    let (sender, receiver) = watch::channel(0);
    let task = Task::new("change").on_change("value", receiver);
    task.repeat((), |_| {
        Box::pin(async {
            pass(2).await;
            Ok(NextRun::OnTrigger)
        })
    })
    .spawn();
    pass(1).await;
    sender.send_replace(1);
    sender.send_replace(2);
    pass(1_000).await;
    assert_eq!(status("change").runs, 2);
    drop(sender);
    pass(1_000).await;
    assert_eq!(status("change").runs, 2);
    assert_eq!(status("change").health, TaskHealth::Ok);
}

#[tokio::test(start_paused = true)]
async fn lasting_errors_back_off_and_count_as_failing_until_a_success() {
    let (works, receiver) = watch::channel(false);
    let task = Task::new("errors").on_change("value", receiver.clone());
    task.repeat(receiver, |works| {
        Box::pin(async { if *works.borrow() { Ok(NextRun::OnTrigger) } else { Err("no disk".into()) } })
    })
    .spawn();
    pass(5).await;
    assert_eq!(status("errors").health, TaskHealth::Retrying);
    pass(55).await;
    let failing = status("errors");
    assert_eq!(failing.health, TaskHealth::Failing);
    assert_eq!(failing.last_result, Some(Err("no disk".to_owned())));
    assert!((10..15).contains(&failing.failures), "{failing:?}");
    works.send_replace(true);
    pass(1).await;
    assert_eq!(status("errors").health, TaskHealth::Ok);
}

#[tokio::test(start_paused = true)]
async fn only_time_without_progress_makes_a_task_stuck() {
    let task = Task::new("slow").stuck_after(Duration::from_secs(10));
    task.repeat((), |_| {
        Box::pin(async {
            waiting("queue", pass(100)).await;
            for _ in 0..20 {
                pass(5).await;
                progress();
            }
            pending().await
        })
    })
    .spawn();
    for _ in 0..209 {
        pass(1).await;
        assert_eq!(status("slow").health, TaskHealth::Ok);
    }
    pass(2).await;
    assert_eq!(status("slow").health, TaskHealth::Stuck);
}

#[tokio::test(start_paused = true)]
async fn a_panic_restarts_an_ordinary_task_and_is_remembered() {
    succeeding(Task::new("restarted")).spawn();
    pass(1).await;
    assert_eq!(plant_fault("restarted", PlantedFault::Panic), 1);
    pass(1).await;
    assert_eq!(status("restarted").failures, 1);
    assert_eq!(status("restarted").last_result, Some(Ok(())));
    assert!(spawn_once("restarted", run_blocking::<()>(|| panic!("second"))).await.is_err());
    let panic = panics().into_iter().find(|panic| panic.name == "restarted").unwrap();
    assert_eq!(panic.count, 2);
    assert_eq!(panic.last_message, "second");
}

#[tokio::test(start_paused = true)]
async fn only_an_unexpected_end_of_a_critical_task_is_fatal() {
    let stop = CancellationToken::new();
    let stopped = Task::new("stopped").until(&stop).critical(stop.clone().cancelled_owned()).spawn();
    pass(1).await;
    stop.cancel();
    stopped.await.unwrap();
    Task::new("done").critical_until_done(async {}).await;
    Task::new("early").critical(async {}).await;
    assert_eq!(critical_end().await, "the critical task early ended: its loop returned");
}

#[tokio::test(start_paused = true)]
async fn keyed_tasks_follow_their_keys() {
    let mut tasks = KeyedTasks::default();
    let mut started = Vec::new();
    for keys in [["a", "b"], ["b", "c"]] {
        tasks.sync(keys, |key| {
            started.push(*key);
            succeeding(Task::new("keyed").subject(key))
        });
        pass(1).await;
        assert_eq!(named("keyed").into_iter().filter_map(|task| task.subject).collect::<Vec<_>>(), keys);
    }
    assert_eq!(started, ["a", "b", "c"]);
    drop(tasks);
    pass(1).await;
    assert!(named("keyed").is_empty());
}

#[test]
fn delays_double_up_to_the_limit_with_seeded_jitter() {
    let backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
    assert_eq!([0, 1, 2, 3, 4, u32::MAX].map(|n| backoff.delay_after(n).as_secs()), [1, 1, 2, 4, 5, 5]);
    let delays = |seed: u32| {
        let mut seeded = backoff.seeded(seed);
        (0..50).map(|_| seeded.next_delay()).collect::<Vec<_>>()
    };
    assert_eq!(delays(1), delays(1));
    assert_ne!(delays(1), delays(2));
    assert!(delays(1)[3..].iter().all(|delay| (3_750..=5_000).contains(&delay.as_millis())));
}

#[test]
fn a_second_of_polling_takes_few_checks_and_a_short_wait_is_not_prolonged() {
    let ms = Duration::from_millis;
    let backoff = Backoff::new(ms(1), ms(50));
    let checks: Vec<_> = std::iter::successors(Some(ms(0)), |at| Some(*at + backoff.poll_delay(*at)))
        .take_while(|at| *at < ms(1_000))
        .collect();
    assert!(checks.len() < 60, "{}", checks.len());
    assert_eq!(checks[8], ms(8));
}

#[tokio::test(start_paused = true)]
async fn the_first_run_can_be_delayed() {
    succeeding(Task::new("delayed").first_run_after(Duration::from_secs(5))).spawn();
    pass(4).await;
    assert_eq!(status("delayed").runs, 0);
    pass(2).await;
    assert_eq!(status("delayed").runs, 1);
}

#[tokio::test(start_paused = true)]
async fn the_end_of_a_round_does_not_hide_its_failure() {
    let rounds = async {
        let run = begin_run();
        report_failure("no disk");
        drop(run);
        pass(2).await;
        drop(begin_run());
        pending().await
    };
    Task::new("rounds").critical(rounds).spawn();
    pass(1).await;
    assert_eq!(status("rounds").last_result, Some(Err("no disk".to_owned())));
    pass(2).await;
    assert_eq!(status("rounds").last_result, Some(Ok(())));
}

#[tokio::test]
async fn a_panic_of_blocking_work_is_recorded() {
    assert!(spawn_blocking::<()>(|| panic!("on a thread")).await.is_err());
    assert!(panics().iter().any(|panic| panic.last_message == "on a thread"));
}

#[tokio::test(start_paused = true)]
async fn a_step_is_stuck_only_without_progress() {
    let work = async {
        for _ in 0..5 {
            progress();
            pass(100).await;
            assert_eq!(status("step").health, TaskHealth::Ok);
        }
        pass(100).await;
        status("step").health
    };
    assert_eq!(Task::new("step").step(Box::pin(work)).await, TaskHealth::Stuck);
    assert!(named("step").is_empty());
}
