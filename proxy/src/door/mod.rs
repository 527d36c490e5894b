//! What the client port and the admin port do for a connection until it has proved who it is.
//!
//! Such a connection holds one of a limited number of places, has one deadline for all its steps, and can make the node
//! buffer no more than a TLS handshake.

mod failure_log;
mod greeting;
mod password;
mod visitor;

pub use greeting::Opening;
pub use password::{Claim, LOGINS};
pub use visitor::{LoginFailure, Visitor};

use crate::config::{DoorRules, FINAL_WRITE_DEADLINE, LINGER};
use crate::pipe::stream::Stream;
use failure_log::FailureLog;
use futures::FutureExt;
use parking_lot::Mutex;
use quorate_model::PartitionMap;
use quorate_tasks::{Task, TaskFuture};
use quorate_throttle::{CancelGuesses, LoginFailures};
use quorate_transport::places::{Places, origin};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{Notify, Semaphore};
use tokio::time::timeout;

/// Input discarded after a session ends, before the socket is closed.
const MAX_LINGER_BYTES: u64 = 1024 * 1024;

pub struct Door {
    /// `client` or `admin`.
    port: &'static str,
    pub rules: DoorRules,
    places: Arc<Places>,
    /// For connections that are being told why they are turned away.
    farewells: Semaphore,
    failures: Arc<Mutex<LoginFailures>>,
    has_failures: Arc<Notify>,
    balancer_told_at: Mutex<Option<tokio::time::Instant>>,
    cancel_guesses: Mutex<CancelGuesses>,
}

impl Door {
    pub fn new(port: &'static str, rules: DoorRules, places: usize) -> Door {
        let (failures, has_failures, balancer_told_at, cancel_guesses) = Default::default();
        Door {
            port,
            rules,
            places: Places::new(places),
            farewells: Semaphore::new(places),
            failures,
            has_failures,
            balancer_told_at,
            cancel_guesses,
        }
    }

    /// Runs `cancelling`, which tells whether its key was right, unless the visitor's address has guessed too often.
    pub async fn cancel(&self, visitor: Visitor, cancelling: impl Future<Output = bool>) {
        let (address, now) = (visitor.ip().map(origin), Duration::from_nanos(quorate_clock::boot_now()));
        let is_admitted = self.cancel_guesses.lock().admit(address, now);
        if is_admitted && cancelling.await {
            self.cancel_guesses.lock().acquit(address);
        }
    }

    /// Sends `last` and closes. Under a flood it no longer waits for the client to read that.
    pub async fn turn_away(&self, mut stream: Stream, last: &[u8]) {
        match self.farewells.try_acquire() {
            Ok(_place) => end(stream, last).await,
            Err(_) => _ = stream.write(last).now_or_never(),
        }
    }

    /// The task that logs failed logins: the first at once, and then at most one line a minute.
    pub fn failure_reporter(&self, map: impl Fn() -> Arc<PartitionMap> + Send + 'static) -> TaskFuture {
        Task::new("proxy.log_failed_logins")
            .subject(format!("{} port", self.port))
            .on_notify("failed login", Arc::clone(&self.has_failures))
            .repeat(FailureLog::new(self.port, Arc::clone(&self.failures)), move |log| {
                Box::pin(std::future::ready(Ok(log.write_if_due(&map()))))
            })
    }

    #[deprecated(note = "use `failure_reporter`")]
    pub async fn report_failures(&self, map: impl Fn() -> Arc<PartitionMap>) {
        let mut log = FailureLog::new(self.port, Arc::clone(&self.failures));
        loop {
            self.has_failures.notified().await;
            tokio::time::sleep_until(log.due).await;
            log.write_if_due(&map());
        }
    }
}

/// Sends `last` and closes gracefully.
pub async fn end(mut stream: Stream, last: &[u8]) {
    let telling = async {
        stream.write_all(last).await?;
        stream.flush().await?;
        stream.shutdown().await
    };
    if !matches!(timeout(FINAL_WRITE_DEADLINE, telling).await, Ok(Ok(()))) {
        return;
    }
    // Closing with unread input would reset the connection and discard the output.
    let mut rest = stream.take(MAX_LINGER_BYTES);
    let _ = timeout(LINGER, tokio::io::copy(&mut rest, &mut tokio::io::sink())).await;
}
