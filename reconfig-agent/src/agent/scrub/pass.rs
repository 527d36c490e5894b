//! One comparison of a database's replicas, while it is being written.
//!
//! Their files are never equal: each has other pages in memory, and another position in the WAL. So a difference is only
//! a suspicion, and a replica is marked for one of these proofs:
//!
//! - a page has a wrong checksum, also after a checkpoint;
//! - it lacks a page whose WAL it has applied, and which another replica has both before and after that.
//!
//! A following region has no primary. Its lead copy stands in, but any other copy may be ahead of that one.

use crate::agent::Agent;
use crate::agent::host::HostError;
use crate::instance::Instance;
use crate::protocol::{
    CheckpointReplica, GetReceivedEnd, ListRelationFiles, ReadRelationPages, ScrubCall, ScrubRequest,
};
use quorate_model::damage::Damage;
use quorate_model::relation::{PagesRead, RelationFile};
use quorate_model::{CopyProgress, Database, Lsn, ReplicaId};
use quorate_pg_files::page::PAGE_BYTES;
use quorate_transport::{EncodedRequest, Request, TypedCalls};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Of one request: 4 MiB.
const BATCH_PAGES: u32 = 512;
/// Longer than the zero pages with which PostgreSQL extends a table in advance.
const PROBE_PAGES: u32 = 1_024;
const DEADLINE: Duration = Duration::from_secs(600);
/// Enough for a false alarm to pass.
const TRIES: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const REREAD_PAUSE: Duration = Duration::from_millis(100);

type Piece = (RelationFile, Range<u32>);

pub struct ScrubPass<'a> {
    agent: &'a Agent,
    lead: &'a Instance,
    database: &'a Database,
    /// The lead replica first. A standby that stops answering is left out from then on.
    replicas: Vec<ReplicaId>,
    /// The most pages that any replica has of each file.
    files: BTreeMap<RelationFile, u32>,
    damaged: BTreeSet<ReplicaId>,
}

impl<'a> ScrubPass<'a> {
    pub fn new(
        agent: &'a Agent,
        lead: &'a Instance,
        database: &'a Database,
        standbys: &BTreeSet<ReplicaId>,
    ) -> Self {
        let replicas = [lead.replica()].into_iter().chain(standbys.iter().copied()).collect();
        ScrubPass { agent, lead, database, replicas, files: BTreeMap::new(), damaged: BTreeSet::new() }
    }

    /// Those that have answered throughout.
    pub fn replicas(&self) -> Vec<ReplicaId> {
        self.replicas.clone()
    }

    /// Call this after [`ScrubPass::read_all`].
    pub fn disproves(&self, replica: ReplicaId, damage: &Damage) -> bool {
        !self.damaged.contains(&replica)
            && !damage.short_file.as_ref().is_some_and(|name| self.has_file(name))
    }

    /// Call this after [`ScrubPass::compare_lengths`].
    pub fn has_file(&self, name: &str) -> bool {
        self.files.iter().any(|(file, pages)| *pages > 0 && file.to_string() == name)
    }

    pub async fn compare_lengths(&mut self) -> Result<(), HostError> {
        let mut listings = BTreeMap::new();
        for replica in self.replicas() {
            // Do not wait for a common position: without the owner, a copy that is behind stays behind.
            let after = if self.database.is_following() { Lsn(0) } else { self.wal_end().await? };
            if let Some(files) = self.ask_or_leave_out(replica, after, ListRelationFiles).await? {
                listings.insert(replica, BTreeMap::from_iter(files));
            }
        }
        for (file, pages) in listings.values().flatten() {
            let most = self.files.entry(*file).or_default();
            *most = (*most).max(*pages);
        }
        for (replica, listing) in listings {
            let lacking =
                |(file, most): (&RelationFile, &u32)| (*file, listing.get(file).copied().unwrap_or(0)..*most);
            for piece in Vec::from_iter(self.files.iter().map(lacking).filter(|(_, pages)| !pages.is_empty()))
            {
                self.check_missing(replica, piece).await?;
            }
        }
        Ok(())
    }

