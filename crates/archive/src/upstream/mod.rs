//! Answers a standby as its primary would, with WAL from an archive or from another region.

mod wire;

use crate::branch::BranchFacts;
use crate::error::{ArchiveError, ArchiveResult};
use crate::timelines::Timelines;
use bytes::{Bytes, BytesMut};
use quorate_model::{Lsn, Timeline};
use quorate_pg_files::wal;
use quorate_pg_wire::{message, split_message, split_startup};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use wire::StandbyCommand;

/// As a walsender's.
const CHUNK_BYTES: usize = 128 << 10;

/// The WAL of one history.
pub trait WalFeed: Sync {
    /// Keeps the standby from giving up while no WAL comes, and asks how far it is.
    const KEEPALIVE_EVERY: Duration;

    fn facts(&self) -> BranchFacts;
    /// As far as they are known.
    fn timelines(&self) -> Timelines;
    /// The newest that the standby is to know of.
    fn newest_timeline(&self) -> Timeline;
    fn end(&self) -> Lsn;
    /// Sends the WAL from `from` on. Returns at the end of `timeline`, or of all WAL.
    fn read(
        &self,
        from: Lsn,
        timeline: Timeline,
        to: WalSink,
    ) -> impl Future<Output = ArchiveResult<()>> + Send;
    fn note_report(&self, flushed: Lsn, replayed: Lsn);
}

pub struct WalSink(mpsc::Sender<(Lsn, Bytes)>);

impl WalSink {
    /// Waits while the standby is slow.
    pub async fn send(&self, mut at: Lsn, mut bytes: Bytes) {
        while !bytes.is_empty() {
            // A standby takes a record that is cut within a page for corrupt, and connects anew.
            let room = CHUNK_BYTES - (at.0 % wal::PAGE_BYTES) as usize;
            let chunk = bytes.split_to(bytes.len().min(room));
            let next = Lsn(at.0 + chunk.len() as u64);
            // The receiver outlives the feed's future.
            let _ = self.0.send((std::mem::replace(&mut at, next), chunk)).await;
        }
    }
}

pub enum UpstreamEnd {
    /// It comes again if it needs more.
    StandbyLeft,
    Feed(ArchiveError),
}

impl From<io::Error> for UpstreamEnd {
    fn from(_: io::Error) -> UpstreamEnd {
        UpstreamEnd::StandbyLeft
    }
}

pub struct Standby<S> {
    socket: S,
    buffer: BytesMut,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Standby<S> {
    pub fn new(socket: S) -> Standby<S> {
        Standby { socket, buffer: BytesMut::with_capacity(4096) }
    }

    /// Behind a tunnel there is none.
    pub async fn read_startup(&mut self) -> io::Result<()> {
        self.receive(true).await.map(drop)
    }

    /// It may be cancelled.
    async fn receive(&mut self, is_first: bool) -> io::Result<(u8, Bytes)> {
        loop {
            let next = match is_first {
                true => split_startup(&mut self.buffer)?.map(|body| (0, body)),
                false => split_message(&mut self.buffer, wire::MESSAGE_LIMIT_BYTES)?,
            };
            if let Some(message) = next {
                return Ok(message);
            }
            if self.socket.read_buf(&mut self.buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Returns only when the connection has ended.
    pub async fn serve(mut self, feed: &impl WalFeed) -> Result<(), UpstreamEnd> {
        self.socket.write_all(&wire::welcome(feed.facts().major)).await?;
        loop {
            let (b'Q', query) = self.receive(false).await? else { return Err(UpstreamEnd::StandbyLeft) };
            let timelines = feed.timelines();
            let answer = match StandbyCommand::parse(&query) {
                Some(StandbyCommand::Identify) => {
                    let [system, timeline, end] = [
                        feed.facts().system.to_string(),
                        feed.newest_timeline().to_string(),
                        feed.end().to_string(),
                    ];
                    let columns =
                        [("systemid", &*system), ("timeline", &timeline), ("xlogpos", &end), ("dbname", "")];
                    [wire::row("IDENTIFY_SYSTEM", &columns), wire::ready()].concat()
                }
                Some(StandbyCommand::History(timeline)) if timeline <= timelines.current() => {
                    let columns =
                        [("filename", &*wal::history_name(timeline)), ("content", &timelines.file(timeline))];
                    [wire::row("TIMELINE_HISTORY", &columns), wire::ready()].concat()
                }
                Some(StandbyCommand::Stream(from, timeline)) => self.stream(feed, from, timeline).await?,
                _ => wire::refusal("0A000", "this upstream serves only the WAL of one history"),
            };
            self.socket.write_all(&answer).await?;
        }
    }

    /// Returns what ends the command.
    async fn stream<F: WalFeed>(
        &mut self,
        feed: &F,
        from: Lsn,
        timeline: Timeline,
    ) -> Result<Vec<u8>, UpstreamEnd> {
        let (chunks, mut waiting) = mpsc::channel(1);
        let mut reading = std::pin::pin!(feed.read(from, timeline, WalSink(chunks)));
        let (mut is_read, mut is_sent, mut keepalive) =
            (false, false, tokio::time::interval(F::KEEPALIVE_EVERY));
        keepalive.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        self.socket.write_all(&message(b'W', &[0; 3])).await?;
        // The last timeline stays open, like that of a primary with nothing to say.
        let is_ended_by_standby = loop {
            let message = tokio::select! {
                biased;
                received = self.receive(false) => {
                    let (kind, body) = received?;
                    if kind == b'c' { break true }
                    if let Some((flushed, replayed)) = wire::reported(&body) {
                        feed.note_report(flushed, replayed);
                    }
                    continue;
                }
                read = &mut reading, if !is_read => {
                    is_read = read.map(|()| true).map_err(UpstreamEnd::Feed)?;
                    continue;
                }
                chunk = waiting.recv(), if !is_sent => match chunk {
                    Some((at, bytes)) => wire::log_data(at, feed.end(), &bytes),
                    None if feed.timelines().after(timeline).is_some() => break false,
                    None => { is_sent = true; continue }
                },
                _ = keepalive.tick() => wire::keepalive(feed.end()),
            };
            self.socket.write_all(&message).await?;
        };
        self.socket.write_all(&message(b'c', &[])).await?;
        while !is_ended_by_standby && self.receive(false).await?.0 != b'c' {}
        let result = match feed.timelines().after(timeline) {
            Some((timeline, fork)) => wire::row(
                "START_STREAMING",
                &[("next_tli", &timeline.to_string()), ("next_tli_startpos", &fork.to_string())],
            ),
            None => wire::complete("START_STREAMING"),
        };
        Ok([result, wire::complete("START_REPLICATION"), wire::ready()].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn wal_is_cut_only_between_pages() {
        let (sender, mut chunks) = mpsc::channel(4);
        WalSink(sender).send(Lsn(40), vec![0; 2 * CHUNK_BYTES].into()).await;
        let starts =
            Vec::from_iter(std::iter::from_fn(|| chunks.try_recv().ok()).map(|(at, _)| at.0 as usize));
        assert_eq!(starts, [40, CHUNK_BYTES, 2 * CHUNK_BYTES]);
    }
}
