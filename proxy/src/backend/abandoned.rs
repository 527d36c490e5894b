//! Cancels the work of a backend whose client is gone, and waits for it to exit.
//!
//! PostgreSQL notices a lost client only between statements. The pool and session permits stay taken until
//! then, so that they bound running backends and not just clients.

use super::BackendConnection;
use crate::config::FINAL_WRITE_DEADLINE;
use crate::gate::GateView;
use quorate_tasks::Backoff;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::coop::consume_budget;
use tokio::time::{sleep, timeout};

/// Cancels are repeated: the client may have sent several statements, and a quorum wait is not cancelled.
const CANCEL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));
const GATE_POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub struct AbandonedBackend {
    pub server: BackendConnection,
    /// A request is in flight whose result is no longer needed.
    cancels: bool,
}

impl AbandonedBackend {
    pub fn new(server: BackendConnection, cancels: bool) -> AbandonedBackend {
        AbandonedBackend { server, cancels }
    }

    /// Returns when the backend has exited. `cancel` sends one cancel request.
    pub async fn end<F: Future<Output = ()>>(self, cancel: impl Fn() -> F) {
        let BackendConnection { mut stream, permit, .. } = self.server;
        let ended = async {
            // The backend exits when it reads EOF. An error means the stream is already closed.
            let _ = timeout(FINAL_WRITE_DEADLINE, stream.shutdown()).await;
            let mut dropped = vec![0; 16 * 1024];
            while matches!(stream.read(&mut dropped).await, Ok(1..)) {
                // Reads from a multiplexed stream do not yield by themselves.
                consume_budget().await;
            }
        };
        let gate_ended = async {
            while permit.as_ref().is_none_or(|permit| !matches!(permit.gate_view(), GateView::Ended { .. })) {
                sleep(GATE_POLL_INTERVAL).await;
            }
        };
        let cancelling = async {
            if !self.cancels {
                return std::future::pending().await;
            }
            let mut backoff = CANCEL_BACKOFF;
            loop {
                cancel().await;
                backoff.wait().await;
            }
        };
        tokio::select! {
            biased;
            () = ended => {}
            () = gate_ended => {}
            () = cancelling => {}
        }
    }
}
