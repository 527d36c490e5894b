//! Starts tasks, repeats them, and deals with their errors and panics.

use crate::backoff::Backoff;
use crate::current::{CURRENT, begin_run};
use crate::registry::{self, PlantedFault, TaskDescription, TaskEntry, TaskRegistration};
use crate::state::TaskHealth;
use crate::trigger::{TaskTrigger, any_fired};
use futures::FutureExt;
use futures::future::{BoxFuture, pending};
use std::fmt::Display;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

const DEFAULT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
const DEFAULT_STUCK_AFTER: Duration = Duration::from_secs(120);

/// When a task runs again after a success.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextRun {
    OnTrigger,
    /// At the next trigger, or after this time if that is earlier.
    Within(Duration),
    Never,
}

/// Why a run failed. `?` makes one of any error. Operators read it, so it must hold no secret.
#[derive(Debug)]
pub struct TaskError(String);

impl<E: Display> From<E> for TaskError {
    fn from(error: E) -> TaskError {
        TaskError(format!("{error:#}"))
    }
}

pub type TaskResult = Result<NextRun, TaskError>;

/// Describes a background task. [`repeat`](Task::repeat) or [`critical`](Task::critical) gives it its work.
#[must_use]
pub struct Task {
    description: TaskDescription,
    schedule: Schedule,
    stop: CancellationToken,
}

struct Schedule {
    triggers: Vec<Box<dyn TaskTrigger>>,
    period: Option<Duration>,
    first_delay: Duration,
    min_pause: Duration,
    backoff: Backoff,
}

impl Task {
    /// Names have the form `component.work`, as in `backup.archive_wal`.
    pub fn new(name: &'static str) -> Task {
        Task {
            description: TaskDescription {
                name,
                subject: None,
                is_critical: false,
                triggers: Vec::new(),
                stuck_after: DEFAULT_STUCK_AFTER,
            },
            schedule: Schedule {
                triggers: Vec::new(),
                period: None,
                first_delay: Duration::ZERO,
                min_pause: Duration::ZERO,
                backoff: DEFAULT_BACKOFF,
            },
            stop: CancellationToken::new(),
        }
    }

    /// Names the replica, database or peer, if each has its own instance of the task.
    pub fn subject(mut self, subject: impl Display) -> Task {
        self.description.subject = Some(subject.to_string());
        self
    }

