//! Waking sessions after a moment in which mostly something else has happened to them.
//!
//! A timer of the runtime for each would cost more than all else that a relay does for a statement: it is set and taken back
//! under a lock, and the thread wakes itself to look at it. Here the sessions of a thread stand in a line, which is in order
//! because all wait for the same time, and one timer looks at it, at most once in [`GRAIN`].

use crate::config::OPEN_AFTER;
use crate::session_handle::Slot;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// A session is woken late by so much at most.
const GRAIN: Duration = Duration::from_millis(1);

#[derive(Default)]
struct Line {
    waits: VecDeque<Wait>,
    /// Somebody looks at it.
    is_watched: bool,
}

struct Wait {
    until: Instant,
    slot: Arc<Slot>,
    /// What the session waits for; another number once that is over.
    moment: u32,
}

thread_local! {
    static HERE: Arc<Mutex<Line>> = Arc::default();
}

/// Wakes the session after [`OPEN_AFTER`], unless its [`Slot::moment`] has changed. Returns when that is.
pub fn wake_soon(slot: &Arc<Slot>) -> Instant {
    let until = Instant::now() + OPEN_AFTER;
    HERE.with(|here| {
        let mut line = here.lock();
        line.waits.push_back(Wait { until, slot: Arc::clone(slot), moment: slot.moment() });
        if !std::mem::replace(&mut line.is_watched, true) {
            tokio::spawn(watch(Arc::clone(here)));
        }
    });
    until
}

async fn watch(line: Arc<Mutex<Line>>) {
    while let Some(next) = wake_due(&line, Instant::now()) {
        sleep_until(next).await;
    }
}

/// When to look again.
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
