//! Finds damaged replicas. A primary's node compares the lengths of all replicas' files often, and has all their pages
//! read rarely. What it finds goes into the map, and [`crate::decide`] repairs it. In a following region the
//! lead copy's node does that.

mod pass;
mod tasks;

use super::Agent;
use super::host::HostError;
use super::replica::LocalReplica;
use crate::instance::Instance;
use crate::instance::file_errors::forbidden_file;
use crate::protocol::{IncomingScrub, ScrubRequest};
use pass::ScrubPass;
use quorate_clock::unix_ms;
use quorate_model::damage::{self, Damage, ScrubRecord};
use quorate_model::settings::SCRUB_RATE;
use quorate_model::{CopyProgress, Database, DatabaseId, Lsn, NodeId, ReplicaId};
use quorate_pg_files::page::PAGE_BYTES;
use quorate_transport::{Protocol, Replied};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The replicas that a scrub reads besides the lead.
fn standbys_of(database: &Database, lead: ReplicaId) -> BTreeSet<ReplicaId> {
    if database.is_following() {
        database.copies().filter(|replica| *replica != lead).collect()
    } else {
        database.current.voters.clone()
    }
}

impl Agent {
    async fn scrub(
        &self,
        replica: &LocalReplica,
        instance: &Instance,
        database: &Database,
        request: u64,
        show: impl Fn(CopyProgress),
    ) -> Result<(), HostError> {
        let standbys = standbys_of(database, replica.id);
        let mut pass = ScrubPass::new(self, instance, database, &standbys);
        let first = self.map();
        pass.compare_lengths().await?;
        pass.read_all(show).await?;
        let (map, replicas) = (self.map(), pass.replicas());
        // Nothing is repaired while the primary is damaged, so this is the only way out of a mark: the operator has
        // dropped or rewritten what was damaged.
        if map.is_damaged(database, replica.id) {
            let is_stuck = database.current.members().all(|member| map.is_damaged(database, member));
            let is_over = |marked: &&ReplicaId| {
                let damage = map
                    .damage(database, **marked)
                    .filter(|now| Some(now) == first.damage(database, **marked).as_ref());
                damage.is_some_and(|damage| {
                    (is_stuck || !damage.is_requested) && pass.disproves(**marked, &damage)
                })
            };
            for sound in Vec::from_iter(replicas.iter().filter(is_over)) {
                self.0.map.propose(damage::mark_sound(database, *sound)).await?;
            }
        }
        for file in Vec::from_iter(
            first.overwritten(database).map(|(file, _)| file).filter(|file| !pass.has_file(file)),
        ) {
            self.0.map.propose(damage::forget_overwritten(database, file)).await?;
        }
        let (ended_ms, is_whole) = (unix_ms(), replicas.len() > standbys.len());
        let whole_ms =
            is_whole.then_some(ended_ms).or(map.scrub_record(database).and_then(|last| last.whole_ms));
        self.0.map.propose(ScrubRecord { request, ended_ms, whole_ms, replicas }.command(database)).await?;
        Ok(())
    }

    pub(super) async fn mark_damaged(
        &self,
        database: DatabaseId,
        replica: ReplicaId,
        damage: Damage,
    ) -> Result<(), HostError> {
        let map = self.map();
        let Some(record) = map.databases.get(&database) else { return Ok(()) };
        let known = map.damage(record, replica);
        if known.is_some_and(|known| {
            !known.is_requested && (known.short_file.is_some() || damage.short_file.is_none())
        }) {
            return Ok(());
        }
        tracing::error!(%database, %replica, reason = damage.reason, "a replica is damaged");
        self.0.map.propose(map.mark_damaged(record, replica, &damage, unix_ms())).await?;
        Ok(())
    }

    pub(super) async fn answer_scrub(
        &self,
        from: NodeId,
        replica: ReplicaId,
        after: Lsn,
        request: ScrubRequest,
    ) -> Result<Replied<ScrubRequest>, HostError> {
        let (map, replica) = (self.map(), self.replica(replica).ok_or("the replica is not here")?);
        let database =
            map.databases.get(&replica.database).filter(|database| database.lead_node() == Some(from));
        let database = database.ok_or("only the lead replica's node scrubs")?;
        // The LSNs of another history would mean nothing.
        let follows = replica.downstream.status().streaming == Some(database.epoch.term());
        let instance = replica.instance.real().filter(|_| follows || database.current.primary == replica.id);
        let instance = instance.ok_or("the replica does not follow the primary")?;
        instance.until_applied(after).await?;
        Ok(match request.into_incoming() {
            IncomingScrub::List { reply } => {
                let mut files = instance.relation_files().await?;
                let forbidden =
                    instance.find_forbidden(files.iter().map(|(file, _)| *file).collect()).await?;
                if let Some((file, pages)) = files.iter_mut().find(|(file, _)| Some(*file) == forbidden) {
                    self.mark_damaged(database.id, replica.id, forbidden_file(*file)).await?;
                    // A scrub skips an empty file, and would then take the mark back.
                    *pages = (*pages).max(1);
                }
                reply.with(files)
            }
            IncomingScrub::Checkpoint { reply } => instance.checkpoint().await.map(|()| reply.with(()))?,
            IncomingScrub::Received { reply } => reply.with(instance.received_lsn().await?),
            IncomingScrub::Read { pieces, reply } => {
                let _paced = self.0.scrub_pace.lock().await;
                let began = Instant::now();
                let (redo, pieces) = instance.read_pages(pieces).await?;
                let bytes =
                    pieces.iter().map(|piece| f64::from(piece.count)).sum::<f64>() * PAGE_BYTES as f64;
                if let Some(rate) = map.limit_setting(database, &SCRUB_RATE) {
                    sleep_until(began + Duration::from_secs_f64(bytes / rate as f64)).await;
                }
                reply.with((redo, pieces))
            }
        })
    }
}
