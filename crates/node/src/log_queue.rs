//! The lines on their way to stderr. One thread writes them, so a blocked pipe or a hung disk holds up no other.

use parking_lot::{Condvar, Mutex};
use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

const MAX_BYTES: usize = 1 << 20;
/// A writer that needs this long for one line is blocked, or has ended.
const BLOCKED_AFTER: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct LogQueue {
    state: Mutex<QueuedLines>,
    pushed: Condvar,
    drained: Condvar,
}

#[derive(Default)]
struct QueuedLines {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    /// The lines that were dropped since the last one written.
    dropped: u64,
    /// While a line is queued or being written, the writer has made no progress since then.
    busy_since: Option<Instant>,
    /// A flush has timed out, and the writer has not caught up since.
    is_behind: bool,
}

impl LogQueue {
    /// The thread runs until the process ends.
    pub(crate) fn start(mut output: impl Write + Send + 'static) -> io::Result<Arc<LogQueue>> {
        let queue = Arc::new(LogQueue::default());
        let own = queue.clone();
        std::thread::Builder::new().name("log".to_owned()).spawn(move || {
            loop {
                // There is nowhere to report a write error.
                let _ = output.write_all(&own.next_line());
            }
        })?;
        Ok(queue)
    }

    /// The oldest lines make room, because the last ones say why a daemon ended.
    pub(crate) fn push(&self, line: Vec<u8>) {
        let mut state = self.state.lock();
        state.bytes += line.len();
        while state.bytes > MAX_BYTES {
            let Some(oldest) = state.lines.pop_front() else { break };
            state.bytes -= oldest.len();
            state.dropped += 1;
        }
        state.lines.push_back(line);
        state.busy_since.get_or_insert_with(Instant::now);
        self.pushed.notify_one();
    }

    /// Waits until every line is written, for at most `limit`.
    pub(crate) fn flush(&self, limit: Duration) {
        let deadline = Instant::now() + limit;
        let mut state = self.state.lock();
        if state.busy_since.is_some() && self.drained.wait_until(&mut state, deadline).timed_out() {
            state.is_behind = state.busy_since.is_some();
        }
    }

    pub(crate) fn is_behind(&self) -> bool {
        self.state.lock().is_behind
    }

    pub(crate) fn is_blocked(&self, now: Instant) -> bool {
        self.state.lock().busy_since.is_some_and(|since| now >= since + BLOCKED_AFTER)
    }

    fn next_line(&self) -> Vec<u8> {
        let mut state = self.state.lock();
        loop {
            if let Some(line) = state.lines.pop_front() {
                state.bytes -= line.len();
                state.busy_since = Some(Instant::now());
                let dropped = std::mem::take(&mut state.dropped);
                if dropped == 0 {
                    return line;
                }
                let notice = format!("WARN {dropped} log lines were dropped, because stderr was blocked\n");
                return [notice.into_bytes(), line].concat();
            }
            state.busy_since = None;
            state.is_behind = false;
            self.drained.notify_all();
            self.pushed.wait(&mut state);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_writer_is_blocked_only_while_a_line_waits_for_it() {
        let without_writer = LogQueue::default();
        let before = Instant::now();
        without_writer.push(vec![1]);
        let later = Instant::now() + BLOCKED_AFTER;
        without_writer.push(vec![2]);
        assert!(!without_writer.is_blocked(before));
        assert!(without_writer.is_blocked(later));

        let working = LogQueue::start(io::sink()).unwrap();
        working.push(vec![1]);
        working.flush(Duration::from_secs(60));
        assert!(!working.is_blocked(Instant::now() + BLOCKED_AFTER));
    }

    #[test]
    fn the_oldest_lines_are_dropped_and_counted() {
        let queue = LogQueue::default();
        (0..5).for_each(|number| queue.push(vec![number; MAX_BYTES / 2]));
        queue.flush(Duration::ZERO);
        assert!(queue.is_behind());
        let first = queue.next_line();
        assert!(first.starts_with(b"WARN 3 log lines") && first.ends_with(&[3]));
        assert!(queue.next_line().starts_with(&[4]));
    }
}
