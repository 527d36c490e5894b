//! Runs the daemon's background work, and records how each piece of it is doing.
//!
//! Every background loop is a [`Task`]. [`snapshot`] feeds `SHOW TASKS`, the metrics and the status. As with logs and
//! metrics, a process has one record of its tasks, which no task reads.

mod backoff;
mod current;
mod driver;
mod keyed;
mod priority;
mod queue;
mod registry;
mod runtime;
mod state;
#[cfg(test)]
mod tests;
mod trigger;

pub use backoff::{Backoff, seed_jitter};
pub use current::{TaskRun, begin_run, progress, report_failure, report_success, waiting};
pub use driver::{
    NextRun, Task, TaskError, TaskFuture, TaskResult, once, run_blocking, spawn_blocking, spawn_once,
    spawn_once_on,
};
pub use keyed::KeyedTasks;
pub use priority::{raise_thread_priority, usual_nice};
pub use queue::{MAX_WAITING_WORK, WorkKind, WorkLimits, WorkLoad, WorkQueue, WorkQueueFull, WorkTicket};
pub use registry::{
    PlantedFault, TaskPanic, critical_end, panics, plant_fault, snapshot, stuck_critical_task,
};
pub use runtime::runtime_builder;
pub use state::{TaskActivity, TaskHealth, TaskStatus};
