//! What is known of one task, and the verdict on it.

use std::time::Duration;
use tokio::time::Instant;

/// Errors are normal during an election or a restart, so a task counts as failing only after this long.
const FAILING_AFTER: Duration = Duration::from_secs(30);
const MAX_ERROR_CHARS: usize = 500;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskActivity {
    /// The task waits for a trigger, or for its next attempt.
    Idle,
    Running,
    /// A run waits for the named thing, which may take any time.
    Waiting(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TaskHealth {
    Ok,
    /// The last run failed, but the failures began only recently.
    Retrying,
    Failing,
    /// A run has reported no progress within the task's limit.
    Stuck,
}

#[derive(Clone, Debug)]
pub struct TaskStatus {
    pub name: &'static str,
    /// The replica, database or peer that this instance of the task is for.
    pub subject: Option<String>,
    pub is_critical: bool,
    pub triggers: Vec<String>,
    pub activity: TaskActivity,
    pub health: TaskHealth,
    pub runs: u64,
    pub failures: u64,
    /// `None` until the first run has ended.
    pub last_result: Option<Result<(), String>>,
    pub since_last_result: Option<Duration>,
    pub since_progress: Duration,
}

#[derive(Debug)]
pub(crate) struct TaskState {
    /// How many runs are under way. A critical task may have several at once.
    pub running: u32,
    /// The reasons of the waits that are under way.
    pub waits: Vec<&'static str>,
    pub progress_at: Instant,
    pub runs: u64,
    pub failures: u64,
    pub last_result: Option<(Instant, Result<(), String>)>,
    pub failing_since: Option<Instant>,
}

impl TaskState {
    pub fn new(now: Instant) -> TaskState {
        TaskState {
            running: 0,
            waits: Vec::new(),
            progress_at: now,
            runs: 0,
            failures: 0,
            last_result: None,
            failing_since: None,
        }
    }

    pub fn record(&mut self, result: Result<(), String>, now: Instant) {
        self.runs += 1;
        self.failures += u64::from(result.is_err());
        self.failing_since = result.is_err().then(|| self.failing_since.unwrap_or(now));
        self.progress_at = now;
        self.last_result = Some((now, result.map_err(|error| shorten(&error))));
    }

    pub fn activity(&self) -> TaskActivity {
        match self.waits.last() {
            Some(reason) => TaskActivity::Waiting(reason),
            None if self.running > 0 => TaskActivity::Running,
            None => TaskActivity::Idle,
        }
    }

    pub fn health(&self, stuck_after: Duration, now: Instant) -> TaskHealth {
        if self.activity() == TaskActivity::Running && now - self.progress_at >= stuck_after {
            return TaskHealth::Stuck;
        }
        // One failure before a long pause is no evidence that the next attempt will fail too.
        match self.failing_since.zip(self.last_result.as_ref()) {
            Some((first, (last, _))) if *last - first >= FAILING_AFTER => TaskHealth::Failing,
            Some(_) => TaskHealth::Retrying,
            None => TaskHealth::Ok,
        }
    }
}

pub(crate) fn shorten(error: &str) -> String {
    error.chars().take(MAX_ERROR_CHARS).collect()
}
