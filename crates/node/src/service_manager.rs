//! Tells systemd how the node is doing. Without `NOTIFY_SOCKET` this does nothing.

use crate::health::Readiness;
use crate::restart::Restarter;
use sd_notify::NotifyState;
use std::sync::Arc;
use tokio::sync::watch;

/// Reports readiness at once, and then each change. The ports are open by now; waiting for a majority as well would let
/// systemd kill the nodes that come up first after a power cut.
pub async fn follow(mut readiness: watch::Receiver<Readiness>, restarter: Arc<Restarter>) {
    loop {
        let now = readiness.borrow_and_update().clone();
        let status = now.reason(None).unwrap_or_else(|| "serving".to_owned()).replace('\n', " ");
        restarter.show_status(&status).await;
        // systemd kills a service that says it stops and then stays.
        let is_stopping = now == Readiness::Stopping && !restarter.is_restarting();
        let notify = move || {
            let state = if is_stopping { NotifyState::Stopping } else { NotifyState::Ready };
            sd_notify::notify(&[state, NotifyState::Status(&status)])
        };
        if let Ok(Err(error)) = tokio::task::spawn_blocking(notify).await {
            tracing::debug!(%error, "the service manager was not notified");
        }
        if readiness.changed().await.is_err() {
            return;
        }
    }
}
