//! Raft's log, read from memory and written through to the disk.

use super::contents::{DiskWrite, Log, StoredEntry, encode};
use super::writer::StoreWriter;
use crate::entry::{LogEntry, LogPayload};
use crate::rollback::DurableMark;
use crate::types::{LogId, MapProposal, RaftEntry, Types, Vote};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use quorate_model::{ClusterId, Command, NodeId};
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;

/// The most bytes replicated in one request, behind which all other calls to that node wait. A single entry may exceed it.
const READ_BYTES: usize = 64 * 1024;

#[derive(Clone)]
pub(crate) struct LogStore {
    log: Arc<Mutex<Log>>,
    writer: StoreWriter,
    /// Serializes announcements, so that a repeated one is not confirmed while the first is being written.
    announcement_lock: Arc<tokio::sync::Mutex<()>>,
}

impl LogStore {
    pub(crate) fn new(writer: StoreWriter, log: Log) -> Self {
        LogStore { log: Arc::new(Mutex::new(log)), writer, announcement_lock: Arc::default() }
    }

    /// The end of the log, written or about to be.
    pub(crate) fn last(&self) -> Option<LogId> {
        self.log.lock().last()
    }

    pub(crate) fn commit_time(&self) -> std::time::Duration {
        self.writer.commit_time()
    }

    pub(crate) fn flush_wait(&self) -> std::time::Duration {
        self.writer.flush_wait()
    }

    pub(crate) fn incarnation(&self) -> Option<u64> {
        self.log.lock().incarnation
    }

    /// The latest incarnation that a peer announced.
    pub(crate) fn incarnation_of(&self, node: NodeId) -> Option<u64> {
        self.log.lock().peer_incarnations.get(&node).copied()
    }

    /// Whether the log contains a registration of that node.
    pub(crate) fn registers(&self, node: NodeId) -> bool {
        let registers = |proposal: &MapProposal| match &proposal.command {
            Command::RegisterNode(record) => record.id == node,
            _ => false,
        };
        self.log.lock().entries.values().any(|held| match &held.entry.payload {
            LogPayload::Normal(proposals) => proposals.0.iter().any(registers),
            _ => false,
        })
    }

    /// Durably records a peer's incarnation.
    pub(crate) async fn record_incarnation(&self, node: NodeId, incarnation: u64) -> io::Result<()> {
        let _alone = self.announcement_lock.lock().await;
        let before;
        let incarnations = {
            let mut log = self.log.lock();
            let known = log.peer_incarnations.entry(node).or_default();
            if *known >= incarnation {
                return Ok(());
            }
            before = std::mem::replace(known, incarnation);
            log.peer_incarnations.clone()
        };
        let written = self.writer.write(DiskWrite::PeerIncarnations(incarnations)).await;
        if written.is_err() {
            // A retry must not find the value and confirm it as durable.
            self.log.lock().peer_incarnations.insert(node, before);
        }
        written
    }

    /// Durably records this node's incarnation.
    pub(crate) async fn set_incarnation(&self, incarnation: u64) -> io::Result<()> {
        self.log.lock().incarnation = Some(incarnation);
        self.writer.write(DiskWrite::Incarnation(incarnation)).await
    }

    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.log.lock().cluster
    }

    /// Durably records the cluster's id.
    pub(crate) async fn set_cluster(&self, cluster: ClusterId) -> io::Result<()> {
        self.log.lock().cluster = Some(cluster);
        self.writer.write(DiskWrite::Cluster(cluster)).await
    }

    /// The voters of the last membership entry that has not been purged.
    pub(crate) fn voter_configs(&self) -> Option<Vec<BTreeSet<u64>>> {
        self.log.lock().entries.values().rev().find_map(|held| match &held.entry.payload {
            LogPayload::Membership(membership) => Some(membership.configs.clone()),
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
    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.log.lock().vote)
    }

    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<RaftEntry>> {
        Ok(self.log.lock().entries.range(range).map(|(_, held)| held.entry.clone().into()).collect())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<RaftEntry>> {
        let mut bytes = 0;
        let log = self.log.lock();
        let fits = log.entries.range(start..end).take_while(|(_, held)| {
            let first = bytes == 0;
            bytes += held.bytes.max(1);
            first || bytes <= READ_BYTES
        });
        Ok(fits.map(|(_, held)| held.entry.clone().into()).collect())
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let log = self.log.lock();
        Ok(LogState { last_purged_log_id: log.purged, last_log_id: log.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.writer.write(DiskWrite::Vote(*vote)).await?;
        self.log.lock().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.log.lock().committed = committed;
        self.writer.note_committed(committed);
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.log.lock().committed)
    }

    /// Returns only when the entries are durable. A leader would otherwise replicate entries that a crash can take from
    /// it, which looks like a [rollback](crate::rollback).
    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut encoded = Vec::new();
        {
            let mut log = self.log.lock();
            for entry in entries.into_iter().map(LogEntry::from) {
                let bytes = encode(&entry).map_err(io::Error::other)?;
                let index = entry.log_id.index;
                log.entries.insert(index, StoredEntry { entry, bytes: bytes.len() });
                encoded.push((index, bytes));
            }
        }
        self.writer.write(DiskWrite::Append(encoded)).await?;
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let from = last.map_or(0, |id| id.index + 1);
        drop(self.log.lock().entries.split_off(&from));
        self.writer.write(DiskWrite::Truncate { from }).await
    }

    /// Raft purges only what a durable snapshot covers.
    async fn purge(&mut self, up_to: LogId) -> io::Result<()> {
        {
            let mut log = self.log.lock();
            log.purged = Some(up_to);
            log.entries = log.entries.split_off(&(up_to.index + 1));
        }
        self.writer.write_later(DiskWrite::Purge { up_to }).await
    }
}
