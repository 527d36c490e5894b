//! The tasks that look after the data of each primary on this node, and of each lead copy of a following region.

use super::pass::ScrubPass;
use super::standbys_of;
use crate::agent::Agent;
use crate::agent::replica::LocalReplica;
use crate::instance::Instance;
use parking_lot::Mutex;
use quorate_clock::unix_ms;
use quorate_model::damage::{SCRUB_REQUEST, ScrubRecord};
use quorate_model::settings::SCRUB_INTERVAL;
use quorate_model::{
    CopyProgress, Database, Epoch, Feature, PartitionMap, ReplicaId, ReplicaState, Timeline,
};
use quorate_tasks::{Backoff, KeyedTasks, NextRun, Task, TaskFuture, TaskResult, WorkKind, waiting};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The least pause between two runs of a primary's task.
const TASK_PAUSE: Duration = Duration::from_secs(1);
const SUPERVISOR_PAUSE: Duration = Duration::from_millis(100);
/// Lengths are also compared when the primary or its followers change.
const COMPARE_INTERVAL: Duration = Duration::from_secs(600);
/// A comparison that left a follower out is repeated after this long.
const COMPARE_AGAIN: Duration = Duration::from_secs(30);
/// A lost node changes the followers of every database. Comparisons wait this long at most for its failovers.
const ELECTIONS_WAIT: Duration = Duration::from_secs(30);
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(10));
/// Longer than all attempts of one request to a replica.
const STUCK_AFTER: Duration = Duration::from_secs(3_600);
/// A database that was never scrubbed is after this long as a primary.
const FIRST_SCRUB_MS: u64 = 600_000;
/// A scrub that left a replica out is repeated after this long.
const REPEAT_MS: u64 = 86_400_000;
/// A new primary first serves the clients that have waited.
const ANALYZE_DELAY: Duration = Duration::from_secs(30);

#[derive(Clone)]
struct Primary {
    agent: Agent,
    replica: Arc<LocalReplica>,
    instance: Instance,
    began_ms: u64,
    /// How far the last scrub had read, if it failed.
    failed_at_bytes: Arc<Mutex<Option<u64>>>,
}

/// Dropping it ends the primary's tasks.
struct WatchedPrimary {
    primary: Primary,
    since: Epoch,
    /// `None` while the database is not stable.
    followers: watch::Sender<Option<(Epoch, BTreeSet<ReplicaId>)>>,
    _tasks: KeyedTasks<&'static str>,
}

impl Drop for WatchedPrimary {
    fn drop(&mut self) {
        self.primary.replica.state().scrub = None;
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum NextScrub {
    Now(WorkKind),
    AtMs(u64),
    Unplanned,
}

fn due_ms(last: Option<&ScrubRecord>, primary_since_ms: u64, interval_ms: u64) -> u64 {
    match last {
        None => primary_since_ms + FIRST_SCRUB_MS.min(interval_ms),
        Some(last) => (last.ended_ms + REPEAT_MS.min(interval_ms))
            .max(last.whole_ms.map_or(0, |at_ms| at_ms + interval_ms)),
    }
}

/// The record, if it is stable under this replica.
fn led_by<'m>(map: &'m PartitionMap, replica: &LocalReplica) -> Option<&'m Database> {
    let database = map.databases.get(&replica.database)?;
    if database.is_following() {
        let leads = database.lead_replica() == Some(replica.id);
        return (leads && map.supports(Feature::FollowerUpkeep)).then_some(database);
    }
    let is_led = database.is_stable() && database.current.primary == replica.id;
    (is_led && replica.state().leading.is_some() && map.supports(Feature::Repair)).then_some(database)
}

impl Agent {
    pub(in crate::agent) fn scrub_supervisor(&self) -> TaskFuture {
        Task::new("scrub.primaries")
            .on_change("map", self.0.watch.clone())
            .on_change("replicas", self.replica_changes())
            .on_change("followers", self.0.upstreams.follower_changes())
            .min_pause(SUPERVISOR_PAUSE)
            .until(&self.0.stop)
            .repeat((self.clone(), BTreeMap::new()), |(agent, watched)| {
                Box::pin(async move { Ok(follow_primaries(agent, watched)) })
            })
    }
}

