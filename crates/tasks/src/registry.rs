//! The tasks of this process.

use crate::state::{TaskHealth, TaskState, TaskStatus, shorten};
use parking_lot::Mutex;
use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

static TASKS: Mutex<BTreeMap<u64, Arc<TaskEntry>>> = Mutex::new(BTreeMap::new());
static PANICS: Mutex<BTreeMap<&'static str, TaskPanic>> = Mutex::new(BTreeMap::new());
static CRITICAL_END: Mutex<Option<String>> = Mutex::new(None);
static CRITICAL_ENDED: Notify = Notify::const_new();

/// The panics of all tasks of one name. The record outlives the tasks.
#[derive(Clone, Debug)]
pub struct TaskPanic {
    pub name: &'static str,
    pub count: u64,
    pub last_message: String,
    pub last_at: Instant,
}

/// A fault that a failpoint puts into a running task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlantedFault {
    Panic,
    /// The task stops for good, as if it had made no progress for its whole limit.
    Hang,
}

pub(crate) struct TaskDescription {
    pub name: &'static str,
    pub subject: Option<String>,
    pub is_critical: bool,
    pub triggers: Vec<String>,
    pub stuck_after: Duration,
}

pub(crate) struct TaskEntry {
    pub description: TaskDescription,
    pub state: Mutex<TaskState>,
    pub planted: Mutex<Option<PlantedFault>>,
    pub on_planted: Notify,
}

impl TaskEntry {
    pub fn record(&self, result: Result<(), String>) {
        self.state.lock().record(result, Instant::now());
    }

    fn status(&self, now: Instant) -> TaskStatus {
        let state = self.state.lock();
        TaskStatus {
            name: self.description.name,
            subject: self.description.subject.clone(),
            is_critical: self.description.is_critical,
            triggers: self.description.triggers.clone(),
            activity: state.activity(),
            health: state.health(self.description.stuck_after, now),
            runs: state.runs,
            failures: state.failures,
            last_result: state.last_result.as_ref().map(|(_, result)| result.clone()),
            since_last_result: state.last_result.as_ref().map(|(at, _)| now - *at),
            since_progress: now - state.progress_at,
        }
    }
}

/// Keeps a task listed.
pub(crate) struct TaskRegistration {
    id: u64,
    pub entry: Arc<TaskEntry>,
}

impl TaskRegistration {
    pub fn new(description: TaskDescription) -> TaskRegistration {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let id = NEXT_ID.fetch_add(1, Relaxed);
        let state = Mutex::new(TaskState::new(Instant::now()));
        let entry =
            Arc::new(TaskEntry { description, state, planted: Mutex::new(None), on_planted: Notify::new() });
        TASKS.lock().insert(id, entry.clone());
        TaskRegistration { id, entry }
    }
}

impl Drop for TaskRegistration {
    fn drop(&mut self) {
        TASKS.lock().remove(&self.id);
    }
}

/// All tasks, ordered by name and subject.
pub fn snapshot() -> Vec<TaskStatus> {
    let entries: Vec<_> = TASKS.lock().values().cloned().collect();
    let now = Instant::now();
    let mut tasks: Vec<_> = entries.iter().map(|entry| entry.status(now)).collect();
    tasks.sort_by(|a, b| (a.name, &a.subject).cmp(&(b.name, &b.subject)));
    tasks
}

/// The name of a stuck critical task that the whole node depends on, which is one without a subject. It costs far
/// less than a [`snapshot`].
pub fn stuck_critical_task() -> Option<&'static str> {
    let now = Instant::now();
    let tasks = TASKS.lock();
    let mut critical =
        tasks.values().filter(|entry| entry.description.is_critical && entry.description.subject.is_none());
    critical
        .find(|entry| entry.state.lock().health(entry.description.stuck_after, now) == TaskHealth::Stuck)
        .map(|entry| entry.description.name)
}

/// The panics since this process started.
pub fn panics() -> Vec<TaskPanic> {
    PANICS.lock().values().cloned().collect()
}

/// Waits until a critical task has ended, and returns a sentence that says which and why. The daemon must then exit.
pub async fn critical_end() -> String {
    loop {
        let ended = CRITICAL_ENDED.notified();
        if let Some(reason) = CRITICAL_END.lock().clone() {
            return reason;
        }
        ended.await;
    }
}

/// Returns how many tasks have that name.
pub fn plant_fault(name: &str, fault: PlantedFault) -> usize {
    let entries: Vec<_> =
        TASKS.lock().values().filter(|entry| entry.description.name == name).cloned().collect();
    for entry in &entries {
        *entry.planted.lock() = Some(fault);
        entry.on_planted.notify_one();
    }
    entries.len()
}

pub(crate) fn record_critical_end(reason: String) {
    tracing::error!("{reason}");
    CRITICAL_END.lock().get_or_insert(reason);
    CRITICAL_ENDED.notify_waiters();
}

/// Returns the panic's message.
pub(crate) fn record_panic(name: &'static str, payload: &(dyn Any + Send)) -> String {
    let text =
        payload.downcast_ref::<&str>().copied().or(payload.downcast_ref::<String>().map(String::as_str));
    let message = shorten(text.unwrap_or("no message"));
    let mut panics = PANICS.lock();
    let count = panics.get(name).map_or(0, |earlier| earlier.count) + 1;
    panics.insert(name, TaskPanic { name, count, last_message: message.clone(), last_at: Instant::now() });
    message
}
