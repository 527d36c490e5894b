//! Cheap wake-ups after a fixed delay, most of which get cancelled.
//!
//! A runtime timer per session would cost more than relaying a statement: it takes a lock and wakes the
//! thread. Instead each thread has a queue, sorted because all delays are equal, and one timer that fires at
//! most once per [`GRAIN`].

use crate::config::BEGIN_DELAY;
use crate::session_handle::SessionHandle;
use parking_lot::Mutex;
use quorate_tasks::once;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The most by which a wake-up is late.
const GRAIN: Duration = Duration::from_millis(1);

#[derive(Default)]
struct Line {
    waits: VecDeque<Wait>,
    /// A task is serving the queue.
    is_watched: bool,
}

struct Wait {
    until: Instant,
    slot: Arc<SessionHandle>,
    /// The wake-up is cancelled once the handle's value differs.
    moment: u32,
}

thread_local! {
    static HERE: Arc<Mutex<Line>> = Arc::default();
}

/// Wakes the session after [`BEGIN_DELAY`] unless it cancels first. Returns the deadline.
pub fn wake_soon(slot: &Arc<SessionHandle>) -> Instant {
    let until = Instant::now() + BEGIN_DELAY;
    HERE.with(|here| {
        let mut line = here.lock();
        line.waits.push_back(Wait { until, slot: Arc::clone(slot), moment: slot.moment() });
        if !std::mem::replace(&mut line.is_watched, true) {
            tokio::spawn(once("proxy.wake_sessions", watch(Arc::clone(here))));
        }
    });
    until
}

async fn watch(line: Arc<Mutex<Line>>) {
    while let Some(next) = wake_due(&line, Instant::now()) {
        sleep_until(next).await;
    }
}

/// Returns the next deadline.
fn wake_due(line: &Mutex<Line>, now: Instant) -> Option<Instant> {
    let mut line = line.lock();
    while let Some(first) = line.waits.front()
        && (first.until <= now || first.moment != first.slot.moment())
    {
        if first.moment == first.slot.moment() {
            first.slot.wake();
        }
        line.waits.pop_front();
    }
    line.is_watched = !line.waits.is_empty();
    line.waits.front().map(|first| first.until.max(now + GRAIN))
}
