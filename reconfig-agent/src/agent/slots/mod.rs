//! Keeps consumers' logical slots through failovers, with no gap (safety:slots-never-skip).
//!
//! Every replica has one logical slot of the daemon's, the *anchor*. The primary records each consumer's position in
//! `quorate.slots`, and anchors advance only to the lowest position that is on the quorum. A new primary makes each
//! slot as a copy of its anchor, and advances it to its record.
//!
//! The primary's anchor stays behind those of its standbys. It keeps the catalog rows that all of them need.

mod primary;
mod serving;
mod standby;

use super::Agent;
use super::host::HostError;
use super::replica::LocalReplica;
use super::slot_state::{AnchorState, SlotsState, StandbyAnchor};
use crate::decide::slots::{ANCHOR, SlotSurvey};
use crate::instance::{Instance, PostmasterState};
use primary::SlotRecorder;
use quorate_model::{
    Database, DatabaseId, InstanceRole, Lsn, PartitionMap, Phase, ReplicaReport, SlotsReport,
};
use quorate_tasks::{Backoff, NextRun, Task, TaskFuture, TaskResult, report_failure, report_success};
use standby::AnchorFollower;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

const ROUND: Duration = Duration::from_secs(1);
/// An advance reads the WAL from the anchor's restart position, which is up to half a minute older.
const ADVANCE_EVERY: Duration = Duration::from_secs(10);
/// Advancing takes no more than this part of the time, unless a longer pause would let it fall ever further behind.
const ADVANCE_DIVISOR: u32 = 5;
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// The primary's anchor waits so long for a standby that is silent.
const STANDBY_PATIENCE: Duration = Duration::from_secs(300);
/// A standby whose rounds fail for longer, for whatever reason, may become a voter without an anchor.
const FAILURE_PATIENCE: Duration = Duration::from_secs(30);
/// A restartpoint can invalidate a standby's anchor, and writes no WAL.
const IDLE_STANDBY_SURVEY_EVERY: Duration = Duration::from_secs(60);
/// Creating or advancing the anchor can take minutes, and reports no progress.
const ANCHOR_STUCK_AFTER: Duration = Duration::from_secs(1_800);

/// The copies in another region keep no slots.
fn keeps_slots(map: &PartitionMap, database: DatabaseId) -> Option<&Database> {
    map.databases.get(&database).filter(|database| map.is_logical(database) && !database.is_following())
}

impl Agent {
    /// Returns when the quorum has the record of the slots as they are now. The error says why it cannot yet.
    pub async fn record_slots(&self, database: DatabaseId) -> Result<SlotsReport, String> {
        let replica = self.replica_of(database).filter(|_| keeps_slots(&self.map(), database).is_some());
        let replica = replica.ok_or("logical replication is off")?;
        let (sender, receiver) = oneshot::channel();
        {
            let waiting = &mut replica.logical.state.lock().waiting;
            waiting.retain(|sender| !sender.is_closed());
            waiting.push(sender);
        }
        replica.logical.wanted.notify_one();
        receiver.await.unwrap_or_else(|_| Err("the primary has changed".to_owned()))
    }

    /// Ends its consumer's connection.
    pub async fn drop_slot(&self, database: DatabaseId, name: &str) -> Result<bool, String> {
        if self.record_slots(database).await?.slots.iter().all(|slot| slot.name != name) {
            return Ok(false);
        }
        let instance = self.replica_of(database).and_then(|replica| replica.instance.real().cloned());
        let instance = instance.ok_or("the primary has changed")?;
        let dropped = async { instance.slot_session().await?.drop_slot(name).await };
        dropped.await.map_err(|error| error.to_string())?;
        self.record_slots(database).await.map(|_| true)
    }

    pub(super) fn report_slots(&self, replica: &LocalReplica, report: &mut ReplicaReport) {
        if keeps_slots(&self.map(), replica.database).is_none() {
            return;
        }
        let state = replica.logical.state.lock();
        let is_current = state.pid == report.pid;
        match report.role {
            InstanceRole::Primary => report.details.slots = state.report.clone().filter(|_| is_current),
            _ => {
                report.details.lacks_anchor = !(is_current && state.is_fit);
                report.details.anchor_fails = state.has_failed;
            }
        }
    }

    pub(super) fn slots_task(&self, replica: &Arc<LocalReplica>, instance: &Instance) -> TaskFuture {
        let keeper = SlotKeeper {
            agent: self.clone(),
            replica: replica.clone(),
            instance: instance.clone(),
            has_slots: None,
        };
        Task::new("agent.keep_logical_slots")
            .subject(replica.id)
            .on_change("map", self.0.watch.clone())
            .woken_by("consumer")
            .woken_by("timer")
            .min_pause(ROUND)
            .repeat(keeper, |keeper| Box::pin(keeper.run()))
    }

