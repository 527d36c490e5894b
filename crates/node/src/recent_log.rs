//! The daemon's latest log lines. It cannot read them back from wherever stderr goes, and operators ask for them at
//! other nodes.

use parking_lot::Mutex;
use std::collections::VecDeque;

const MAX_BYTES: usize = 1 << 20;
const MAX_LINE_BYTES: usize = 4 << 10;
const CAPACITY: usize = MAX_BYTES + MAX_LINE_BYTES + 1;

static RECENT: Mutex<RecentLog> = Mutex::new(RecentLog(VecDeque::new()));

struct RecentLog(VecDeque<u8>);

impl RecentLog {
    fn keep(&mut self, line: &[u8]) {
        let line = line.trim_ascii_end();
        // A ring buffer touches all of its capacity in time, so that must not double.
        self.0.reserve_exact(CAPACITY - self.0.len());
        self.0.extend(line.iter().take(MAX_LINE_BYTES).chain(b"\n"));
        while self.0.len() > MAX_BYTES {
            let oldest = self.0.iter().position(|byte| *byte == b'\n').unwrap_or(0);
            self.0.drain(..=oldest);
        }
    }
}

pub fn keep(line: &[u8]) {
    RECENT.lock().keep(line);
}

pub fn text() -> String {
    String::from_utf8_lossy(RECENT.lock().0.make_contiguous()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_buffer_stays_near_its_limit() {
        let mut log = RecentLog(VecDeque::new());
        (0..2_000).for_each(|_| log.keep(&[b'x'; 1_000]));
        assert_eq!(log.0.capacity(), CAPACITY);
    }

    #[test]
    fn whole_old_lines_make_room() {
        let mut log = RecentLog(VecDeque::new());
        (0..300).for_each(|_| log.keep(&[b'x'; 2 * MAX_LINE_BYTES]));
        log.keep(b"last\n");
        assert!(log.0.len() <= MAX_BYTES && log.0.make_contiguous().ends_with(b"x\nlast\n"));
        assert_eq!(log.0.iter().position(|byte| *byte == b'\n'), Some(MAX_LINE_BYTES));
    }
}
