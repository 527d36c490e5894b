//! Tells systemd how the node is doing. Without `NOTIFY_SOCKET` this does nothing.

use crate::health::Readiness;
use crate::restart::Restarter;
use quorate_tasks::{NextRun, Task, TaskFuture, TaskResult, run_blocking};
use sd_notify::NotifyState;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// After this many failures in a row, only a change of readiness causes another attempt.
const MAX_ATTEMPTS: u32 = 10;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Reports readiness at once, and then each change. The ports are open by now; waiting for a majority as well would let
/// systemd kill the nodes that come up first after a power cut.
pub fn task(readiness: watch::Receiver<Readiness>, restarter: Arc<Restarter>) -> TaskFuture {
    Task::new("node.notify_systemd").on_change("readiness", readiness.clone()).repeat(
        (readiness, restarter, 0),
        |(readiness, restarter, failures)| {
            let now = readiness.borrow().clone();
            Box::pin(report(now, restarter, failures))
        },
    )
}

async fn report(now: Readiness, restarter: &Restarter, failures: &mut u32) -> TaskResult {
    let status = now.reason(None).unwrap_or_else(|| "serving".to_owned()).replace('\n', " ");
    restarter.show_status(&status).await;
    // systemd kills a service that says it stops and then stays.
    let is_stopping = now == Readiness::Stopping && !restarter.is_restarting();
    let notify = move || {
        let state = if is_stopping { NotifyState::Stopping } else { NotifyState::Ready };
        sd_notify::notify(&[state, NotifyState::Status(&status)])
    };
    let Err(error) = run_blocking(notify).await else {
        *failures = 0;
        return Ok(NextRun::OnTrigger);
    };
    // The variable may be inherited from another service, which is no fault of this node.
    if *failures == 0 {
        tracing::warn!(%error, "NOTIFY_SOCKET is unusable; hint: unset it, unless systemd runs this daemon");
    }
    *failures = failures.saturating_add(1);
    Ok(if *failures < MAX_ATTEMPTS { NextRun::Within(RETRY_PAUSE) } else { NextRun::OnTrigger })
}
