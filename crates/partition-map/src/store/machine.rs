//! Raft's state machine: applies committed entries, publishes the map and keeps snapshots.
//!
//! The state itself is not stored. A restarted node rebuilds it from the last snapshot and the committed log.

use super::contents::DiskWrite;
use super::writer::StoreWriter;
use crate::entry::{Membership, RaftMembership};
use crate::snapshot::{MapSnapshot, RaftSnapshot, SnapshotMeta};
use crate::state::MapState;
use crate::types::{LogId, ProposalResults, RaftEntry, Types};
use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::SnapshotMetaOf;
use openraft::{EntryPayload, RaftSnapshotBuilder};
use quorate_model::{NodeId, PartitionMap};
use std::io;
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

pub(super) type CurrentSnapshot = Arc<Mutex<Option<MapSnapshot>>>;

pub(crate) struct MapStateMachine {
    state: MapState,
    current: CurrentSnapshot,
    writer: StoreWriter,
    node: NodeId,
    shown: PublishedMap,
}

impl MapStateMachine {
    pub(super) fn new(
        writer: StoreWriter,
        state: MapState,
        current: CurrentSnapshot,
        node: NodeId,
        shown: PublishedMap,
    ) -> MapStateMachine {
        shown.publish(&state);
        MapStateMachine { state, current, writer, node, shown }
    }

    fn apply_one(&mut self, entry: RaftEntry) -> ProposalResults {
        self.state.last_applied = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Blank => ProposalResults::default(),
            EntryPayload::Membership(membership) => {
                self.state.membership =
                    Membership { log_id: Some(entry.log_id), membership: (&membership).into() };
                ProposalResults::default()
            }
            EntryPayload::Normal(proposals) => {
                ProposalResults(proposals.0.into_iter().map(|proposal| self.state.apply(proposal)).collect())
            }
        }
    }
}

impl RaftStateMachine<Types> for MapStateMachine {
    type SnapshotData = MapSnapshot;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, RaftMembership)> {
        Ok((self.state.last_applied, self.state.membership.clone().into()))
    }

    /// Replies follow the publication, so that a proposer on this node finds its change in the map.
    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        let mut replies = Vec::new();
        while let Some((entry, responder)) = entries.try_next().await? {
            let results = self.apply_one(entry);
            replies.extend(responder.map(|responder| (responder, results)));
        }
        self.shown.publish(&self.state);
        replies.into_iter().for_each(|(responder, results)| responder.send(results));
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder {
            state: self.state.clone(),
            current: self.current.clone(),
            writer: self.writer.clone(),
            node: self.node,
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        snapshot: MapSnapshot,
    ) -> io::Result<()> {
        let state = MapState::decode(&snapshot.data).map_err(io::Error::other)?;
        store_snapshot(&self.writer, &self.current, snapshot).await?;
        self.state = state;
        // Raft relies on the snapshot's metadata, so that takes precedence.
        self.state.last_applied = meta.last_log_id;
        self.state.membership = (&meta.last_membership).into();
        self.shown.publish(&self.state);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        Ok(self.current.lock().await.clone().map(MapSnapshot::into_raft))
    }
}

/// Builds a snapshot from a copy of the state.
pub(crate) struct Builder {
    state: MapState,
    current: CurrentSnapshot,
    writer: StoreWriter,
    node: NodeId,
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = MapSnapshot;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        let data = self.state.encode().map_err(io::Error::other)?;
        let at = self.state.last_applied.map_or(0, |id| id.index);
        let meta = SnapshotMeta {
            last_log_id: self.state.last_applied,
            last_membership: self.state.membership.clone(),
            snapshot_id: format!("{}-{at}", self.node),
        };
        tracing::info!(index = at, format = data[0], bytes = data.len(), "storing a snapshot of the map");
        let stored = MapSnapshot { meta, data: Arc::new(data) };
        store_snapshot(&self.writer, &self.current, stored.clone()).await?;
        Ok(stored.into_raft())
    }
}

/// Makes a snapshot durable, unless there is a newer one: building one and receiving one may overlap, and the
/// log may have been purged up to the newer one.
async fn store_snapshot(
    writer: &StoreWriter,
    current: &CurrentSnapshot,
    stored: MapSnapshot,
) -> io::Result<()> {
    let mut current = current.lock().await;
    if current.as_ref().is_some_and(|c| c.meta.last_log_id > stored.meta.last_log_id) {
        return Ok(());
    }
    writer.write(DiskWrite::Snapshot(stored.clone())).await?;
    *current = Some(stored);
    Ok(())
}
