//! Raft's state machine: applies committed entries, publishes the map and keeps snapshots.
//!
//! The state itself is not stored. A restarted node rebuilds it from the last snapshot and the committed log.

use super::contents::{DiskWrite, StoredSnapshot};
use super::writer::StoreWriter;
use crate::state::MapState;
use crate::types::{LogId, Membership, ProposalResults, RaftEntry, StorageError, Types};
use openraft::storage::RaftStateMachine;
use openraft::{
    EmptyNode, EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot, SnapshotMeta, StorageIOError,
};
use quorate_model::{NodeId, PartitionMap};
use std::io::Cursor;
use std::sync::Arc;
use tokio::sync::{Mutex, watch};

/// The map as the rest of the node sees it. Outlives a reopen of the store.
#[derive(Clone)]
pub(crate) struct PublishedMap {
    pub(crate) map: watch::Sender<Arc<PartitionMap>>,
    /// The map is at least this new.
    pub(crate) applied: watch::Sender<Option<LogId>>,
}

impl PublishedMap {
    pub(crate) fn new() -> PublishedMap {
        PublishedMap { map: watch::Sender::default(), applied: watch::Sender::default() }
    }

    pub(crate) fn is_removed(&self, node: NodeId) -> bool {
        self.map.borrow().roster.removed.contains(&node)
    }

    /// Sends the map before the index, so that a reader woken by the index finds the matching map. Skips the
    /// older states that a reopened store replays.
    fn publish(&self, state: &MapState) {
        if index(*self.applied.borrow()) > index(state.last_applied) {
            return;
        }
        if !Arc::ptr_eq(&self.map.borrow(), &state.map) {
            self.map.send_replace(state.map.clone());
        }
        self.applied.send_replace(state.last_applied);
    }
}

fn index(id: Option<LogId>) -> Option<u64> {
    id.map(|id| id.index)
}

pub(super) type CurrentSnapshot = Arc<Mutex<Option<StoredSnapshot>>>;

/// The last index of the durable snapshot, and whether another snapshot is being received.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SnapshotStatus {
    pub(super) until: Option<u64>,
    pub(super) receiving: bool,
}

/// Dropped with the last state machine or builder, which fails any wait for a snapshot.
pub(super) type SnapshotStatusSender = Arc<watch::Sender<SnapshotStatus>>;

pub(crate) struct MapStateMachine {
    state: MapState,
    current: CurrentSnapshot,
    kept: SnapshotStatusSender,
    writer: StoreWriter,
    node: NodeId,
    shown: PublishedMap,
}

impl MapStateMachine {
    pub(super) fn new(
        writer: StoreWriter,
        state: MapState,
        current: CurrentSnapshot,
        kept: SnapshotStatusSender,
        node: NodeId,
        shown: PublishedMap,
    ) -> MapStateMachine {
        shown.publish(&state);
        MapStateMachine { state, current, kept, writer, node, shown }
    }

    fn apply_one(&mut self, entry: RaftEntry) -> ProposalResults {
        self.state.last_applied = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Blank => ProposalResults::default(),
            EntryPayload::Membership(membership) => {
                self.state.membership = Membership::new(Some(entry.log_id), membership);
                ProposalResults::default()
            }
            EntryPayload::Normal(proposals) => {
                ProposalResults(proposals.0.into_iter().map(|proposal| self.state.apply(proposal)).collect())
            }
        }
    }
}

impl RaftStateMachine<Types> for MapStateMachine {
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, Membership), StorageError> {
        Ok((self.state.last_applied, self.state.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<ProposalResults>, StorageError>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let outcomes = entries.into_iter().map(|entry| self.apply_one(entry)).collect();
        self.shown.publish(&self.state);
        Ok(outcomes)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder {
            state: self.state.clone(),
            current: self.current.clone(),
            kept: self.kept.clone(),
            writer: self.writer.clone(),
            node: self.node,
        }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>, StorageError> {
        self.kept.send_modify(|kept| kept.receiving = true);
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<u64, EmptyNode>,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError> {
        let data = snapshot.into_inner();
        let state = MapState::decode(&data).map_err(|reason| {
            StorageIOError::read_snapshot(Some(meta.signature()), &std::io::Error::other(reason))
        })?;
        let stored = StoredSnapshot { meta: meta.clone(), data: Arc::new(data) };
        store_snapshot(&self.writer, &self.current, &self.kept, stored).await?;
        self.state = state;
        // Raft relies on the snapshot's metadata, so that takes precedence.
        self.state.last_applied = meta.last_log_id;
        self.state.membership = meta.last_membership.clone();
        self.shown.publish(&self.state);
        self.kept.send_modify(|kept| kept.receiving = false);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<Types>>, StorageError> {
        Ok(self.current.lock().await.as_ref().map(readable))
    }
}

/// Builds a snapshot from a copy of the state.
pub(crate) struct Builder {
    state: MapState,
    current: CurrentSnapshot,
    kept: SnapshotStatusSender,
    writer: StoreWriter,
    node: NodeId,
}

impl RaftSnapshotBuilder<Types> for Builder {
    async fn build_snapshot(&mut self) -> Result<Snapshot<Types>, StorageError> {
        let data = self.state.encode().map_err(|e| StorageIOError::write_snapshot(None, &e))?;
        let at = self.state.last_applied.map_or(0, |id| id.index);
        let meta = SnapshotMeta {
            last_log_id: self.state.last_applied,
            last_membership: self.state.membership.clone(),
            snapshot_id: format!("{}-{at}", self.node),
        };
        tracing::info!(index = at, format = data[0], bytes = data.len(), "storing a snapshot of the map");
        let stored = StoredSnapshot { meta, data: Arc::new(data) };
        let snapshot = readable(&stored);
        store_snapshot(&self.writer, &self.current, &self.kept, stored).await?;
        Ok(snapshot)
    }
}

fn readable(stored: &StoredSnapshot) -> Snapshot<Types> {
    Snapshot { meta: stored.meta.clone(), snapshot: Box::new(Cursor::new(stored.data.to_vec())) }
}

/// Makes a snapshot durable, unless there is a newer one: building one and receiving one may overlap, and the
/// log may have been purged up to the newer one.
async fn store_snapshot(
    writer: &StoreWriter,
    current: &CurrentSnapshot,
    kept: &SnapshotStatusSender,
    stored: StoredSnapshot,
) -> Result<(), StorageError> {
    let mut current = current.lock().await;
    if current.as_ref().is_some_and(|c| c.meta.last_log_id > stored.meta.last_log_id) {
        return Ok(());
    }
    let signature = stored.meta.signature();
    let written = writer.write(DiskWrite::Snapshot(stored.clone())).await;
    written.map_err(|e| StorageIOError::write_snapshot(Some(signature), &e))?;
    kept.send_modify(|kept| kept.until = index(stored.meta.last_log_id));
    *current = Some(stored);
    Ok(())
}
