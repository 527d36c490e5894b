//! Turns one member's store into that of a group with a single voter, after the majority was lost for good.

use super::contents::{Log, StoreContents};
use super::{DiskError, MapStateMachine, PublishedMap, Store};
use crate::entry::{GroupMembers, Membership};
use crate::snapshot::{MapSnapshot, SnapshotMeta};
use crate::types::{LeaderId, LogId, Vote};
use openraft::EmptyNode;
use quorate_model::NodeId;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Of the term and the index, so that every other survivor takes the new snapshot.
const JUMP: u64 = 1_000_000;

impl Store {
    /// Entries that are not known to be committed are applied too: they may have been acknowledged.
    pub(crate) async fn recover(
        &self,
        lost: &BTreeSet<NodeId>,
        incarnation: u64,
        shown: PublishedMap,
    ) -> Result<(Store, MapStateMachine), DiskError> {
        self.log.close().await;
        let (old, me) = (self.loaded().await, self.node.0);
        let mut state = old.state_at(old.last())?;
        Arc::make_mut(&mut state.map).recover(self.node, lost);
        let term = old.log.vote.map_or(0, |vote| vote.leader_id.term) + JUMP;
        let last =
            Some(LogId::new(LeaderId { term, node_id: me }, old.last().map_or(0, |id| id.index) + JUMP));
        state.last_applied = last;
        let alone = GroupMembers { configs: vec![[me].into()], nodes: [(me, EmptyNode {})].into() };
        state.membership = Membership { log_id: last, membership: alone };
        let data = Arc::new(state.encode().map_err(|error| DiskError::Content(error.to_string()))?);
        let meta = SnapshotMeta {
            last_log_id: last,
            last_membership: state.membership,
            snapshot_id: format!("{}-recovered-{term}", self.node),
        };
        let log = Log {
            entries: Default::default(),
            purged: last,
            vote: Some(Vote::new(term, me)),
            committed: last,
            incarnation: old.log.incarnation.max(Some(incarnation)),
            ..old.log
        };
        self.rewrite(StoreContents { log, snapshot: Some(MapSnapshot { meta, data }) }, shown).await
    }
}