fn follow_primaries(agent: &Agent, watched: &mut BTreeMap<ReplicaId, WatchedPrimary>) -> NextRun {
    let map = agent.map();
    watched.retain(|_, known| {
        let replica = &known.primary.replica;
        let is_same = |now: &Database| {
            let has_other_lead = now.is_following() && now.lead_replica() != Some(replica.id);
            now.primary_since == known.since && !now.is_dropping() && !now.is_asleep() && !has_other_lead
        };
        map.databases.get(&replica.database).is_some_and(is_same) && !replica.state().is_gone
    });
    for replica in agent.replicas() {
        let Some((instance, database)) = replica.instance.real().zip(led_by(&map, &replica)) else {
            continue;
        };
        watched.entry(replica.id).or_insert_with(|| {
            Primary {
                agent: agent.clone(),
                replica: replica.clone(),
                instance: instance.clone(),
                began_ms: unix_ms(),
                failed_at_bytes: Arc::default(),
            }
            .start(database)
        });
    }
    for known in watched.values() {
        let database = led_by(&map, &known.primary.replica);
        let now = database.map(|database| (database.epoch, known.primary.followers(database)));
        if *known.followers.borrow() != now {
            known.followers.send_replace(now);
        }
    }
    NextRun::OnTrigger
}

impl Primary {
    fn start(self, database: &Database) -> WatchedPrimary {
        let followers = watch::Sender::new(None);
        let mut tasks = KeyedTasks::<&'static str>::default();
        let task = |name: &&'static str| {
            Task::new(name)
                .subject(database.id)
                .first_run_after(TASK_PAUSE / 2)
                .min_pause(TASK_PAUSE)
                .backoff(BACKOFF)
                .stuck_after(STUCK_AFTER)
        };
        tasks.ensure("scrub.compare_lengths", |name| {
            task(name)
                .on_change("followers", followers.subscribe())
                .every(COMPARE_INTERVAL)
                .backoff(Backoff::new(TASK_PAUSE, COMPARE_AGAIN))
                .repeat(self.clone(), |primary| Box::pin(primary.compare_lengths()))
        });
        tasks.ensure("scrub.read_pages", |name| {
            task(name)
                .on_change("map", self.agent.0.watch.clone())
                .woken_by("scrub_interval")
                .repeat(self.clone(), |primary| Box::pin(primary.scrub_if_due()))
        });
        if database.lineage.last().is_some_and(|entry| entry.timeline > Timeline(1)) {
            tasks.ensure("scrub.analyze", |name| {
                task(name)
                    .woken_by("promotion")
                    .first_run_after(ANALYZE_DELAY)
                    .repeat(self.clone(), |primary| Box::pin(primary.analyze()))
            });
        }
        WatchedPrimary { primary: self, since: database.primary_since, followers, _tasks: tasks }
    }

    fn followers(&self, database: &Database) -> BTreeSet<ReplicaId> {
        if database.is_following() {
            let mut others = standbys_of(database, self.replica.id);
            others.retain(|other| database.replicas[other].state == ReplicaState::Up);
            return others;
        }
        &database.current.voters & &self.agent.0.upstreams.followers(database.id)
    }

    fn stable_record(&self) -> Option<Database> {
        led_by(&self.agent.map(), &self.replica).cloned()
    }

    async fn analyze(&self) -> TaskResult {
        if let Err(error) = waiting("ANALYZE", self.instance.analyze_after_promotion()).await {
            tracing::info!(database = %self.replica.database, %error, "not all tables were analyzed after the promotion");
        }
        Ok(NextRun::Never)
    }

    async fn compare_lengths(&self) -> TaskResult {
        let began = tokio::time::Instant::now();
        // The first pause lets the elections begin, and the last one lets their clients commit.
        loop {
            let had_elections = self.agent.map().has_election_on(self.agent.0.node);
            tokio::time::sleep(TASK_PAUSE / 2).await;
            if !had_elections && !self.agent.map().has_election_on(self.agent.0.node)
                || began.elapsed() > ELECTIONS_WAIT
            {
                break;
            }
        }
        let Some(database) = self.stable_record() else { return Ok(NextRun::OnTrigger) };
        let followers = self.followers(&database);
        let mut pass = ScrubPass::new(&self.agent, &self.instance, &database, &followers);
        match pass.compare_lengths().await {
            // Copies may stand at different positions for as long as the owner is away.
            Err(_) if !self.instance.accepts_sql() || database.is_following() => {
                return Ok(NextRun::Within(COMPARE_AGAIN));
            }
            compared => compared?,
        }
        let is_whole = pass.replicas().len() > followers.len();
        Ok(if is_whole { NextRun::OnTrigger } else { NextRun::Within(COMPARE_AGAIN) })
    }

    fn request_in(&self, map: &PartitionMap) -> u64 {
        map.database_value(self.replica.database, &SCRUB_REQUEST).unwrap_or(0)
    }

    fn next_scrub(&self, map: &PartitionMap) -> NextScrub {
        let Some(database) = map.databases.get(&self.replica.database) else { return NextScrub::Unplanned };
        let last = map.scrub_record(database);
        let is_awaited = !map.is_damaged(database, self.replica.id)
            && map.damaged(database).any(|replica| map.awaits_scrub(database, replica));
        if is_awaited || self.request_in(map) > last.as_ref().map_or(0, |last| last.request) {
            return NextScrub::Now(WorkKind::Check);
        }
        let interval_s = map.limit_setting(database, &SCRUB_INTERVAL);
        match interval_s.map(|seconds| due_ms(last.as_ref(), self.began_ms, seconds * 1_000)) {
            None => NextScrub::Unplanned,
            Some(at_ms) if at_ms > unix_ms() => NextScrub::AtMs(at_ms),
            Some(_) => NextScrub::Now(WorkKind::Scrub),
        }
    }

    /// Only progress beyond the last failure clears it, so a scrub that always fails at one page stays failing.
    fn show_progress(&self, progress: CopyProgress) {
        self.replica.state().scrub = Some(progress);
        if self.failed_at_bytes.lock().take_if(|bytes| progress.done_bytes > *bytes).is_some() {
            quorate_tasks::report_success();
        }
    }

    async fn scrub_if_due(&self) -> TaskResult {
        let next = self.next_scrub(&self.agent.map());
        let kind = match next {
            NextScrub::Now(kind) => kind,
            NextScrub::AtMs(at_ms) => {
                return Ok(NextRun::Within(Duration::from_millis(at_ms.saturating_sub(unix_ms()))));
            }
            NextScrub::Unplanned => return Ok(NextRun::OnTrigger),
        };
        // A lead copy may wait for its seed for any time.
        if !self.instance.accepts_sql()
            && self.stable_record().is_some_and(|database| database.is_following())
        {
            return Ok(NextRun::Within(TASK_PAUSE));
        }
        // Each change of the map that ends this run early also triggers the next.
        let mut maps = self.agent.0.watch.clone();
        let _place = tokio::select! {
            place = self.agent.work_queue().enter(kind) => place,
            () = async { _ = maps.wait_for(|map| self.next_scrub(map) != next).await } => return Ok(NextRun::OnTrigger),
        };
        let Some(database) = self.stable_record() else { return Ok(NextRun::OnTrigger) };
        let request = self.request_in(&self.agent.map());
        let show = |progress: CopyProgress| self.show_progress(progress);
        let outcome = tokio::select! {
            outcome = self.agent.scrub(&self.replica, &self.instance, &database, request, show) => outcome,
            () = async { _ = maps.wait_for(|map| self.request_in(map) != request).await } => Ok(()),
        };
        let read_bytes = self.replica.state().scrub.take().map_or(0, |progress| progress.done_bytes);
        *self.failed_at_bytes.lock() = outcome.is_err().then_some(read_bytes);
        outcome.inspect_err(
            |error| tracing::info!(database = %database.id, %error, "the scrub is begun again"),
        )?;
        Ok(NextRun::OnTrigger)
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
