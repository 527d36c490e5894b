//! Answers a standby as its primary would, from the archive.

use super::log_reader::ArchivedLogReader;
use super::wire::{self, StandbyCommand};
use crate::branch::Branch;
use crate::catalogue::Catalogue;
use crate::error::{ArchiveError, ArchiveResult};
use crate::timelines::Timelines;
use bytes::{Bytes, BytesMut};
use quorate_model::{Lsn, Timeline};
use quorate_pg_files::wal;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, watch};

/// As a walsender's.
const CHUNK_BYTES: usize = 128 << 10;
/// Keeps the standby from giving up while the store is slow, and asks how far it has replayed.
const KEEPALIVE_EVERY: Duration = Duration::from_millis(50);

pub struct ArchiveUpstream<'a> {
    pub branch: &'a Branch,
    pub catalogue: &'a Arc<Catalogue>,
    /// Of the log up to `end`.
    pub timelines: &'a Timelines,
    pub end: Lsn,
    pub replayed: &'a watch::Sender<Lsn>,
}

enum Interruption {
    /// It comes again if it needs more.
    StandbyLeft,
    Archive(ArchiveError),
}

impl From<io::Error> for Interruption {
    fn from(_: io::Error) -> Interruption {
        Interruption::StandbyLeft
    }
}

struct Standby {
    socket: UnixStream,
    buffer: BytesMut,
}

impl Standby {
    /// It may be cancelled.
    async fn receive(&mut self, is_first: bool) -> io::Result<(u8, Bytes)> {
        loop {
            if let Some(message) = wire::split_message(&mut self.buffer, is_first)? {
                return Ok(message);
            }
            if self.socket.read_buf(&mut self.buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

impl ArchiveUpstream<'_> {
    pub async fn serve(&self, listener: &UnixListener) -> ArchiveError {
        let mut accepted = listener.accept().await;
        loop {
            let standby = match accepted {
                Ok((socket, _)) => Standby { socket, buffer: BytesMut::with_capacity(4096) },
                Err(source) => return ArchiveError::File { path: "the upstream's socket".into(), source },
            };
            // A standby has one connection, so a new one replaces it, however that has got stuck.
            accepted = tokio::select! {
                next = listener.accept() => next,
                Err(interruption) = self.converse(standby) => match interruption {
                    Interruption::Archive(error) => return error,
                    Interruption::StandbyLeft => listener.accept().await,
                },
            };
        }
    }

    async fn converse(&self, mut standby: Standby) -> Result<(), Interruption> {
        standby.receive(true).await?;
        standby.socket.write_all(&wire::welcome(self.branch.facts.major)).await?;
        let current = self.timelines.current();
        loop {
            let (b'Q', query) = standby.receive(false).await? else { return Err(Interruption::StandbyLeft) };
            let answer = match StandbyCommand::parse(&query) {
                Some(StandbyCommand::Identify) => {
                    let [system, timeline, end] =
                        [self.branch.facts.system.to_string(), current.to_string(), self.end.to_string()];
                    let columns =
                        [("systemid", &*system), ("timeline", &timeline), ("xlogpos", &end), ("dbname", "")];
                    [wire::row("IDENTIFY_SYSTEM", &columns), wire::ready()].concat()
                }
                Some(StandbyCommand::History(timeline)) if timeline <= current => {
                    let columns = [
                        ("filename", &*wal::history_name(timeline)),
                        ("content", &self.timelines.file(timeline)),
                    ];
                    [wire::row("TIMELINE_HISTORY", &columns), wire::ready()].concat()
                }
                Some(StandbyCommand::Stream(from, timeline))
                    if self.timelines.end_of(timeline).is_some_and(|end| from <= end) =>
                {
                    self.stream(&mut standby, from, timeline).await?
                }
                _ => wire::refusal(
                    "0A000",
                    "the archive serves only the log that leads to the restore's target",
                ),
            };
            standby.socket.write_all(&answer).await?;
        }
    }

    /// Returns what ends the command.
    async fn stream(
        &self,
        standby: &mut Standby,
        from: Lsn,
        timeline: Timeline,
    ) -> Result<Vec<u8>, Interruption> {
        let next = self
            .timelines
            .ranges()
            .find(|(later, _)| *later > timeline)
            .map(|(later, range)| (later, range.start));
        let (chunks, mut waiting) = mpsc::channel(1);
        let mut reading = std::pin::pin!(self.read(from, next.map_or(self.end, |(_, fork)| fork), chunks));
        let (mut is_read, mut is_sent, mut keepalive) =
            (false, false, tokio::time::interval(KEEPALIVE_EVERY));
        standby.socket.write_all(&wire::message(b'W', &[&[0; 3]])).await?;
        // The last timeline stays open, like that of a primary with nothing to say.
        let is_ended_by_standby = loop {
            let message = tokio::select! {
                biased;
                received = standby.receive(false) => {
                    let (kind, body) = received?;
                    if kind == b'c' { break true }
                    if let Some(replayed) = wire::replayed(&body) {
                        self.replayed.send_replace(replayed);
                    }
                    continue;
                }
                read = &mut reading, if !is_read => {
                    is_read = read.map(|()| true).map_err(Interruption::Archive)?;
                    continue;
                }
                chunk = waiting.recv(), if !is_sent => match chunk {
                    Some(message) => message,
                    None if next.is_some() => break false,
                    None => { is_sent = true; continue }
                },
                _ = keepalive.tick() => wire::keepalive(self.end),
            };
            standby.socket.write_all(&message).await?;
        };
        standby.socket.write_all(&wire::message(b'c', &[])).await?;
        while !is_ended_by_standby && standby.receive(false).await?.0 != b'c' {}
        let result = match next {
            Some((timeline, fork)) => wire::row(
                "START_STREAMING",
                &[("next_tli", &timeline.to_string()), ("next_tli_startpos", &fork.to_string())],
            ),
            None => wire::complete("START_STREAMING"),
        };
        Ok([result, wire::complete("START_REPLICATION"), wire::ready()].concat())
    }

    async fn read(&self, from: Lsn, to: Lsn, chunks: mpsc::Sender<Vec<u8>>) -> ArchiveResult<()> {
        let mut reader = ArchivedLogReader::new(self.branch, self.catalogue.clone(), from..to);
        while let Some((start, bytes)) = reader.next(|_| ()).await? {
            let wanted = bytes.get(from.since(start) as usize..).unwrap_or_default();
            for (chunk, at) in wanted.chunks(CHUNK_BYTES).zip((start.max(from).0..).step_by(CHUNK_BYTES)) {
                if chunks.send(wire::log_data(Lsn(at), self.end, chunk)).await.is_err() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}
