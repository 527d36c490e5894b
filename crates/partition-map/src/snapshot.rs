//! A snapshot of the map, and the chunks in which it is sent. Pure.

use crate::entry::Membership;
use crate::types::{LogId, Types, Vote};
use openraft::type_config::alias::SnapshotOf;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

const CHUNK_BYTES: usize = 256 * 1024;

pub(crate) type RaftSnapshot = SnapshotOf<Types, MapSnapshot>;

#[derive(Clone, Debug)]
pub(crate) struct MapSnapshot {
    pub(crate) meta: SnapshotMeta,
    pub(crate) data: Arc<Vec<u8>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotMeta {
    pub(crate) last_log_id: Option<LogId>,
    pub(crate) last_membership: Membership,
    /// Keeps the chunks of different snapshots apart.
    pub(crate) snapshot_id: String,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct SnapshotChunk {
    pub(crate) vote: Vote,
    pub(crate) meta: SnapshotMeta,
    pub(crate) offset: u64,
    pub(crate) data: Vec<u8>,
    pub(crate) done: bool,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ChunkError {
    /// The receiver lacks the earlier chunks, so the sender must start again.
    SnapshotMismatch(ChunkMismatch),
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChunkMismatch {
    expect: ChunkPosition,
    got: ChunkPosition,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ChunkPosition {
    id: String,
    offset: u64,
}

impl MapSnapshot {
    pub(crate) fn into_raft(self) -> RaftSnapshot {
        let SnapshotMeta { last_log_id, last_membership, .. } = self.meta.clone();
        RaftSnapshot {
            meta: openraft::SnapshotMeta { last_log_id, last_membership: last_membership.into() },
            snapshot: self,
        }
    }

    pub(crate) fn chunk_at(&self, offset: usize, vote: Vote) -> SnapshotChunk {
        let end = self.data.len().min(offset + CHUNK_BYTES);
        SnapshotChunk {
            vote,
            meta: self.meta.clone(),
            offset: offset as u64,
            data: self.data[offset..end].to_vec(),
            done: end == self.data.len(),
        }
    }
}

/// The part of a snapshot that a follower has received.
#[derive(Default)]
pub(crate) struct PartialSnapshot {
    /// The leader's vote and the snapshot's id.
    transfer: Option<(Vote, String)>,
    data: Vec<u8>,
}

impl PartialSnapshot {
    /// Returns the snapshot with its last chunk. A leader repeats a chunk whose reply it has missed.
    pub(crate) fn add(&mut self, chunk: SnapshotChunk) -> Result<Option<MapSnapshot>, ChunkError> {
        let SnapshotChunk { vote, meta, offset, data, done } = chunk;
        let transfer = Some((vote, meta.snapshot_id.clone()));
        let received = if self.transfer == transfer { self.data.len() as u64 } else { 0 };
        if offset > received {
            let position = |offset| ChunkPosition { id: meta.snapshot_id.clone(), offset };
            return Err(ChunkError::SnapshotMismatch(ChunkMismatch {
                expect: position(0),
                got: position(offset),
            }));
        }
        self.transfer = transfer;
        self.data.truncate(offset as usize);
        self.data.extend(data);
        Ok(done.then(|| MapSnapshot { meta, data: Arc::new(std::mem::take(self).data) }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(id: &str, bytes: usize) -> MapSnapshot {
        let meta = SnapshotMeta { snapshot_id: id.to_owned(), ..SnapshotMeta::default() };
        MapSnapshot { meta, data: Arc::new((0..bytes).map(|at| (at % 251) as u8).collect()) }
    }

    fn chunk(snapshot: &MapSnapshot, number: usize) -> SnapshotChunk {
        snapshot.chunk_at(number * CHUNK_BYTES, Vote::new_committed(3, 1))
    }

    #[test]
    fn repeated_chunks_and_an_abandoned_transfer_leave_no_trace() {
        let abandoned = snapshot("a", 9 * CHUNK_BYTES);
        let sent = snapshot("b", 2 * CHUNK_BYTES + 7);
        let mut partial = PartialSnapshot::default();
        for (snapshot, number) in [(&abandoned, 0), (&abandoned, 1), (&sent, 0), (&sent, 1), (&sent, 1)] {
            assert!(partial.add(chunk(snapshot, number)).unwrap().is_none());
        }
        assert_eq!(partial.add(chunk(&sent, 2)).unwrap().unwrap().data, sent.data);
    }

    #[test]
    fn a_chunk_is_refused_without_those_before_it() {
        let sent = snapshot("a", 3 * CHUNK_BYTES);
        let other = snapshot("b", 3 * CHUNK_BYTES);
        let mut partial = PartialSnapshot::default();
        partial.add(chunk(&sent, 0)).unwrap();
        assert!(partial.add(chunk(&sent, 2)).is_err());
        assert!(partial.add(chunk(&other, 1)).is_err());
        assert!(partial.add(sent.chunk_at(CHUNK_BYTES, Vote::new_committed(4, 2))).is_err());
        partial.add(chunk(&sent, 1)).unwrap();
        assert_eq!(partial.add(chunk(&sent, 2)).unwrap().unwrap().data, sent.data);
        assert!(partial.add(chunk(&sent, 2)).is_err(), "the snapshot was handed over");
    }
}
