//! The messages that pipes carry.

use crate::wal::Record;
use quorate_model::{DatabaseId, Epoch, Lsn, ReplicaId, Timeline};
use std::sync::Arc;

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
