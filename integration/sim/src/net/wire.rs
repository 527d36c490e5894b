//! The messages that pipes carry.

use crate::wal::Record;
use quorate_model::{DatabaseId, Epoch, Lsn, ReplicaId, Timeline};
use std::sync::Arc;

const SMALL_MESSAGE_BYTES: usize = 100;
const PAGE_BYTES: usize = 8_192;
/// One record in so many carries the image of a page.
const RECORDS_PER_IMAGE: u64 = 16;
/// A message cannot arrive in parts, so none counts for more than this.
const LARGEST_MESSAGE_BYTES: usize = 256 << 10;

#[derive(Clone, Debug)]
pub struct SimHandshake {
    pub database: DatabaseId,
    pub replica: ReplicaId,
    pub primary: ReplicaId,
    /// The term.
    pub epoch: Epoch,
    pub purpose: SimTunnelPurpose,
}

#[derive(Clone, Debug)]
pub enum SimTunnelPurpose {
    /// A walreceiver, and where its log ends.
    Stream {
        from: usize,
        timeline: Timeline,
    },
    Backup,
    /// pg_rewind: reads the primary's log.
    Rewind,
}

#[derive(Clone, Debug)]
pub enum PipeMessage {
    /// Records starting at index `from`. `before` is the serial of the primary's preceding record; only the
    /// oracle uses it, as a real standby cannot see it.
    Wal {
        from: usize,
        before: u64,
        records: Arc<[Record]>,
        history: Arc<[(Timeline, Lsn)]>,
        end: Lsn,
    },
    /// The standby's flush position.
    Flushed(Lsn),
    /// Bytes of a session.
    Bytes(bytes::Bytes),
    Backup {
        records: Arc<[Record]>,
        history: Arc<[(Timeline, Lsn)]>,
    },
}

impl PipeMessage {
    /// The bytes that it would take on a real network.
    pub fn size(&self) -> usize {
        match self {
            PipeMessage::Wal { records, .. } => {
                let images = records.iter().filter(|r| r.serial.is_multiple_of(RECORDS_PER_IMAGE)).count();
                (records.len() * SMALL_MESSAGE_BYTES + images * PAGE_BYTES).min(LARGEST_MESSAGE_BYTES)
            }
            PipeMessage::Flushed(_) => SMALL_MESSAGE_BYTES,
            PipeMessage::Bytes(bytes) => bytes.len(),
            PipeMessage::Backup { .. } => LARGEST_MESSAGE_BYTES,
        }
    }
}
