//! A stream that another task can close synchronously.
//!
//! A fence must know that no more bytes pass, and a cancelled task keeps running until it notices. So each
//! poll of the relay holds a lock, and [`RevocableStream::cut`] takes that lock and drops the relay with both
//! its sockets. A poll never blocks and does bounded work, so a cut waits only briefly. On the commit path
//! the lock is uncontended.
//!
//! After `cut` returns, nothing is read, written or observed (safety:fenced-acks). Bytes already written to a
//! PostgreSQL socket stay readable, but any acknowledgement among them is for WAL that the standby flushed
//! before the cut.

use super::relay::RelayEnd;
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How long a cut waits for the stream's task to finish. No byte passes meanwhile.
const FINISH_LIMIT: Duration = Duration::from_millis(500);

enum Stage<R> {
    /// The stream is being opened.
    Opening,
    Running(R, Option<Waker>),
    /// Cut or ended; never leaves this stage.
    Over,
}

/// Shared by the stream's task and the tunnel end that may cut it.
pub struct RevocableStream<R> {
    stage: Mutex<Stage<R>>,
    cut: CancellationToken,
    finished: CancellationToken,
}

impl<R> Default for RevocableStream<R> {
    fn default() -> Self {
        RevocableStream {
            stage: Mutex::new(Stage::Opening),
            cut: CancellationToken::new(),
            finished: CancellationToken::new(),
        }
    }
}

impl<R> RevocableStream<R> {
    /// Closes the stream permanently. No byte passes after this returns.
    pub fn cut(&self) {
        let mut stage = self.stage.lock();
        // The relay is dropped, and its sockets closed, before the lock is free.
        let waker = match std::mem::replace(&mut *stage, Stage::Over) {
            Stage::Running(relay, waker) => {
                drop(relay);
                waker
            }
            _ => None,
        };
        drop(stage);
        self.cut.cancel();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Resolves once the stream is cut, to cancel its opening.
    pub async fn was_cut(&self) {
        self.cut.cancelled().await;
    }

    /// Signals that the stream's task has finished.
    pub fn mark_finished(&self) {
        self.finished.cancel();
    }
}

impl<R: Future<Output = RelayEnd> + Unpin> RevocableStream<R> {
    /// Runs the relay until it ends or is cut. At most once.
    pub async fn run(&self, relay: R) -> RelayEnd {
        {
            let mut stage = self.stage.lock();
            match *stage {
                Stage::Opening => *stage = Stage::Running(relay, None),
                _ => return RelayEnd::Cut,
            }
        }
        std::future::poll_fn(|cx| {
            let mut stage = self.stage.lock();
            let Stage::Running(relay, waker) = &mut *stage else { return Poll::Ready(RelayEnd::Cut) };
            match Pin::new(relay).poll(cx) {
                Poll::Ready(end) => {
                    *stage = Stage::Over;
                    Poll::Ready(end)
                }
                Poll::Pending => {
                    if !waker.as_ref().is_some_and(|w| w.will_wake(cx.waker())) {
                        *waker = Some(cx.waker().clone());
                    }
                    Poll::Pending
                }
            }
        })
        .await
    }
}

/// Waits a bounded time for the tasks of cut streams to finish.
pub async fn await_finished<R>(streams: Vec<Arc<RevocableStream<R>>>) {
    for stream in streams {
        // A late task can no longer forward anything.
        let _ = tokio::time::timeout(FINISH_LIMIT, stream.finished.cancelled()).await;
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

    /// Counts its polls and always wants another.
    struct Busy(Arc<AtomicU64>, Arc<AtomicBool>);

    impl Future for Busy {
        type Output = RelayEnd;
        fn poll(self: Pin<&mut Self>, cx: &mut std::task::Context<'_>) -> Poll<RelayEnd> {
            self.0.fetch_add(1, Ordering::SeqCst);
            cx.waker().wake_by_ref();
            Poll::Pending
        }
    }

    impl Drop for Busy {
        fn drop(&mut self) {
            self.1.store(true, Ordering::SeqCst);
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn nothing_moves_after_a_cut() {
        for _ in 0..200 {
            let revocable = Arc::new(RevocableStream::default());
            let (polls, dropped) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
            let busy = Busy(polls.clone(), dropped.clone());
            let task = tokio::spawn({
                let revocable = revocable.clone();
                async move { revocable.run(busy).await }
            });
            while polls.load(Ordering::SeqCst) < 10 {
                tokio::task::yield_now().await;
            }
            revocable.cut();
            let after = polls.load(Ordering::SeqCst);
            assert!(dropped.load(Ordering::SeqCst), "its sockets are closed when cut returns");
            assert!(matches!(task.await.unwrap(), RelayEnd::Cut));
            assert_eq!(polls.load(Ordering::SeqCst), after);
        }
    }

    #[tokio::test]
    async fn a_stream_cut_while_it_opens_never_runs() {
        let revocable = RevocableStream::default();
        revocable.cut();
        revocable.was_cut().await;
        let polls = Arc::new(AtomicU64::new(0));
        let end = revocable.run(Busy(polls.clone(), Arc::default())).await;
        assert!(matches!(end, RelayEnd::Cut));
        assert_eq!(polls.load(Ordering::SeqCst), 0);
    }
}
