//! Tells systemd how the node is doing. Without `NOTIFY_SOCKET` this does nothing.

use crate::health::Readiness;
use crate::restart::Restarter;
use quorate_tasks::{NextRun, Task, TaskFuture, TaskResult, run_blocking};
use sd_notify::NotifyState;
use std::sync::Arc;
use tokio::sync::watch;

/// Reports readiness at once, and then each change. The ports are open by now; waiting for a majority as well would let
/// systemd kill the nodes that come up first after a power cut.
pub fn task(readiness: watch::Receiver<Readiness>, restarter: Arc<Restarter>) -> TaskFuture {
    Task::new("node.notify_systemd").on_change("readiness", readiness.clone()).repeat(
        (readiness, restarter),
        |(readiness, restarter)| {
            let now = readiness.borrow().clone();
            Box::pin(report(now, restarter))
        },
    )
}

async fn report(now: Readiness, restarter: &Restarter) -> TaskResult {
    let status = now.reason(None).unwrap_or_else(|| "serving".to_owned()).replace('\n', " ");
    restarter.show_status(&status).await;
    // systemd kills a service that says it stops and then stays.
    let is_stopping = now == Readiness::Stopping && !restarter.is_restarting();
    let notify = move || {
        let state = if is_stopping { NotifyState::Stopping } else { NotifyState::Ready };
        sd_notify::notify(&[state, NotifyState::Status(&status)])
    };
    run_blocking(notify).await?;
    Ok(NextRun::OnTrigger)
}
