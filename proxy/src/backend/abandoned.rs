//! A server whose client is gone: what it still does is cancelled, and its end is waited for.
//!
//! PostgreSQL notices only between two statements that nobody is there. Until then it takes up a process, and the place of the
//! pool, or the room for a session, that it was started for stays taken: so these bound what runs, and not only who is there.

use super::Server;
use crate::config::FAREWELL_DEADLINE;
use crate::gate::Door;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

/// Pause behind the first cancel request; a client may have sent several statements, and a commit that waits for its quorum
/// is not cancelled.
const CANCEL_AGAIN: Duration = Duration::from_millis(100);
const CANCEL_SELDOM: Duration = Duration::from_secs(30);
/// How often it is looked whether the gate still knows the server.
const LOOK_EVERY: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub struct Abandoned {
    pub server: Server,
    /// It does something that nobody waits for.
    cancels: bool,
}

impl Abandoned {
    pub fn new(server: Server, cancels: bool) -> Abandoned {
        Abandoned { server, cancels }
    }

    /// Until the server has ended. `cancel` asks for the end of what it does.
    pub async fn end<F: Future<Output = ()>>(self, cancel: impl Fn() -> F) {
        let Server { mut stream, pass, .. } = self.server;
        let ended = async {
            // It ends when it has nothing left to do. If it cannot be told, the stream is over.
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
