//! Raft's log, read from memory and written through to the disk.

use super::contents::{Change, Held, Log, encode};
use super::machine::Kept;
use super::writer::Writer;
use crate::rollback::DurableMark;
use crate::types::{Entry, LogId, Proposal, StorageError, Types, Vote};
use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState, OptionalSend, RaftLogReader, StorageIOError};
use parking_lot::Mutex;
use quorate_model::{ClusterId, Command, NodeId};
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;
use tokio::sync::watch;

/// The most bytes replicated in one request. A single entry may exceed it.
const READ_BYTES: usize = 4 * 1024 * 1024;

#[derive(Clone)]
pub(crate) struct LogStore {
    log: Arc<Mutex<Log>>,
    writer: Writer,
    kept: watch::Receiver<Kept>,
    /// Serializes announcements, so that a repeated one is not confirmed while the first is being written.
    noting: Arc<tokio::sync::Mutex<()>>,
}

impl LogStore {
    pub(crate) fn new(writer: Writer, log: Log, kept: watch::Receiver<Kept>) -> Self {
        LogStore { log: Arc::new(Mutex::new(log)), writer, kept, noting: Arc::default() }
    }

    /// The end of the log, written or about to be.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.log.lock().last()
    }

    pub(crate) fn life(&self) -> Option<u64> {
        self.log.lock().life
    }

    /// The latest incarnation that a peer announced.
    pub(crate) fn life_of(&self, node: NodeId) -> Option<u64> {
        self.log.lock().lives.get(&node).copied()
    }

    /// Whether the log contains a registration of that node.
    pub(crate) fn registers(&self, node: NodeId) -> bool {
        let registers = |proposal: &Proposal| match &proposal.command {
            Command::RegisterNode(record) => record.id == node,
            _ => false,
        };
        self.log.lock().entries.values().any(|held| match &held.entry.payload {
            EntryPayload::Normal(proposals) => proposals.0.iter().any(registers),
            _ => false,
        })
    }

    /// Durably records a peer's incarnation.
    pub(crate) async fn remember(&self, node: NodeId, life: u64) -> io::Result<()> {
        let _alone = self.noting.lock().await;
        let before;
        let lives = {
            let mut log = self.log.lock();
            let known = log.lives.entry(node).or_default();
            if *known >= life {
                return Ok(());
            }
            before = std::mem::replace(known, life);
            log.lives.clone()
        };
        let written = self.writer.write(Change::Lives(lives)).await;
        if written.is_err() {
            // A retry must not find the value and confirm it as durable.
            self.log.lock().lives.insert(node, before);
        }
        written
    }

    /// Durably records this node's incarnation.
    pub(crate) async fn begin_life(&self, life: u64) -> io::Result<()> {
        self.log.lock().life = Some(life);
        self.writer.write(Change::Life(life)).await
    }

    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.log.lock().cluster
    }

    /// Durably records the cluster's id.
    pub(crate) async fn belong_to(&self, cluster: ClusterId) -> io::Result<()> {
        self.log.lock().cluster = Some(cluster);
        self.writer.write(Change::Cluster(cluster)).await
    }

    /// The voters of the last membership entry that has not been purged.
    pub(crate) fn voter_configs(&self) -> Option<Vec<BTreeSet<u64>>> {
        self.log.lock().entries.values().rev().find_map(|held| match &held.entry.payload {
            EntryPayload::Membership(membership) => Some(membership.get_joint_config().clone()),
            _ => None,
        })
    }

    /// What this log proves another node to have had on disk. A node flushes its vote before it asks for votes, and its
    /// entries before it replicates them.
    pub(crate) fn written_by(&self, node: NodeId) -> DurableMark {
        let log = self.log.lock();
        let ids = log.entries.values().map(|held| held.entry.log_id).chain(log.purged);
        let entries = ids.map(|id| DurableMark { vote: id.leader_id, last: Some(id) });
        let vote = log.vote.map(|vote| DurableMark { vote: vote.leader_id, last: None });
        entries.chain(vote).filter(|mark| mark.vote.node_id == node.0).max().unwrap_or_default()
    }

    /// Returns the reason once a write has failed, whether or not it was one of Raft's.
    pub(crate) async fn failed(&self) -> String {
        self.writer.failed().await
    }

    pub(super) fn contents(&self) -> Log {
        self.log.lock().clone()
    }

    /// Returns when everything is written and the file is closed. May be called again.
    pub(crate) async fn close(&self) {
        self.writer.close().await;
    }
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, StorageError> {
        Ok(self.log.lock().entries.range(range).map(|(_, held)| held.entry.clone()).collect())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, StorageError> {
        let mut bytes = 0;
        let log = self.log.lock();
        let fits = log.entries.range(start..end).take_while(|(_, held)| {
            let first = bytes == 0;
            bytes += held.bytes.max(1);
            first || bytes <= READ_BYTES
        });
        Ok(fits.map(|(_, held)| held.entry.clone()).collect())
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, StorageError> {
        let log = self.log.lock();
        Ok(LogState { last_purged_log_id: log.purged, last_log_id: log.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), StorageError> {
        self.writer.write(Change::Vote(*vote)).await.map_err(|e| StorageIOError::write_vote(&e))?;
        self.log.lock().vote = Some(*vote);
        Ok(())
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError> {
        Ok(self.log.lock().vote)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError> {
        self.log.lock().committed = committed;
        self.writer.note_committed(committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, StorageError> {
        Ok(self.log.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<Types>) -> Result<(), StorageError>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut encoded = Vec::new();
        {
            let mut log = self.log.lock();
            for entry in entries {
                let bytes = encode(&entry).map_err(|e| StorageIOError::write_log_entry(entry.log_id, &e))?;
                let index = entry.log_id.index;
                log.entries.insert(index, Held { entry, bytes: bytes.len() });
                encoded.push((index, bytes));
            }
        }
        self.writer.append(encoded, callback).await;
        Ok(())
    }

    async fn truncate(&mut self, from: LogId) -> Result<(), StorageError> {
        drop(self.log.lock().entries.split_off(&from.index));
        let change = Change::Truncate { from: from.index };
        self.writer.write(change).await.map_err(|e| StorageIOError::write_logs(&e).into())
    }

    /// Raft purges while a received snapshot is still being written. This waits for the snapshot, or a crash
    /// could leave the disk with neither it nor the entries.
    async fn purge(&mut self, up_to: LogId) -> Result<(), StorageError> {
        if self.kept.wait_for(|kept| kept.until >= Some(up_to.index) || !kept.receiving).await.is_err() {
            let error = io::Error::other("the snapshot that covers the purged entries was not written");
            return Err(StorageIOError::write_logs(&error).into());
        }
        {
            let mut log = self.log.lock();
            log.purged = Some(up_to);
            log.entries = log.entries.split_off(&(up_to.index + 1));
        }
        let change = Change::Purge { up_to };
        self.writer.write_later(change).await.map_err(|e| StorageIOError::write_logs(&e).into())
    }
}