    /// Runs the task when the value changes. A change during a run causes another run.
    pub fn on_change<T: Send + Sync + 'static>(mut self, label: &str, value: watch::Receiver<T>) -> Task {
        self.schedule.triggers.push(Box::new(value));
        self.woken_by(label)
    }

    /// Runs the task after `notify_one`. Nothing else may wait on `notify`.
    pub fn on_notify(mut self, label: &str, notify: Arc<Notify>) -> Task {
        self.schedule.triggers.push(Box::new(notify));
        self.woken_by(label)
    }

    /// Runs the task at most this long after its last run. Only for things that announce no changes.
    pub fn every(mut self, period: Duration) -> Task {
        self.schedule.period = Some(period);
        self.woken_by(&format!("every {period:?}"))
    }

    /// Lists a trigger that the task's own code waits for or computes.
    pub fn woken_by(mut self, label: &str) -> Task {
        self.description.triggers.push(label.to_owned());
        self
    }

    /// Delays the first run, whatever the triggers say.
    pub fn first_run_after(mut self, delay: Duration) -> Task {
        self.schedule.first_delay = delay;
        self
    }

    /// Pauses after each run, so that a burst of triggers causes one run.
    pub fn min_pause(mut self, pause: Duration) -> Task {
        self.schedule.min_pause = pause;
        self
    }

    pub fn backoff(mut self, backoff: Backoff) -> Task {
        self.schedule.backoff = backoff;
        self
    }

    /// How long a run may go without [progress](crate::progress). A stuck run is reported, not cancelled.
    pub fn stuck_after(mut self, limit: Duration) -> Task {
        self.description.stuck_after = limit;
        self
    }

    /// Drops the task's work when `stop` is cancelled, even within a run.
    pub fn until(mut self, stop: &CancellationToken) -> Task {
        self.stop = stop.clone();
        self
    }

    /// Calls `run` now, and again at each trigger. After an error or a panic it is called again after the backoff's
    /// delay, which a trigger shortens to the backoff's first. `state` must stay usable after a panic.
    pub fn repeat<S, F>(self, state: S, run: F) -> TaskFuture
    where
        S: Send + 'static,
        F: for<'a> FnMut(&'a mut S) -> BoxFuture<'a, TaskResult> + Send + 'static,
    {
        self.repeat_boxed(Box::new((state, run)))
    }

    fn repeat_boxed(self, work: Box<dyn RepeatedWork>) -> TaskFuture {
        let registration = TaskRegistration::new(self.description);
        let runs = repeat(registration.entry.clone(), self.schedule, work);
        TaskFuture::new(registration, self.stop, Box::pin(runs))
    }

    /// Lists one long step of another task while it runs, so that the step can be stuck on its own. The step has no
    /// triggers and no stop, and its panic is its caller's.
    pub async fn step<T>(self, work: BoxFuture<'_, T>) -> T {
        let registration = TaskRegistration::new(self.description);
        let run = async {
            let _run = begin_run();
            with_planted_faults(&registration.entry, work).await
        };
        CURRENT.scope(registration.entry.clone(), run).await
    }

    /// Supervises a loop that cannot be restarted. If it panics or returns before it is [stopped](Task::until), the
    /// daemon [exits](crate::critical_end). The loop marks its rounds with [`begin_run`].
    pub fn critical(self, work: impl Future<Output = ()> + Send + 'static) -> TaskFuture {
        self.supervise(Box::pin(work.map(|()| Err("its loop returned".into()))))
    }

    /// As [`critical`](Task::critical), for a loop that returns when its subject is gone or after its own cleanup.
    pub fn critical_until_done(self, work: impl Future<Output = ()> + Send + 'static) -> TaskFuture {
        self.supervise(Box::pin(work.map(Ok)))
    }

    /// As [`critical_until_done`](Task::critical_until_done), and an error ends the daemon too.
    pub fn critical_with_result(
        self,
        work: impl Future<Output = Result<(), TaskError>> + Send + 'static,
    ) -> TaskFuture {
        self.supervise(Box::pin(work))
    }

    fn supervise(self, work: BoxFuture<'static, Result<(), TaskError>>) -> TaskFuture {
        let registration = TaskRegistration::new(TaskDescription { is_critical: true, ..self.description });
        let entry = registration.entry.clone();
        let stop = self.stop.clone();
        let supervised = async move {
            let cause = match catch_panic(&entry, work).await {
                Ok(Ok(())) => return,
                Ok(Err(_)) if stop.is_cancelled() => return,
                Ok(Err(TaskError(cause))) | Err(TaskError(cause)) => cause,
            };
            registry::record_critical_end(format!(
                "the critical task {} ended: {cause}",
                entry.description.name
            ));
        };
        TaskFuture::new(registration, self.stop, Box::pin(supervised))
    }
}

/// A task that is ready to be spawned or awaited. It is listed until it ends or is dropped.
#[must_use = "a task does nothing until it is spawned or awaited"]
pub struct TaskFuture(BoxFuture<'static, ()>);

impl TaskFuture {
    fn new(
        registration: TaskRegistration,
        stop: CancellationToken,
        work: BoxFuture<'static, ()>,
    ) -> TaskFuture {
        TaskFuture(Box::pin(async move {
            stop.run_until_cancelled(CURRENT.scope(registration.entry.clone(), work)).await;
            drop(registration);
        }))
    }

    /// Spawns the task on the current runtime. Dropping the handle leaves it running.
    pub fn spawn(self) -> JoinHandle<()> {
        tokio::spawn(self.0)
    }

    pub fn spawn_on(self, runtime: &tokio::runtime::Handle) -> JoinHandle<()> {
        runtime.spawn(self.0)
    }
}

impl IntoFuture for TaskFuture {
    type Output = ();
    type IntoFuture = BoxFuture<'static, ()>;

    fn into_future(self) -> BoxFuture<'static, ()> {
        self.0
    }
}

/// Spawns work that ends by itself, such as one request. It is not listed, but its panic is recorded under `name`.
pub fn spawn_once<T: Send + 'static>(
    name: &'static str,
    work: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    spawn_boxed(name, Box::pin(work))
}

fn spawn_boxed<T: Send + 'static>(name: &'static str, work: BoxFuture<'static, T>) -> JoinHandle<T> {
    tokio::spawn(once(name, work))
}

/// As [`spawn_once`], on another runtime.
pub fn spawn_once_on<T: Send + 'static>(
    name: &'static str,
    runtime: &tokio::runtime::Handle,
    work: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    runtime.spawn(once(name, work.boxed()))
}

/// Records a panic of `work` under `name`, and lets it unwind further. For work that a `JoinSet` or a thread runs.
pub fn once<F: Future>(name: &'static str, work: F) -> impl Future<Output = F::Output> {
    AssertUnwindSafe(work).catch_unwind().map(move |outcome| output_or_unwind(name, outcome))
}

