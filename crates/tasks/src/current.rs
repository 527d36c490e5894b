//! What a task reports about itself. Outside a task, these functions record nothing.

use crate::registry::TaskEntry;
use std::fmt::Display;
use std::sync::Arc;
use tokio::time::Instant;

tokio::task_local! {
    pub(crate) static CURRENT: Arc<TaskEntry>;
}

fn current() -> Option<Arc<TaskEntry>> {
    CURRENT.try_with(Arc::clone).ok()
}

/// Restarts the time after which the current run counts as stuck.
pub fn progress() {
    let _ = CURRENT.try_with(|entry| entry.state.lock().progress_at = Instant::now());
}

/// Records a success within a run that goes on, such as a stream that has connected. It resets the backoff.
pub fn report_success() {
    let _ = CURRENT.try_with(|entry| entry.record(Ok(())));
}

/// Records a failure within a run that goes on.
pub fn report_failure(error: impl Display) {
    let _ = CURRENT.try_with(|entry| entry.record(Err(format!("{error:#}"))));
}

/// Awaits something that may take any time, such as a queue. Meanwhile the task does not count as stuck.
pub async fn waiting<T>(reason: &'static str, wait: impl Future<Output = T>) -> T {
    let _wait = current().map(|entry| {
        entry.state.lock().waits.push(reason);
        WaitGuard { entry, reason }
    });
    wait.await
}

struct WaitGuard {
    entry: Arc<TaskEntry>,
    reason: &'static str,
}

impl Drop for WaitGuard {
    fn drop(&mut self) {
        let mut state = self.entry.state.lock();
        if let Some(index) = state.waits.iter().rposition(|reason| *reason == self.reason) {
            state.waits.remove(index);
        }
        state.progress_at = Instant::now();
    }
}

/// Marks one round of a critical task's own loop, so that a round that hangs shows as stuck.
pub fn begin_run() -> TaskRun {
    let entry = current();
    let mut earlier_failures = 0;
    if let Some(entry) = &entry {
        let mut state = entry.state.lock();
        state.running += 1;
        earlier_failures = state.failures;
        state.progress_at = Instant::now();
    }
    TaskRun { entry, earlier_failures, result: Some(Ok(())) }
}

/// A run that is under way. Dropping it records a success, unless a [failure](report_failure) was reported meanwhile.
#[must_use = "dropping it ends the run"]
pub struct TaskRun {
    entry: Option<Arc<TaskEntry>>,
    earlier_failures: u64,
    result: Option<Result<(), String>>,
}

impl TaskRun {
    pub fn fail(mut self, error: impl Display) {
        self.result = Some(Err(format!("{error:#}")));
    }

    /// For the driver, which records the result itself.
    pub(crate) fn without_result(mut self) -> TaskRun {
        self.result = None;
        self
    }
}

impl Drop for TaskRun {
    fn drop(&mut self) {
        let Some(entry) = &self.entry else { return };
        let mut state = entry.state.lock();
        state.running -= 1;
        if let Some(result) = self.result.take().filter(|_| !std::thread::panicking())
            && (result.is_err() || state.failures == self.earlier_failures)
        {
            state.record(result, Instant::now());
        }
    }
}
