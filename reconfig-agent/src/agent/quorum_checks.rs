//! A primary's clock-free checks: whether voters still support its term, and which WAL a quorum has flushed.
//!
//! The gate runs them before it releases a result. As for a lease, `k` voters of every configuration in force
//! suffice. A covering fence set without the primary includes one of any `k` voters, so the fence was
//! incomplete while they supported the term, and the set holds all WAL that they flushed.

use super::Agent;
use super::lease::voters;
use crate::protocol::ConfirmTerm;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_model::{DatabaseId, Epoch, Lsn, NodeId, ReplicaId};
use quorate_transport::TypedCalls;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

const CONFIRM_DEADLINE: Duration = Duration::from_secs(1);

impl Agent {
    /// Whether enough voters confirm, after this call began, that they have promised no term newer than
    /// `epoch`.
    pub async fn confirm(&self, database: DatabaseId, epoch: Epoch) -> bool {
        let (epoch, map) = (epoch.term(), self.map());
        if map
            .databases
            .get(&database)
            .is_some_and(|of| self.may_serve_until(&map, of) <= quorate_clock::boot_now())
        {
            return false;
        }
        if self.reached_by_quorum(database, epoch, |_| None).is_some() {
            return true;
        }
        let mut asked: FuturesUnordered<_> = self
            .voters(database, epoch)
            .into_iter()
            .map(|(voter, node)| async move { (voter, self.ask_to_confirm(voter, node, epoch).await) })
            .collect();
        let mut obeying = BTreeSet::new();
        while let Some((voter, obeys)) = asked.next().await {
            if obeys {
                obeying.insert(voter);
            }
            let said = |r| obeying.contains(&r).then_some(1);
            if self.reached_by_quorum(database, epoch, said).is_some() {
                return true;
            }
        }
        false
    }

    async fn ask_to_confirm(&self, voter: ReplicaId, node: NodeId, epoch: Epoch) -> bool {
        match self.0.peers.ask(node, ConfirmTerm { voter, epoch }, CONFIRM_DEADLINE).await {
            Ok(is_confirmed) => is_confirmed,
            Err(error) => {
                tracing::debug!(replica = %voter, %node, %error, "a voter did not confirm");
                false
            }
        }
    }

    /// A voter's answer. The request names the replica, because another replica of the database on this node
    /// may have a different promise.
    pub(super) fn confirms(&self, voter: ReplicaId, epoch: Epoch) -> bool {
        self.replica(voter).is_some_and(|replica| {
            let state = replica.state();
            state.has_promise_history() && state.supports(epoch)
        })
    }

    /// Waits until a quorum has acknowledged WAL up to `lsn` in the term of `epoch`. False on timeout or if
    /// the term has ended.
    pub async fn on_quorum(&self, database: DatabaseId, epoch: Epoch, lsn: Lsn, limit: Duration) -> bool {
        let epoch = epoch.term();
        let until = Instant::now() + limit;
        let is_there = || self.quorum_end(database, epoch) >= Some(lsn);
        let mut map = self.0.watch.clone();
        loop {
            map.mark_unchanged();
            if is_there() {
                return true;
            }
            if !self.leads(database, epoch) {
                return false;
            }
            let mut flushes: FuturesUnordered<_> = self
                .voters(database, epoch)
                .into_keys()
                .map(|voter| self.0.upstreams.flushed(database, voter, lsn, limit))
                .collect();
            while !is_there() {
                tokio::select! {
                    biased;
                    () = tokio::time::sleep_until(until) => return is_there(),
                    Some(_) = flushes.next() => {}
                    // While voters change, no quorum counts until this node's map has the new ones.
                    Ok(()) = map.changed() => break,
                }
            }
        }
    }

    /// How far a quorum has acknowledged the WAL. `None` unless this node leads that term; a lone primary has no limit.
    pub fn quorum_end(&self, database: DatabaseId, term: Epoch) -> Option<Lsn> {
        let flushes = self.0.upstreams.flushes(database);
        self.reached_by_quorum(database, term, |replica| flushes.get(&replica).map(|lsn| lsn.0)).map(Lsn)
    }

    /// The replicas that are connected to the primary here.
    pub fn followers(&self, database: DatabaseId) -> BTreeSet<ReplicaId> {
        self.0.upstreams.followers(database)
    }

    /// The voters and their nodes; empty unless this node leads that term.
    fn voters(&self, database: DatabaseId, epoch: Epoch) -> BTreeMap<ReplicaId, NodeId> {
        if self.leads(database, epoch) { voters(&self.map(), database) } else { BTreeMap::new() }
    }

    /// The highest value reached by a quorum of every configuration in force; `None` unless this node leads.
    /// A lone primary needs no quorum, because no successor can be elected until it answers a fence.
    fn reached_by_quorum(
        &self,
        database: DatabaseId,
        epoch: Epoch,
        value: impl Fn(ReplicaId) -> Option<u64>,
    ) -> Option<u64> {
        let map = self.map();
        let record = map.databases.get(&database)?;
        let replica = self.replica_of(database)?;
        let me = replica.id;
        if !replica.state().is_current_record(record) {
            return None;
        }
        let configurations = record.configurations().filter(|c| c.primary == me);
        configurations
            .map(|c| if c.is_lone() { Some(u64::MAX) } else { c.reached_by_quorum(&value) })
            .min()
            .flatten()
            .filter(|_| self.leads(database, epoch))
    }

    /// See [`quorate_model::PartitionMap::gives_backends`].
    pub fn gives_backends(&self, database: DatabaseId) -> bool {
        self.map().gives_backends(database)
    }

    pub(super) fn leads(&self, database: DatabaseId, epoch: Epoch) -> bool {
        self.replica_of(database)
            .is_some_and(|replica| replica.state().check_leading(replica.id, epoch).is_ok())
    }
}
