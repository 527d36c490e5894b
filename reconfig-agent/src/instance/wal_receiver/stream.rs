//! The standby's side of PostgreSQL's streaming replication protocol, across timelines. Everything here blocks.

use super::segment_writer::SegmentWriter;
use crate::instance::wal;
use bytes::{Buf, BufMut};
use quorate_model::{Lsn, Timeline};
use quorate_pg_wire::{column, message, read_blocking};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::io::{self, BufReader, Write};
use std::os::unix::net::UnixStream;

/// A walsender sends at most 16 pages at once. A history file has a line for each promotion.
const MESSAGE_LIMIT_BYTES: usize = 16 << 20;
const BUFFER_BYTES: usize = 256 << 10;

/// Recovery may be aimed at an abandoned timeline. It would then never follow this one, and a promotion would lose what
/// the daemon has acknowledged of it. Only a start aims it at the newest again.
pub struct NeedsRestart(pub Timeline);

/// Streams from the segment of `end` on, until the connection fails. `restarted_for` is the newest timeline for which
/// this has returned [`NeedsRestart`].
pub fn run(
    connection: UnixStream,
    slot: &str,
    (mut timeline, end): (Timeline, Lsn),
    restarted_for: Timeline,
    writer: &mut SegmentWriter<'_>,
) -> io::Result<NeedsRestart> {
    let mut primary =
        Walsender { input: BufReader::with_capacity(BUFFER_BYTES, connection), body: Vec::new() };
    primary.last_row()?;
    let current = String::from_utf8_lossy(&primary.column("IDENTIFY_SYSTEM", 1)?).parse().map(Timeline);
    let current = current.map_err(io::Error::other)?;
    let mut forks = Vec::new();
    // Recovery looks for timelines by counting up, so it needs those of abandoned promotions too, and those last.
    for next in (timeline.0 + 1..=current.0).rev().map(Timeline) {
        if next == current || !writer.has_history(next) {
            let history = primary.column(&format!("TIMELINE_HISTORY {}", next.0), 1)?;
            writer.write_history(next, &history)?;
            if next == current {
                forks = wal::parse_history(&String::from_utf8_lossy(&history)).unwrap_or_default();
            }
        }
    }
    forks.retain(|(ancestor, _)| *ancestor >= timeline);
    let continues =
        forks.first().map_or(timeline == current, |(first, left_at)| *first == timeline && end <= *left_at);
    if !continues {
        return Err(io::Error::other("the primary's history does not continue this WAL"));
    }
    if restarted_for < current && has_abandoned(timeline, &forks, current) {
        return Ok(NeedsRestart(current));
    }
    // The first message also tells the tunnel, and the primary, how far the standby is.
    let mut from = Lsn(end.0 - writer.log.offset(end));
    for at in 0..=forks.len() {
        primary.stream(slot, timeline, from, writer)?;
        let Some((_, left_at)) = forks.get(at) else { break };
        let next = forks.get(at + 1).map_or(current, |(next, _)| *next);
        writer.fork(timeline, next, *left_at)?;
        (timeline, from) = (next, *left_at);
    }
    Err(io::Error::other("the primary has ended the stream"))
}

/// Whether a timeline between `from` and `current` is no ancestor of `current`.
fn has_abandoned(from: Timeline, ancestors: &[(Timeline, Lsn)], current: Timeline) -> bool {
    (from.0..current.0).any(|number| ancestors.iter().all(|(ancestor, _)| ancestor.0 != number))
}

struct Walsender {
    input: BufReader<UnixStream>,
    /// Of the latest message.
    body: Vec<u8>,
}

impl Walsender {
    fn send(&mut self, tag: u8, body: &[u8]) -> io::Result<()> {
        self.input.get_mut().write_all(&message(tag, body))
    }

    /// Returns the next message's tag.
    fn receive(&mut self) -> io::Result<u8> {
        let tag = read_blocking(&mut self.input, MESSAGE_LIMIT_BYTES, &mut self.body)?;
        if tag == b'E' {
            return Err(io::Error::other(String::from_utf8_lossy(&self.body).replace('\0', " ")));
        }
        Ok(tag)
    }

    /// Reads up to the end of a command.
    fn last_row(&mut self) -> io::Result<Vec<u8>> {
        let mut row = Vec::new();
        loop {
            match self.receive()? {
                b'D' => row.clone_from(&self.body),
                b'Z' => return Ok(row),
                _ => {}
            }
        }
    }

    fn column(&mut self, command: &str, number: usize) -> io::Result<Vec<u8>> {
        self.send(b'Q', format!("{command}\0").as_bytes())?;
        let row = self.last_row()?;
        column(&row, number).map(<[u8]>::to_vec).ok_or(io::ErrorKind::InvalidData.into())
    }

    /// Returns at the end of the timeline.
    fn stream(
        &mut self,
        slot: &str,
        timeline: Timeline,
        from: Lsn,
        writer: &mut SegmentWriter<'_>,
    ) -> io::Result<()> {
        let command = format!("START_REPLICATION SLOT {slot} PHYSICAL {from} TIMELINE {}\0", timeline.0);
        self.send(b'Q', command.as_bytes())?;
        let (mut next, mut reported) = (from, writer.flushed());
        loop {
            let mut must_reply = false;
            match (self.receive()?, &self.body[..]) {
                (b'd', [b'w', rest @ ..]) => {
                    let (mut header, bytes) = rest.split_at_checked(24).ok_or(io::ErrorKind::InvalidData)?;
                    if Lsn(header.get_u64()) != next {
                        return Err(io::Error::other("the stream has a gap"));
                    }
                    writer.write(timeline, next, bytes)?;
                    next = Lsn(next.0 + bytes.len() as u64);
                }
                (b'd', [b'k', .., 1]) => must_reply = true,
                (b'c', _) => {
                    self.send(b'c', &[])?;
                    return self.last_row().map(drop);
                }
                (b'Z', _) => return Ok(()),
                _ => {}
            }
            if !self.has_input()? {
                writer.flush()?;
            }
            if must_reply || writer.flushed() != reported {
                reported = writer.flushed();
                self.acknowledge(reported)?;
            }
        }
    }

    fn has_input(&self) -> io::Result<bool> {
        let mut socket = [PollFd::new(self.input.get_ref(), PollFlags::IN)];
        Ok(!self.input.buffer().is_empty() || poll(&mut socket, Some(&Timespec::default()))? > 0)
    }

    /// Without a position of replay, by which the primary's node knows that this standby lags.
    fn acknowledge(&mut self, flushed: Lsn) -> io::Result<()> {
        let mut update = vec![b'r'];
        [flushed.0, flushed.0, 0, 0].into_iter().for_each(|field| update.put_u64(field));
        update.push(0);
        self.send(b'd', &update)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeline_that_the_history_skips_is_abandoned() {
        let of = |ancestors: &[u32], current| {
            let ancestors = Vec::from_iter(ancestors.iter().map(|number| (Timeline(*number), Lsn(0))));
            has_abandoned(Timeline(1), &ancestors, Timeline(current))
        };
        assert_eq!([of(&[], 1), of(&[1], 2), of(&[1, 2], 3), of(&[1], 3)], [false, false, false, true]);
    }
}
