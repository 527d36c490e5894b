//! Cancels the work of a backend whose client is gone, and waits for it to exit.
//!
//! PostgreSQL notices a lost client only between statements. The pool and session permits stay taken until
//! then, so that they bound running backends and not just clients.

use super::Server;
use crate::config::FAREWELL_DEADLINE;
use crate::gate::Door;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

/// Cancels are repeated: the client may have sent several statements, and a quorum wait is not cancelled.
const CANCEL_AGAIN: Duration = Duration::from_millis(100);
const CANCEL_SELDOM: Duration = Duration::from_secs(30);
const LOOK_EVERY: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub struct Abandoned {
    pub server: Server,
    /// A request is in flight whose result is no longer needed.
    cancels: bool,
}

impl Abandoned {
    pub fn new(server: Server, cancels: bool) -> Abandoned {
        Abandoned { server, cancels }
    }

    /// Returns when the backend has exited. `cancel` sends one cancel request.
    pub async fn end<F: Future<Output = ()>>(self, cancel: impl Fn() -> F) {
        let Server { mut stream, pass, .. } = self.server;
        let ended = async {
            // The backend exits when it reads EOF. An error means the stream is already closed.
            let _ = timeout(FAREWELL_DEADLINE, stream.shutdown()).await;
            let mut dropped = vec![0; 16 * 1024];
            while matches!(stream.read(&mut dropped).await, Ok(1..)) {}
        };
        let gate_ended = async {
            while pass.as_ref().is_none_or(|pass| !matches!(pass.door(), Door::Ended { .. })) {
                sleep(LOOK_EVERY).await;
            }
        };
        let cancelling = async {
            if !self.cancels {
                return std::future::pending().await;
            }
            let mut pause = CANCEL_AGAIN;
            loop {
                cancel().await;
                sleep(pause).await;
                pause = CANCEL_SELDOM.min(2 * pause);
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
