//! Finds damaged replicas. A primary's node compares the lengths of all replicas' files often, and has all their pages
//! read rarely. What it finds goes into the map, and [`crate::decide`] repairs it.

mod pass;

use super::Agent;
use super::host::HostError;
use super::replica::LocalReplica;
use crate::instance::Instance;
use crate::protocol::{IncomingScrub, ScrubRequest};
use pass::ScrubPass;
use quorate_clock::unix_ms;
use quorate_model::damage::{self, Damage, SCRUB_REQUEST, ScrubRecord};
use quorate_model::settings::{SCRUB_INTERVAL, SCRUB_RATE};
use quorate_model::{Database, DatabaseId, Feature, Lsn, NodeId, PartitionMap, Phase, ReplicaId, Timeline};
use quorate_pg_files::page::PAGE_BYTES;
use quorate_transport::{Protocol, Replied};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Lengths are also compared when the primary or its followers change.
const COMPARE_INTERVAL: Duration = Duration::from_secs(600);
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// A database that was never scrubbed is after this long as a primary.
const FIRST_SCRUB_MS: u64 = 600_000;
/// A scrub that left a replica out is repeated after this long.
const REPEAT_MS: u64 = 86_400_000;
/// A new primary first serves the clients that have waited.
const ANALYZE_DELAY: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct ScrubTurns {
    /// Held for as long as a read may take at `scrub_rate`.
    reading: Mutex<()>,
    /// A node leads one routine scrub at a time.
    routine: Mutex<()>,
}

fn due_ms(last: Option<&ScrubRecord>, primary_since_ms: u64, interval_ms: u64) -> u64 {
    match last {
        None => primary_since_ms + FIRST_SCRUB_MS.min(interval_ms),
        Some(last) => (last.ended_ms + REPEAT_MS.min(interval_ms))
            .max(last.whole_ms.map_or(0, |at_ms| at_ms + interval_ms)),
    }
}

impl Agent {
    /// Looks after the database's data whenever this replica is its primary.
    pub(super) async fn watch_data(self, replica: Arc<LocalReplica>) {
        let Some(instance) = replica.instance.real() else { return };
        while !replica.state().is_gone {
            sleep(LOOK_INTERVAL).await;
            let Some(database) = self.led_by(&replica) else { continue };
            let is_deposed = |map: &Arc<PartitionMap>| {
                map.databases.get(&database.id).is_none_or(|now| {
                    now.primary_since != database.primary_since
                        || matches!(now.phase, Phase::Dropping | Phase::Asleep)
                })
            };
            let is_deposed = |map: &Arc<PartitionMap>| is_deposed(map) || replica.state().is_gone;
            let mut maps = self.0.watch.clone();
            let analyze = async {
                if database.lineage.last().is_some_and(|entry| entry.timeline > Timeline(1)) {
                    sleep(ANALYZE_DELAY).await;
                    if let Err(error) = instance.analyze_after_promotion().await {
                        tracing::info!(database = %database.id, %error, "not all tables were analyzed after the promotion");
                    }
                }
                std::future::pending::<Infallible>().await
            };
            tokio::select! {
                () = async { _ = maps.wait_for(is_deposed).await } => replica.state().scrub = None,
                never = self.keep_comparing(&replica, instance) => match never {},
                never = self.keep_scrubbing(&replica, instance) => match never {},
                never = analyze => match never {},
            }
        }
    }

    /// The record, if it is stable under this replica.
    fn led_by(&self, replica: &LocalReplica) -> Option<Database> {
        let (map, leads) = (self.map(), replica.state().leading.is_some());
        let database = map.databases.get(&replica.database).filter(|_| leads)?;
        let is_led = database.phase == Phase::Stable && database.current.primary == replica.id;
        (is_led && map.supports(Feature::Repair)).then(|| database.clone())
    }

