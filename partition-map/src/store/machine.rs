//! Raft's state machine: applies committed entries, publishes the map and keeps snapshots.
//!
//! The state itself is not stored. A restarted node rebuilds it from the last snapshot and the committed log.

use super::contents::{Change, StoredSnapshot};
use super::writer::Writer;
use crate::state::MapState;
use crate::types::{Entry, LogId, Membership, Outcomes, StorageError, Types};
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
pub(crate) struct Shown {
    pub(crate) map: watch::Sender<Arc<PartitionMap>>,
    /// The map is at least this new.
    pub(crate) applied: watch::Sender<Option<LogId>>,
}

impl Shown {
    pub(crate) fn new() -> Shown {
        Shown { map: watch::Sender::default(), applied: watch::Sender::default() }
    }

    /// Sends the map before the index, so that a reader woken by the index finds the matching map. Skips the
    /// older states that a reopened store replays.
    fn show(&self, state: &MapState) {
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

pub(super) type Current = Arc<Mutex<Option<StoredSnapshot>>>;

/// The last index of the durable snapshot, and whether another snapshot is being received.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Kept {
    pub(super) until: Option<u64>,
    pub(super) receiving: bool,
}

/// Dropped with the last state machine or builder, which fails any wait for a snapshot.
pub(super) type Keeping = Arc<watch::Sender<Kept>>;

pub(crate) struct Machine {
    state: MapState,
    current: Current,
    kept: Keeping,
    writer: Writer,
    node: NodeId,
    shown: Shown,
}

impl Machine {
    pub(super) fn new(
        writer: Writer,
        state: MapState,
        current: Current,
        kept: Keeping,
        node: NodeId,
        shown: Shown,
    ) -> Machine {
        shown.show(&state);
        Machine { state, current, kept, writer, node, shown }
    }

    fn apply_one(&mut self, entry: Entry) -> Outcomes {
        self.state.last_applied = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Blank => Outcomes::default(),
            EntryPayload::Membership(membership) => {
                self.state.membership = Membership::new(Some(entry.log_id), membership);
                Outcomes::default()
            }
            EntryPayload::Normal(proposals) => {
                Outcomes(proposals.0.into_iter().map(|proposal| self.state.apply(proposal)).collect())
            }
        }
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, Membership), StorageError> {
        Ok((self.state.last_applied, self.state.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<Outcomes>, StorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let outcomes = entries.into_iter().map(|entry| self.apply_one(entry)).collect();
        self.shown.show(&self.state);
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
        keep(&self.writer, &self.current, &self.kept, stored).await?;
        self.state = state;
        // Raft relies on the snapshot's metadata, so that takes precedence.
        self.state.last_applied = meta.last_log_id;
        self.state.membership = meta.last_membership.clone();
        self.shown.show(&self.state);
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
    current: Current,
    kept: Keeping,
    writer: Writer,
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
        let stored = StoredSnapshot { meta, data: Arc::new(data) };
        let snapshot = readable(&stored);
        keep(&self.writer, &self.current, &self.kept, stored).await?;
        Ok(snapshot)
    }
}

fn readable(stored: &StoredSnapshot) -> Snapshot<Types> {
    Snapshot { meta: stored.meta.clone(), snapshot: Box::new(Cursor::new(stored.data.to_vec())) }
}

/// Makes a snapshot durable, unless there is a newer one: building one and receiving one may overlap, and the
/// log may have been purged up to the newer one.
async fn keep(
    writer: &Writer,
    current: &Current,
    kept: &Keeping,
    stored: StoredSnapshot,
) -> Result<(), StorageError> {
    let mut current = current.lock().await;
    if current.as_ref().is_some_and(|c| c.meta.last_log_id > stored.meta.last_log_id) {
        return Ok(());
    }
    let signature = stored.meta.signature();
    let written = writer.write(Change::Snapshot(stored.clone())).await;
    written.map_err(|e| StorageIOError::write_snapshot(Some(signature), &e))?;
    kept.send_modify(|kept| kept.until = index(stored.meta.last_log_id));
    *current = Some(stored);
    Ok(())
}