    /// Call this after [`ScrubPass::compare_lengths`].
    pub async fn read_all(&mut self, show: impl Fn(CopyProgress)) -> Result<(), HostError> {
        let bytes = |pages: u32| u64::from(pages) * PAGE_BYTES as u64;
        let (began, total_bytes) = (Instant::now(), self.files.values().copied().map(bytes).sum());
        let mut done_bytes = 0;
        for batch in batches(self.files.clone()) {
            show(CopyProgress { done_bytes, total_bytes, elapsed_ms: began.elapsed().as_millis() as u64 });
            done_bytes += batch.iter().map(|(_, pages)| bytes(pages.end - pages.start)).sum::<u64>();
            let this = &*self;
            let request = &ReadRelationPages(batch.clone());
            let ask = |replica: ReplicaId| async move {
                (replica, this.ask(replica, Lsn(0), request.clone()).await)
            };
            let mut reads = BTreeMap::new();
            for (replica, reply) in futures::future::join_all(self.replicas().into_iter().map(ask)).await {
                if let Some((_, pieces)) = self.or_leave_out(replica, reply)? {
                    reads.insert(replica, pieces);
                }
            }
            for (&replica, pieces) in &reads {
                for (at, (read, (file, _))) in pieces.iter().zip(&batch).enumerate() {
                    if let Some(bad) = read.bad.clone() {
                        self.check_bad(replica, (*file, bad)).await?;
                    }
                    let is_common = |run: &Range<u32>| {
                        reads
                            .values()
                            .all(|other| other.get(at).is_some_and(|other| other.zero_runs.contains(run)))
                    };
                    for run in Vec::from_iter(read.zero_runs.iter().filter(|run| !is_common(run)).cloned()) {
                        self.check_missing(replica, (*file, run)).await?;
                    }
                }
            }
        }
        Ok(())
    }

    async fn check_bad(&mut self, suspect: ReplicaId, piece: Piece) -> Result<(), HostError> {
        if self.damaged.contains(&suspect) {
            return Ok(());
        }
        // A page that a crash or a base backup has torn is already whole in memory.
        for replica in [self.lead.replica(), suspect] {
            let after = self.wal_end().await?;
            self.ask_or_leave_out(replica, after, CheckpointReplica).await?;
        }
        for _ in 0..TRIES {
            if self.read(suspect, &piece).await?.is_none_or(|(_, read)| read.bad.is_none()) {
                return Ok(());
            }
            sleep(REREAD_PAUSE).await;
        }
        let reason = format!("page {} of {} has a wrong checksum or cannot be read", piece.1.start, piece.0);
        self.mark(suspect, Damage { reason, ..Damage::default() }).await
    }

    /// The suspect's file has nothing there, or zeros. Replay fills a short file with those.
    async fn check_missing(&mut self, suspect: ReplicaId, (file, pages): Piece) -> Result<(), HostError> {
        // PostgreSQL does without the other forks.
        if file.fork != 0 || self.damaged.contains(&suspect) {
            return Ok(());
        }
        let probe = (file, pages.start..pages.end.min(pages.start + PROBE_PAGES));
        for witness in self.replicas() {
            if witness == suspect {
                continue;
            }
            let Some((page, lsn)) = self.read(witness, &probe).await?.and_then(|(_, read)| read.first_logged)
            else {
                continue;
            };
            let piece = (file, page..page + 1);
            let lacks = |read: Option<(Lsn, PagesRead)>| {
                read.is_some_and(|(redo, read)| read.count == 0 || !read.zero_runs.is_empty() && lsn < redo)
            };
            if lacks(self.read(suspect, &piece).await?)
                && self.lead.is_in_use(file).await?
                && self
                    .read(witness, &piece)
                    .await?
                    .is_some_and(|(_, read)| read.first_logged == Some((page, lsn)))
                && lacks(self.read(suspect, &piece).await?)
            {
                let may_have_spread = self.has_written_since(suspect, (file, pages.start), lsn).await?;
                let spread = if may_have_spread {
                    "; it was written to since, so rows may be lost on all replicas"
                } else {
                    ""
                };
                let reason = format!("{file} lacks page {page}, which {witness} has{spread}");
                let damage = Damage {
                    reason,
                    short_file: Some(file.to_string()),
                    may_have_spread,
                    ..Damage::default()
                };
                return self.mark(suspect, damage).await;
            }
        }
        Ok(())
    }

