//! The events that make a task run.

use futures::future::{BoxFuture, pending, select_all};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};

pub(crate) trait TaskTrigger: Send {
    /// Called before each run, which covers all events until then.
    fn clear(&mut self);
    /// Cancel safe.
    fn fired(&mut self) -> BoxFuture<'_, ()>;
}

impl<T: Send + Sync> TaskTrigger for watch::Receiver<T> {
    fn clear(&mut self) {
        self.mark_unchanged();
    }

    fn fired(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if self.changed().await.is_err() {
                pending().await
            }
        })
    }
}

impl TaskTrigger for Arc<Notify> {
    fn clear(&mut self) {
        std::pin::pin!(self.notified()).enable();
    }

    fn fired(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(self.notified())
    }
}

/// Waits for the first trigger, at most for `limit`.
pub(crate) async fn any_fired(triggers: &mut [Box<dyn TaskTrigger>], limit: Option<Duration>) {
    let timer: BoxFuture<'_, ()> = match limit {
        Some(limit) => Box::pin(tokio::time::sleep(limit)),
        None => Box::pin(pending()),
    };
    let mut waits = vec![timer];
    for trigger in triggers {
        waits.push(trigger.fired());
    }
    select_all(waits).await;
}
