//! The lines on their way to stderr. One thread writes them, so a blocked pipe or a hung disk holds up no other.

use parking_lot::{Condvar, Mutex};
use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

const MAX_BYTES: usize = 1 << 20;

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
    /// A line is queued or being written.
    is_busy: bool,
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
        state.is_busy = true;
        self.pushed.notify_one();
    }

    /// Waits until every line is written, for at most `limit`.
    pub(crate) fn flush(&self, limit: Duration) {
        let deadline = Instant::now() + limit;
        let mut state = self.state.lock();
        if state.is_busy && self.drained.wait_until(&mut state, deadline).timed_out() {
            state.is_behind = state.is_busy;
        }
    }

    pub(crate) fn is_behind(&self) -> bool {
        self.state.lock().is_behind
    }

    fn next_line(&self) -> Vec<u8> {
        let mut state = self.state.lock();
        loop {
            if let Some(line) = state.lines.pop_front() {
                state.bytes -= line.len();
                let dropped = std::mem::take(&mut state.dropped);
                if dropped == 0 {
                    return line;
                }
                let notice = format!("WARN {dropped} log lines were dropped, because stderr was blocked\n");
                return [notice.into_bytes(), line].concat();
            }
            state.is_busy = false;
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
