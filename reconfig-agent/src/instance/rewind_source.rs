//! Stands between pg_rewind and its source, and hides the source's WAL segments from it.
//!
//! pg_rewind copies every file in the source's `pg_wal`, and has no option to leave them out. That is usually most of
//! what it copies, although the replica has the WAL before the fork ([`super::rewind_wal`]) and can stream the rest.

use super::error::InstanceError;
use super::paths::SOCKET_NAME;
use super::{Inner, wal};
use quorate_pg_wire::scan::FRAME_LIMIT_BYTES;
use quorate_pg_wire::{FrameHeader, HEADER_BYTES, column};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, BufWriter};
use tokio::net::UnixListener;

const WHAT: &str = "the rewind";
const DATA_ROW: u8 = b'D';
/// pg_rewind lists a file with its path, its size, whether it is a directory, and the target of a link. Its other
/// results have fewer columns.
const LISTING_COLUMNS: u16 = 4;
/// No row that lists a segment is longer.
const LISTED_SEGMENT_BYTES: usize = 128;
const BUFFER_BYTES: usize = 256 << 10;

/// A socket that pg_rewind takes for its source.
pub(super) struct FilteredSource {
    pub(super) sockets: PathBuf,
    listener: UnixListener,
}

impl Inner {
    pub(super) async fn filtered_source(self: &Arc<Self>) -> Result<FilteredSource, InstanceError> {
        let listener = self.listen_as_upstream(WHAT).await?;
        Ok(FilteredSource { sockets: self.paths.archive_sockets(), listener })
    }
}

impl FilteredSource {
    /// Relays pg_rewind's one connection to the socket in `source_dir`. After an error, pg_rewind fails too.
    pub(super) async fn relay(self, source_dir: &Path) -> io::Result<()> {
        let (mut client, _) = self.listener.accept().await?;
        drop(self.listener);
        let mut source = quorate_transport::connect_unlinked(&source_dir.join(SOCKET_NAME)).await?;
        let (mut from_client, to_client) = client.split();
        let (from_source, mut to_source) = source.split();
        tokio::select! {
            sent = tokio::io::copy(&mut from_client, &mut to_source) => sent.map(drop),
            received = copy_without_segments(from_source, to_client) => received,
        }
    }
}

/// Forwards a server's messages, except the rows that list WAL segments. Returns only with an error, such as the end of
/// the stream.
async fn copy_without_segments(from: impl AsyncRead + Unpin, to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut from = BufReader::with_capacity(BUFFER_BYTES, from);
    let mut to = BufWriter::with_capacity(BUFFER_BYTES, to);
    let mut head = [0; LISTED_SEGMENT_BYTES];
    loop {
        let mut header = [0; HEADER_BYTES];
        if from.buffer().len() < header.len() {
            to.flush().await?;
        }
        from.read_exact(&mut header).await?;
        let FrameHeader { kind, body_bytes } = FrameHeader::parse(header, FRAME_LIMIT_BYTES as usize)?;
        let head = &mut head[..body_bytes.min(LISTED_SEGMENT_BYTES)];
        from.read_exact(head).await?;
        let rest = (body_bytes - head.len()) as u64;
        if kind == DATA_ROW && rest == 0 && lists_segment(head) {
            continue;
        }
        to.write_all(&header).await?;
        to.write_all(head).await?;
        if rest > 0 && tokio::io::copy_buf(&mut (&mut from).take(rest), &mut to).await? < rest {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

fn lists_segment(row: &[u8]) -> bool {
    let path = column(row, 0).and_then(|path| str::from_utf8(path).ok());
    let name = path.and_then(|path| path.strip_prefix("pg_wal/"));
    row.starts_with(&LISTING_COLUMNS.to_be_bytes()) && name.is_some_and(wal::is_segment_name)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use quorate_pg_wire::message;
    use rand::{RngExt, SeedableRng};

    const SEGMENT: &[u8] = b"pg_wal/00000002000000010000003F";

    fn row(columns: &[&[u8]]) -> Vec<u8> {
        let mut body = (columns.len() as u16).to_be_bytes().to_vec();
        for value in columns {
            body.extend((value.len() as u32).to_be_bytes());
            body.extend(*value);
        }
        message(DATA_ROW, &body)
    }

    #[tokio::test]
    async fn only_the_listed_segments_are_dropped_however_the_stream_is_split() {
        let listed = |path: &[u8]| row(&[path, b"4194304", b"f", b""]);
        let messages = [
            (listed(SEGMENT), false),
            (listed(b"pg_wal/00000002.history"), true),
            (listed(b"pg_wal/00000002000000010000003F.partial"), true),
            (listed(b"base/5/00000002000000010000003F"), true),
            // The contents of a file, whole and as a range.
            (row(&[SEGMENT]), true),
            (row(&[SEGMENT, b"0", b"x"]), true),
            (row(&[b"base/5/1259", b"0", &listed(SEGMENT).repeat(100)]), true),
            (message(b'N', &listed(SEGMENT)[HEADER_BYTES..]), true),
            (message(b'1', b""), true),
        ];
        let mut random = rand::rngs::StdRng::seed_from_u64(1);
        for _ in 0..100 {
            let chosen = Vec::from_iter((0..20).map(|_| &messages[random.random_range(0..messages.len())]));
            let sent = Vec::from_iter(chosen.iter().flat_map(|(bytes, _)| bytes.clone()));
            let kept = chosen.iter().filter(|(_, is_kept)| *is_kept).flat_map(|(bytes, _)| bytes.clone());
            let (mut near, far) = tokio::io::duplex(random.random_range(1..300));
            let mut received = Vec::new();
            let send = async move { near.write_all(&sent).await.unwrap() };
            let ((), copied) = tokio::join!(send, copy_without_segments(far, &mut received));
            assert_eq!(copied.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
            assert!(received == Vec::from_iter(kept));
        }
    }
}