    /// The slots of an idle instance change only with its WAL, or by a consumer or the daemon. So it is rarely queried.
    async fn current_survey(
        &self,
        replica: &LocalReplica,
        instance: &Instance,
    ) -> Result<SlotSurvey, HostError> {
        let kept = replica.logical.state.lock().idle_survey.take();
        let Some((end, _still)) = self.idle_wal_end(replica.id).zip(replica.logical.moving.try_lock().ok())
        else {
            return Ok(instance.survey_slots().await?);
        };
        let is_primary = replica.state().role == InstanceRole::Primary;
        let is_recent = |at: &Instant| is_primary || at.elapsed() < IDLE_STANDBY_SURVEY_EVERY;
        let (survey, at) = match kept.filter(|(survey, at)| survey.end == end && is_recent(at)) {
            Some(kept) => kept,
            None => (instance.survey_slots().await?, Instant::now()),
        };
        let is_lasting =
            survey.anchor_position().is_some() && !survey.slots.values().any(|slot| slot.is_active);
        replica.logical.state.lock().idle_survey = is_lasting.then(|| (survey.clone(), at));
        Ok(survey)
    }

    async fn take_rounds(&self, replica: &LocalReplica, instance: &Instance) {
        let (mut recorder, mut follower) = (SlotRecorder::default(), AnchorFollower::default());
        let (mut watch, mut last_error, mut failing_since) = (self.0.watch.clone(), String::new(), None);
        loop {
            let map = self.map();
            let Some(database) = keeps_slots(&map, replica.database).filter(|_| !replica.state().is_gone)
            else {
                return;
            };
            let pid = match *instance.process().borrow() {
                PostmasterState::Running { pid } | PostmasterState::Hung { pid } => Some(pid),
                _ => None,
            };
            let waiting = {
                let mut state = replica.logical.state.lock();
                let waiting = std::mem::take(&mut state.waiting);
                if state.pid != pid {
                    (*state, recorder) =
                        (SlotsState { pid, ..SlotsState::default() }, SlotRecorder::default());
                }
                state.idle_survey.take_if(|_| !waiting.is_empty());
                waiting
            };
            let outcome = if pid.is_none() {
                Ok(())
            } else if self.leads(database.id, database.epoch.term()) {
                let recorded = recorder.round(self, replica, instance, (&map, database)).await;
                let told = recorded.as_ref().map_err(ToString::to_string);
                waiting.into_iter().for_each(|sender| drop(sender.send(told.clone().cloned())));
                recorded.map(drop)
            } else {
                drop(waiting);
                let followed = follower.round(self, replica, instance, database).await;
                failing_since = followed.is_err().then(|| failing_since.unwrap_or_else(Instant::now));
                replica.logical.state.lock().has_failed |=
                    failing_since.is_some_and(|since| since.elapsed() > FAILURE_PATIENCE);
                followed
            };
            match &outcome {
                Err(error) if database.phase == Phase::Stable && instance.accepts_sql() => {
                    report_failure(error)
                }
                _ => report_success(),
            }
            let error = outcome.err().map(|error| error.to_string()).unwrap_or_default();
            if error != last_error && !error.is_empty() {
                tracing::info!(database = %database.id, replica = %replica.id, error, "the logical slots are not kept yet");
            }
            last_error = error;
            let has_changed = |now: &Arc<PartitionMap>| {
                now.databases.get(&database.id).is_none_or(|now| now.version != database.version)
            };
            tokio::select! {
                () = sleep(ROUND) => {}
                () = replica.logical.wanted.notified() => {}
                true = async { watch.wait_for(has_changed).await.is_ok() } => {}
            }
        }
    }
}

struct SlotKeeper {
    agent: Agent,
    replica: Arc<LocalReplica>,
    instance: Instance,
    /// `None` until the instance's files have been checked.
    has_slots: Option<bool>,
}

impl SlotKeeper {
    /// A run lasts while `logical` is on. Otherwise it drops the slots that are left.
    async fn run(&mut self) -> TaskResult {
        let SlotKeeper { agent, replica, instance, has_slots } = self;
        if replica.state().is_gone {
            return Ok(NextRun::OnTrigger);
        }
        if keeps_slots(&agent.map(), replica.database).is_some() {
            *has_slots = Some(true);
            let _reset = ResetSlotsOnDrop(replica);
            // Both are polled here, so that the anchor stops moving before the state is reset.
            tokio::select! {
                () = agent.take_rounds(replica, instance) => {}
                () = AnchorMover::task(replica, instance).into_future() => {}
            }
            return Ok(NextRun::Within(ROUND));
        }
        if has_slots.is_none() {
            let at_rest = instance.clone();
            *has_slots = Some(quorate_tasks::spawn_blocking(move || at_rest.has_logical_slots()).await?);
        }
        if *has_slots == Some(true)
            && let Err(error) = drop_all(replica, instance).await
        {
            return if instance.accepts_sql() { Err(error.into()) } else { Ok(NextRun::Within(ROUND)) };
        }
        *has_slots = Some(false);
        Ok(NextRun::OnTrigger)
    }
}

/// The reset also answers those who wait for a round, even if the task is cancelled.
struct ResetSlotsOnDrop<'a>(&'a LocalReplica);