    async fn keep_comparing(&self, replica: &LocalReplica, instance: &Instance) -> Infallible {
        let (mut compared, mut due) = (None, Instant::now());
        loop {
            if let Some(database) = self.led_by(replica) {
                let followers = &database.current.voters & &self.0.upstreams.followers(database.id);
                let now = Some((database.epoch, followers.clone()));
                if now != compared || Instant::now() >= due {
                    let mut pass = ScrubPass::new(self, instance, &database, &followers);
                    let outcome = pass.compare_lengths().await;
                    let is_whole = outcome.is_ok() && pass.replicas().len() > followers.len();
                    (compared, due) =
                        (now, Instant::now() + if is_whole { COMPARE_INTERVAL } else { 6 * RETRY_PAUSE });
                }
            }
            sleep(LOOK_INTERVAL).await;
        }
    }

    async fn keep_scrubbing(&self, replica: &LocalReplica, instance: &Instance) -> Infallible {
        let (mut maps, began_ms) = (self.0.watch.clone(), unix_ms());
        let request_of =
            |map: &PartitionMap| map.database_value(replica.database, &SCRUB_REQUEST).unwrap_or(0);
        loop {
            sleep(LOOK_INTERVAL).await;
            let (map, Some(database)) = (self.map(), self.led_by(replica)) else { continue };
            let (request, last) = (request_of(&map), map.scrub_record(&database));
            let is_awaited = !map.is_damaged(&database, replica.id)
                && map.damaged(&database).any(|r| map.awaits_scrub(&database, r));
            let is_requested = is_awaited || request > last.as_ref().map_or(0, |last| last.request);
            let is_due = map
                .limit_setting(&database, &SCRUB_INTERVAL)
                .is_some_and(|seconds| unix_ms() >= due_ms(last.as_ref(), began_ms, seconds * 1_000));
            let turn = self.0.scrubs.routine.try_lock().ok().filter(|_| is_due);
            if !is_requested && turn.is_none() {
                continue;
            }
            let outcome = tokio::select! {
                outcome = self.scrub(replica, instance, &database, request) => outcome,
                () = async { _ = maps.wait_for(|map| request_of(map) != request).await } => Ok(()),
            };
            drop(turn);
            replica.state().scrub = None;
            if let Err(error) = outcome {
                tracing::info!(database = %database.id, %error, "the scrub is begun again");
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    async fn scrub(
        &self,
        replica: &LocalReplica,
        instance: &Instance,
        database: &Database,
        request: u64,
    ) -> Result<(), HostError> {
        let mut pass = ScrubPass::new(self, instance, database, &database.current.voters);
        let first = self.map();
        pass.compare_lengths().await?;
        pass.read_all(|progress| replica.state().scrub = Some(progress)).await?;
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
        let (ended_ms, is_whole) = (unix_ms(), replicas.len() > database.current.voters.len());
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
            map.databases.get(&replica.database).filter(|database| database.primary_node() == Some(from));
        let database = database.ok_or("only a primary's node scrubs")?;
        // The LSNs of another history would mean nothing.
        let follows = replica.downstream.status().streaming == Some(database.epoch.term());
        let instance = replica.instance.real().filter(|_| follows || database.current.primary == replica.id);
        let instance = instance.ok_or("the replica does not follow the primary")?;
        instance.until_applied(after).await?;
        Ok(match request.into_incoming() {
            IncomingScrub::List { reply } => reply.with(instance.relation_files().await?),
            IncomingScrub::Checkpoint { reply } => instance.checkpoint().await.map(|()| reply.with(()))?,
            IncomingScrub::Read { pieces, reply } => {
                let _turn = self.0.scrubs.reading.lock().await;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scrub_that_left_a_replica_out_is_soon_repeated() {
        let due_day = |ended: u64, whole: u64| {
            let last = ScrubRecord {
                ended_ms: ended * REPEAT_MS,
                whole_ms: Some(whole * REPEAT_MS),
                ..ScrubRecord::default()
            };
            due_ms(Some(&last), 0, 7 * REPEAT_MS) / REPEAT_MS
        };
        assert_eq!([due_day(7, 7), due_day(14, 7), due_day(8, 7)], [14, 15, 14]);
    }
}