fn output_or_unwind<T>(name: &'static str, outcome: std::thread::Result<T>) -> T {
    outcome.unwrap_or_else(|payload| {
        registry::record_panic(name, &*payload);
        std::panic::resume_unwind(payload)
    })
}

/// Runs blocking work on another thread. Its panic becomes the calling task's, and so is recorded.
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(output) => output,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down, and is about to drop the caller.
        Err(_) => pending().await,
    }
}

/// Starts blocking work whose caller survives its panic, or does not wait. The panic is recorded under the name of the
/// calling task, if there is one.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let name = CURRENT.try_with(|entry| entry.description.name).unwrap_or("tasks.blocking_work");
    tokio::task::spawn_blocking(move || {
        output_or_unwind(name, std::panic::catch_unwind(AssertUnwindSafe(work)))
    })
}

/// Hides the types of a task's state and function, so that the driver is compiled once.
trait RepeatedWork: Send {
    fn run(&mut self) -> BoxFuture<'_, TaskResult>;
}

impl<S: Send, F: for<'a> FnMut(&'a mut S) -> BoxFuture<'a, TaskResult> + Send> RepeatedWork for (S, F) {
    fn run(&mut self) -> BoxFuture<'_, TaskResult> {
        (self.1)(&mut self.0)
    }
}

async fn repeat(entry: Arc<TaskEntry>, schedule: Schedule, mut work: Box<dyn RepeatedWork>) {
    let Schedule { mut triggers, period, first_delay, min_pause, backoff } = schedule;
    let mut backoff = backoff.seeded((entry.description.name, &entry.description.subject));
    // The next run begins between these two times after the last.
    let mut earliest = first_delay;
    let mut latest = Some(Duration::ZERO);
    loop {
        let round = async {
            if !earliest.is_zero() {
                sleep(earliest).await;
            }
            match latest.map(|latest| latest.saturating_sub(earliest)) {
                Some(Duration::ZERO) => {}
                limit => any_fired(&mut triggers, limit).await,
            }
            // A task that is always due, or notifies itself, must not keep its thread.
            tokio::task::coop::consume_budget().await;
            triggers.iter_mut().for_each(|trigger| trigger.clear());
            let _run = begin_run().without_result();
            work.run().await
        };
        match catch_panic(&entry, round).await.and_then(|result| result) {
            Ok(next) => {
                entry.record(Ok(()));
                earliest = min_pause;
                latest = match next {
                    NextRun::OnTrigger => period,
                    NextRun::Within(limit) => Some(period.map_or(limit, |period| period.min(limit))),
                    NextRun::Never => return,
                };
            }
            Err(TaskError(error)) => {
                if entry.state.lock().failing_since.is_none() {
                    backoff.reset();
                }
                record_failure(&entry, error);
                let delay = backoff.next_delay();
                earliest = backoff.delay_after(1).min(delay).max(min_pause);
                latest = Some(delay);
            }
        }
    }
}

/// Logs a warning once, when the task begins to count as failing.
fn record_failure(entry: &TaskEntry, error: String) {
    let TaskDescription { name, subject, stuck_after, .. } = &entry.description;
    let is_failing = || entry.state.lock().health(*stuck_after, Instant::now()) == TaskHealth::Failing;
    let was_failing = is_failing();
    entry.record(Err(error.clone()));
    if is_failing() && !was_failing {
        tracing::warn!(task = name, subject = subject.as_deref(), error, "a task keeps failing");
    } else {
        tracing::debug!(task = name, subject = subject.as_deref(), error, "a task failed");
    }
}

async fn catch_panic<T>(entry: &TaskEntry, work: impl Future<Output = T>) -> Result<T, TaskError> {
    AssertUnwindSafe(with_planted_faults(entry, work)).catch_unwind().await.map_err(|payload| {
        TaskError(format!("panic: {}", registry::record_panic(entry.description.name, &*payload)))
    })
}

async fn with_planted_faults<T>(entry: &TaskEntry, work: impl Future<Output = T>) -> T {
    let work = std::pin::pin!(work);
    tokio::select! {
        biased;
        () = entry.on_planted.notified() => suffer_planted_fault(entry).await,
        output = work => output,
    }
}

async fn suffer_planted_fault<T>(entry: &TaskEntry) -> T {
    let fault = *entry.planted.lock();
    assert!(fault == Some(PlantedFault::Hang), "planted in {}", entry.description.name);
    let _run = begin_run();
    {
        let mut state = entry.state.lock();
        state.waits.clear();
        state.progress_at =
            state.progress_at.checked_sub(entry.description.stuck_after).unwrap_or(state.progress_at);
    }
    pending().await
}