    /// Whether it is the primary, and has changed the last pages before `end` after `lsn`, that of a page which it lacks.
    async fn has_written_since(
        &mut self,
        replica: ReplicaId,
        (file, end): (RelationFile, u32),
        lsn: Lsn,
    ) -> Result<bool, HostError> {
        if replica != self.database.current.primary {
            return Ok(false);
        }
        // New pages are zeros on the disk until then.
        let after = self.wal_end().await?;
        self.ask_or_leave_out(replica, after, CheckpointReplica).await?;
        for page in (end.saturating_sub(PROBE_PAGES)..end).rev() {
            if let Some((_, last)) =
                self.read(replica, &(file, page..page + 1)).await?.and_then(|(_, read)| read.first_logged)
            {
                return Ok(last > lsn);
            }
        }
        Ok(false)
    }

    async fn mark(&mut self, replica: ReplicaId, damage: Damage) -> Result<(), HostError> {
        self.damaged.insert(replica);
        self.agent.mark_damaged(self.database.id, replica, damage).await
    }

    /// No replica has applied any WAL beyond this position.
    async fn wal_end(&mut self) -> Result<Lsn, HostError> {
        if !self.database.is_following() {
            return Ok(self.lead.applied_lsn().await?);
        }
        let mut end = Lsn(0);
        for replica in self.replicas() {
            end = end.max(self.ask_or_leave_out(replica, Lsn(0), GetReceivedEnd).await?.unwrap_or_default());
        }
        Ok(end)
    }

    /// Reads once the replica has applied all that any other has by now.
    async fn read(
        &mut self,
        replica: ReplicaId,
        piece: &Piece,
    ) -> Result<Option<(Lsn, PagesRead)>, HostError> {
        let after = self.wal_end().await?;
        let reply = self.ask_or_leave_out(replica, after, ReadRelationPages(vec![piece.clone()])).await?;
        Ok(reply.and_then(|(redo, mut pieces)| Some((redo, pieces.pop()?))))
    }

    async fn ask_or_leave_out<R: Request<Protocol = ScrubRequest>>(
        &mut self,
        replica: ReplicaId,
        after: Lsn,
        request: R,
    ) -> Result<Option<R::Reply>, HostError> {
        if !self.replicas.contains(&replica) {
            return Ok(None);
        }
        let reply = self.ask(replica, after, request).await;
        self.or_leave_out(replica, reply)
    }

    fn or_leave_out<T>(
        &mut self,
        replica: ReplicaId,
        reply: Result<T, String>,
    ) -> Result<Option<T>, HostError> {
        match reply {
            Err(error) if replica != self.lead.replica() => {
                tracing::debug!(database = %self.database.id, %replica, error, "a replica is left out of a scrub");
                self.replicas.retain(|other| *other != replica);
                Ok(None)
            }
            reply => Ok(Some(reply?)),
        }
    }

    async fn ask<R: Request<Protocol = ScrubRequest>>(
        &self,
        replica: ReplicaId,
        after: Lsn,
        request: R,
    ) -> Result<R::Reply, String> {
        let node = self.database.node_of(replica).ok_or("the replica is gone")?;
        let call = EncodedRequest::new(ScrubCall { replica, after, request: request.into_message() });
        let mut tries = 0;
        loop {
            let reply = match self.agent.0.peers.ask_encoded(node, &call, DEADLINE).await {
                Ok(answer) => answer.and_then(|response| R::read_reply(response).map_err(|error| error.0)),
                Err(error) => Err(error.to_string()),
            };
            tries += 1;
            quorate_tasks::progress();
            if reply.is_ok() || tries == TRIES {
                return reply;
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// All pages of the files, in requests of [`BATCH_PAGES`].
fn batches(mut files: BTreeMap<RelationFile, u32>) -> impl Iterator<Item = Vec<Piece>> {
    let mut from = 0;
    std::iter::from_fn(move || {
        let (mut batch, mut room) = (Vec::new(), BATCH_PAGES);
        while let Some(first) = files.first_entry().filter(|_| room > 0) {
            let to = (*first.get()).min(from + room);
            batch.extend((to > from).then(|| (*first.key(), from..to)));
            (room, from) = (room - (to - from), to);
            if to == *first.get() {
                first.remove();
                from = 0;
            }
        }
        (!batch.is_empty()).then_some(batch)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_page_is_in_one_batch() {
        let file = |node| RelationFile { database: 1, node, fork: 0, segment: 0 };
        let all =
            Vec::from_iter(batches([(file(1), 0), (file(2), 12), (file(3), 1_012), (file(4), 1)].into()));
        assert_eq!(
            all,
            [vec![(file(2), 0..12), (file(3), 0..500)], vec![(file(3), 500..1_012)], vec![(file(4), 0..1)]]
        );
    }
}