impl Drop for ResetSlotsOnDrop<'_> {
    fn drop(&mut self) {
        *self.0.logical.state.lock() = SlotsState::default();
    }
}

/// Creates and advances the anchor, apart from the rounds because that can take minutes.
struct AnchorMover {
    replica: Arc<LocalReplica>,
    instance: Instance,
    /// When the anchor may advance again.
    due: Instant,
    /// Why the last advance failed. It stays the task's result while that advance is still needed.
    error: Option<String>,
}

impl AnchorMover {
    fn task(replica: &Arc<LocalReplica>, instance: &Instance) -> TaskFuture {
        let mover = AnchorMover {
            replica: replica.clone(),
            instance: instance.clone(),
            due: Instant::now(),
            error: None,
        };
        Task::new("agent.move_anchor")
            .subject(replica.id)
            .on_change("target", replica.logical.target_set.subscribe())
            .woken_by("timer")
            .min_pause(ROUND / 4)
            .backoff(Backoff::new(ROUND / 4, ROUND))
            .stuck_after(ANCHOR_STUCK_AFTER)
            .repeat(mover, |mover| Box::pin(mover.run()))
    }

    /// Time alone lets the anchor advance when its pause ends, or the wait for a silent standby.
    fn next_run(&self, began: Instant) -> NextRun {
        let state = self.replica.logical.state.lock();
        let waits = state.standbys.values().map(|standby| standby.heard + STANDBY_PATIENCE);
        let next = waits.chain([self.due]).filter(|at| *at > began).min();
        next.map_or(NextRun::OnTrigger, |at| NextRun::Within(at.saturating_duration_since(Instant::now())))
    }

    fn result(&self, began: Instant) -> TaskResult {
        match &self.error {
            Some(error) if self.instance.accepts_sql() => Err(error.into()),
            _ => Ok(self.next_run(began)),
        }
    }

    async fn run(&mut self) -> TaskResult {
        let replica = &self.replica;
        let instance = &self.instance;
        let _moving = replica.logical.moving.lock().await;
        let (began, pid, anchor, settled) = {
            let state = replica.logical.state.lock();
            let awaited =
                state.standbys.values().filter(|standby| standby.heard.elapsed() < STANDBY_PATIENCE);
            let anchor = match state.anchor {
                AnchorState::Held(floor) => {
                    AnchorState::Held(awaited.filter_map(|standby| standby.hold).fold(floor, Lsn::min))
                }
                other => other,
            };
            (Instant::now(), state.pid, anchor, state.settled)
        };
        let moved = match anchor {
            AnchorState::Due => make_anchor(instance).await.map(|()| Some(Lsn(0))),
            AnchorState::Held(target) if settled < target && self.due <= began => {
                let advanced =
                    async { Ok(instance.slot_session().await?.advance_anchor(target).await?) }.await;
                self.due = began + (ADVANCE_DIVISOR * began.elapsed()).clamp(ADVANCE_EVERY, LONGEST_PAUSE);
                advanced
            }
            AnchorState::Held(target) if settled < target => return self.result(began),
            _ => return Ok(self.next_run(began)),
        };
        self.error = moved.as_ref().err().map(ToString::to_string);
        let mut state = replica.logical.state.lock();
        state.idle_survey = None;
        match moved {
            Ok(Some(before)) if state.pid == pid => state.settled = before,
            Ok(_) => {}
            Err(error) => {
                tracing::info!(database = %replica.database, replica = %replica.id, %error, "the anchor has not moved")
            }
        }
        if anchor == AnchorState::Due {
            state.anchor = AnchorState::Absent;
        }
        drop(state);
        self.result(began)
    }
}

/// On the primary. If PostgreSQL has invalidated it, the slowest consumer's slot takes its place.
async fn make_anchor(instance: &Instance) -> Result<(), HostError> {
    let (survey, session) = (instance.survey_slots().await?, instance.slot_session().await?);
    if survey.anchor_position().is_some() {
        return Ok(());
    }
    session.drop_slot(ANCHOR).await?;
    let lasting = survey.slots.iter().filter(|(_, slot)| !slot.is_temporary);
    match lasting.filter_map(|(name, slot)| Some((slot.position()?, name))).min() {
        Some((_, slowest)) => session.copy_slot(slowest, ANCHOR, "pgoutput").await?,
        None => session.create_anchor().await?,
    }
    // A standby's restart must not replay WAL of a lower wal_level, which would invalidate its anchor.
    Ok(instance.checkpoint().await?)
}

async fn drop_all(replica: &LocalReplica, instance: &Instance) -> Result<(), HostError> {
    let (survey, session) = (instance.survey_slots().await?, instance.slot_session().await?);
    if replica.state().role == InstanceRole::Primary {
        session.forget_rows().await?;
    }
    for name in survey.slots.keys().map(String::as_str).chain([ANCHOR]) {
        session.drop_slot(name).await?;
    }
    let instance = instance.clone();
    Ok(quorate_tasks::spawn_blocking(move || instance.remove_staged_files()).await??)
}
