//! The persistent state and the writes that change it, independent of the medium.

use super::error::DiskError;
use crate::entry::{LogEntry, LogPayload};
use crate::snapshot::MapSnapshot;
use crate::state::MapState;
use crate::types::{LogId, Vote};
use quorate_model::{ClusterId, NodeId};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;

/// 2: operations have attempts, keys and typed steps; databases have options.
pub(super) const FORMAT: u32 = 2;

/// An entry and its encoded size.
#[derive(Clone, Debug)]
pub(crate) struct StoredEntry {
    pub(crate) entry: LogEntry,
    pub(crate) bytes: usize,
}

/// The log as it is kept in memory.
#[derive(Clone, Debug, Default)]
pub(crate) struct Log {
    pub(crate) entries: BTreeMap<u64, StoredEntry>,
    pub(crate) purged: Option<LogId>,
    pub(crate) vote: Option<Vote>,
    pub(crate) committed: Option<LogId>,
    /// This node's incarnation (see [`crate::rejoin`]).
    pub(crate) incarnation: Option<u64>,
    /// The latest incarnation that each peer announced.
    pub(crate) peer_incarnations: BTreeMap<NodeId, u64>,
    /// The cluster that this copy belongs to.
    pub(crate) cluster: Option<ClusterId>,
}

impl Log {
    /// The last entry, even if it was purged.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.entries.values().next_back().map(|held| held.entry.log_id).or(self.purged)
    }
}

/// The whole persistent state.
#[derive(Clone, Debug, Default)]
pub(crate) struct StoreContents {
    pub(crate) log: Log,
    pub(crate) snapshot: Option<MapSnapshot>,
}

/// One change of the file; several make a transaction.
#[derive(Debug)]
pub(crate) enum DiskWrite {
    Append(Vec<(u64, Vec<u8>)>),
    /// Removes this entry and all later ones.
    Truncate {
        from: u64,
    },
    /// Removes this entry and all earlier ones.
    Purge {
        up_to: LogId,
    },
    Vote(Vote),
    Committed(LogId),
    Snapshot(MapSnapshot),
    Incarnation(u64),
    /// Replaces the incarnations of all peers.
    PeerIncarnations(BTreeMap<NodeId, u64>),
    Cluster(ClusterId),
}

impl StoreContents {
    /// The last entry, which may be in a snapshot behind which the log was not purged yet.
    pub(super) fn last(&self) -> Option<LogId> {
        self.log.last().max(self.snapshot.as_ref().and_then(|snapshot| snapshot.meta.last_log_id))
    }

    /// The snapshot with the entries up to `last` applied. Its membership and position stay the snapshot's.
    pub(super) fn state_at(&self, last: Option<LogId>) -> Result<MapState, DiskError> {
        let state = self.snapshot.as_ref().map(|held| MapState::decode(&held.data)).transpose();
        let mut state = state.map_err(DiskError::Content)?.unwrap_or_default();
        let (applied, last) = (state.last_applied.map(|id| id.index), last.map(|id| id.index));
        for (index, held) in &self.log.entries {
            if let LogPayload::Normal(proposals) = &held.entry.payload
                && applied < Some(*index)
                && Some(*index) <= last
            {
                proposals.0.iter().for_each(|proposal| drop(state.apply(proposal.clone())));
            }
        }
        Ok(state)
    }

    /// Whether there is no Raft state.
    pub(super) fn is_empty(&self) -> bool {
        self.log.last().is_none() && self.log.vote.is_none() && self.snapshot.is_none()
    }

    /// The writes that reproduce this state in an empty file.
    pub(super) fn changes(&self) -> Result<Vec<DiskWrite>, DiskError> {
        let mut changes = Vec::new();
        changes.extend(self.snapshot.clone().map(DiskWrite::Snapshot));
        changes.extend(self.log.purged.map(|up_to| DiskWrite::Purge { up_to }));
        changes.extend(self.log.vote.map(DiskWrite::Vote));
        changes.extend(self.log.committed.map(DiskWrite::Committed));
        changes.extend(self.log.incarnation.map(DiskWrite::Incarnation));
        changes.push(DiskWrite::PeerIncarnations(self.log.peer_incarnations.clone()));
        changes.extend(self.log.cluster.map(DiskWrite::Cluster));
        let entries = self.log.entries.iter().map(|(index, held)| Ok((*index, encode(&held.entry)?)));
        changes.push(DiskWrite::Append(entries.collect::<Result<_, DiskError>>()?));
        Ok(changes)
    }
}

pub(crate) fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, DiskError> {
    postcard::to_vec(value).map_err(|e| DiskError::Content(format!("encoding: {e}")))
}

pub(super) fn decode<T: DeserializeOwned>(what: &str, bytes: &[u8]) -> Result<T, DiskError> {
    postcard::from_bytes(bytes).map_err(|e| DiskError::Content(format!("{what} cannot be decoded: {e:?}")))
}
