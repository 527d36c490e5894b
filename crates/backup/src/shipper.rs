//! A standby's part: it asks its primary's node, and sends the log to the store when it has the assignment.

use crate::assignment::{ArchiveMark, BranchKey, QUIET_EVERY_MS};
use crate::context::{BackupNode, KeptReplica, StoreLane, shortened};
use crate::jobs::{Jobs, SurveyReason};
use crate::opening::ArchiveLabel;
use crate::requests::{
    AssignmentAnswer, AssignmentQuestion, GetAssignment, GetCopyAssignment, QUICK, ReportRound,
};
use crate::restore_plan::shown;
use crate::{metrics, summary};
use chrono::TimeDelta;
use quorate_archive::archive::branch_name;
use quorate_archive::error::{ArchiveError, ArchiveResult};
use quorate_archive::log::archiver::{Archiver, FlushedLog};
use quorate_archive::names::moment;
use quorate_clock::unix_ms;
use quorate_model::backups::{ArchiveContents, ArchiveLife, ArchiveNote, ArchiveRecord};
use quorate_model::{Command, Database, EventKind, Lsn, PartitionMap, Timeline};
use quorate_tasks::{Backoff, NextRun, Task, TaskFuture, TaskResult};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout};

/// A standby's WAL position is sampled this often: announcing it would cost every commit.
const TICK: Duration = Duration::from_secs(1);
/// While a backlog is left, a sample waits for its log, or the primary changes.
const SOON: Duration = Duration::from_millis(100);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), TICK);
/// One round sends a limited part of a backlog, but may repeat requests that time out.
const STUCK_AFTER: Duration = Duration::from_secs(1_800);
/// The data of a replica that is moved away waits no longer.
const HANDOVER_LIMIT: Duration = Duration::from_secs(4);
/// That of a dropped database stays anyway.
const DROP_LIMIT: Duration = Duration::from_secs(60);

/// Commits within this time after a drop were made before its nodes had seen it.
const LATE_COMMIT_MS: u64 = 5_000;

pub struct Shipper {
    node: Arc<BackupNode>,
    kept: Arc<KeptReplica>,
    state: Option<BranchState>,
}

/// Holds for one branch.
struct BranchState {
    key: BranchKey,
    archiver: Option<Archiver>,
    /// What the archiver's last round has reached. If the mark is another, somebody else has worked since.
    own_end: Option<Lsn>,
    label: Option<ArchiveLabel>,
    /// How far a quorum has this standby's log.
    settled: watch::Sender<Lsn>,
    sample: Option<(u64, Lsn)>,
    has_duty: bool,
    asked: Option<Instant>,
    /// The last gap that this standby has tried to fill.
    tried_gap: Option<Lsn>,
    /// The next round lists the store, and is made with or without the assignment.
    must_recheck: bool,
    /// Such rounds go on until one has caught up, and then this survey follows.
    filling: Option<SurveyReason>,
    timeline: Option<Timeline>,
    has_failed: bool,
    /// The last round has left log, which does not wait for the policy's interval.
    has_backlog: bool,
    jobs: Jobs,
}

impl BranchState {
    fn new(key: BranchKey) -> BranchState {
        let (archiver, own_end, label, settled, sample, asked, tried_gap, jobs) = Default::default();
        let [has_duty, must_recheck, has_failed, has_backlog] = [false; 4];
        BranchState {
            key,
            archiver,
            own_end,
            label,
            settled,
            sample,
            has_duty,
            asked,
            tried_gap,
            must_recheck,
            filling: None,
            timeline: None,
            has_failed,
            has_backlog,
            jobs,
        }
    }

    /// Forgets the positions of a former primary that lie behind the fork.
    fn enter(&mut self, kept: &KeptReplica, database: &Database) {
        let Some(present) = database.lineage.last() else {
            // A follower has no lineage. No promotion has this timeline, so the next one counts as a fork.
            self.timeline = Some(Timeline::default());
            return;
        };
        kept.roster.lock().follow(self.key).enter(present.timeline, present.start_lsn);
        if self.timeline.replace(present.timeline).is_some_and(|former| former != present.timeline) {
            self.settled.send_modify(|settled| *settled = present.start_lsn.min(*settled));
            (self.sample, self.own_end) = (None, self.own_end.min(Some(present.start_lsn)));
        }
    }

    fn works_without_duty(&self) -> bool {
        self.must_recheck || self.filling.is_some()
    }
}

/// The log that a standby has of the database's present primary, as far as it is on that one's timeline.
fn flushed_of(node: &BackupNode, kept: &KeptReplica, database: &Database) -> Option<(Timeline, Lsn)> {
    if database.is_following() {
        return node.copy_position(kept, database).map(|copy| (copy.timeline, copy.flushed));
    }
    let ((term, end), present) = kept.instance.flushed_in_term().zip(database.lineage.last())?;
    (term == database.epoch.term() && end > present.start_lsn).then_some((present.timeline, end))
}

impl Shipper {
    pub fn new(node: Arc<BackupNode>, kept: Arc<KeptReplica>) -> Shipper {
        Shipper { node, kept, state: None }
    }

    /// The shipper is shared so that it can [finish](Shipper::finish) after its task.
    pub fn task(shipper: Arc<Mutex<Shipper>>, kept: &KeptReplica) -> TaskFuture {
        Task::new("backup.archive_wal")
            .subject(kept.instance.replica())
            .on_notify("archive", kept.wake.clone())
            .woken_by("every 1s on a standby")
            .backoff(BACKOFF)
            .stuck_after(STUCK_AFTER)
            .repeat(shipper, |shipper| Box::pin(async move { shipper.lock().await.step().await }))
    }

    async fn step(&mut self) -> TaskResult {
        let began = Instant::now();
        let again = |interval: Duration| Ok(NextRun::Within(interval.saturating_sub(began.elapsed())));
        let node = &self.node;
        let kept = &self.kept;
        let is_woken = kept.must_ask.swap(false, Ordering::SeqCst);
        let map = node.map();
        let id = kept.instance.database();
        let me = kept.instance.replica();
        let found = map
            .databases
            .get(&id)
            .filter(|database| database.primary() != Some(me))
            .zip(map.backups.written(id));
        let Some((database, record)) = found else {
            self.state = None;
            return Ok(NextRun::OnTrigger);
        };
        let key = (record.id, database.epoch.data_loss);
        self.state.take_if(|state| state.key != key);
        let state = self.state.get_or_insert_with(|| BranchState::new(key));
        let is_steady = database.is_settled() || database.is_following();
        let Some((timeline, flushed)) = flushed_of(node, kept, database).filter(|_| is_steady) else {
            state.jobs.tickets.clear();
            // A database without its quorum, or a copy that is being built, takes long.
            return again(if state.asked.is_some_and(|at| at.elapsed() < 5 * TICK) { SOON } else { TICK });
        };
        state.enter(kept, database);
        let policy = map.archive_policy(database);
        let mark = kept.roster.lock().follow(key).mark;
        state.must_recheck |= state.jobs.collect();
        let due = mark.map(|mark| {
            state.jobs.due(
                node,
                (database, record, &policy),
                (mark.end, kept.instance.size_bytes()),
                state.has_duty,
            )
        });
        let offer =
            state.jobs.tickets.offer(node.parts.agent.work_queue(), &due.unwrap_or_default(), &kept.wake);
        let is_over = |ms| state.asked.is_none_or(|at| at.elapsed() + SOON > Duration::from_millis(ms));
        let has_work = mark.is_none_or(|mark| mark.end < flushed)
            && (state.has_backlog || is_over(policy.rpo_ms))
            || state.sample.is_some();
        let is_relabelled = state.has_duty && state.label != Some(ArchiveLabel::of(&map, record));
        // A forced failover can take a copy's WAL back. So a base backup is stored only while the lead copy's node
        // confirms that there was none.
        let must_confirm = database.is_following() && state.jobs.doing().is_some();
        if must_confirm {
            state.settled.send_replace(Lsn(0));
        }
        let is_busy = offer.is_some()
            || must_confirm
            || state.jobs.has_news()
            || state.works_without_duty()
            || state.has_failed;
        if !(has_work || is_busy || is_relabelled || is_woken || is_over(QUIET_EVERY_MS.max(policy.rpo_ms))) {
            return again(TICK);
        }
        let doing = state.jobs.doing().or(offer.as_ref().map(|offer| offer.name().to_owned()));
        let Ok(answer) = state.ask(node, kept, database, doing).await else { return again(3 * SOON) };
        let end = flushed.min(answer.quorum_end);
        state.settled.send_modify(|settled| *settled = end.max(*settled));
        if let Some(offer) = offer.filter(|_| answer.has_chore) {
            state.jobs.begin(offer, (node, kept), record, key.1, state.settled.subscribe());
        }
        if answer.mark.is_some_and(|mark| mark.gap > state.tried_gap) {
            state.must_recheck = true;
        }
        if !answer.has_duty && !state.works_without_duty() {
            (state.sample, state.has_failed, state.has_backlog) = (None, false, false);
            return again(TICK);
        }
        let mut tickets = std::mem::take(&mut state.jobs.tickets);
        let is_caught_up = tickets.during(state.round_and_report(node, kept, record, timeline)).await;
        state.jobs.tickets = tickets;
        state.has_backlog = is_caught_up == Ok(false);
        is_caught_up?;
        again(if state.has_backlog || state.sample.is_some() { SOON } else { TICK })
    }

    /// The replica is moved away or its database is dropped. Its data may be the only one with the end of the log.
    pub async fn finish(&mut self) {
        let (map, id) = (self.node.map(), self.kept.instance.database());
        if let Some(state) = &mut self.state {
            state.jobs = Jobs::default();
        }
        if let Some(database) = map.databases.get(&id).filter(|database| database.is_following()) {
            let mut watch = self.node.parts.map.watch();
            let is_back = |map: &Arc<PartitionMap>| {
                map.backups.written(id).is_some()
                    || map.databases.get(&id).is_none_or(|now| !now.is_following())
            };
            tokio::select! {
                _ = timeout(DROP_LIMIT, self.finish_handed_over(&map, database)) => {}
                _ = async { watch.wait_for(is_back).await.is_ok() } => {}
            }
            return;
        }
        let Some(dropped) = map.tenants.dropped.get(&id) else {
            let _ = timeout(HANDOVER_LIMIT, self.hand_over(&map)).await;
            return;
        };
        self.tell_of_late_commits(&map, dropped.at_ms).await;
        // After an undrop the replica needs a new reconciler at once, however long the store takes.
        let mut watch = self.node.parts.map.watch();
        let is_back = |map: &Arc<PartitionMap>| match map.tenants.dropped.get(&id) {
            Some(now) => now.number != dropped.number,
            None => map.database_exists(id),
        };
        tokio::select! {
            _ = timeout(DROP_LIMIT, self.finish_dropped(&map, &dropped.record, dropped.at_ms)) => {}
            _ = async { watch.wait_for(is_back).await.is_ok() } => {}
        }
    }

    /// Replicas that were cut off together commit on until they learn of a drop or of a restore in place.
    async fn tell_of_late_commits(&self, map: &PartitionMap, drop_ms: u64) -> Option<()> {
        let state = self.state.as_ref()?;
        let last = state.archiver.as_ref()?.last_commit();
        let last = last.filter(|last| summary::unix_ms_of(*last) > drop_ms + LATE_COMMIT_MS)?;
        let id = state.key.0.database;
        let name = map.backups.get(state.key.0).map(|record| format!("{}.{}", record.server, record.name))?;
        let reason = format!(
            "the former data of {name} ({id}) was cut off and took commits until {}; UNDROP DATABASE … AS opens it",
            shown(last)
        );
        let event = self.node.event(state.key.0, EventKind::Dropped, &reason);
        timeout(QUICK, self.node.parts.map.propose(Command::Record(event))).await.ok()?.ok().map(drop)
    }

    async fn hand_over(&mut self, map: &PartitionMap) -> Option<()> {
        let (id, state) = (self.kept.instance.database(), self.state.as_mut()?);
        let (database, record) = map.databases.get(&id).zip(map.backups.written(id))?;
        let (timeline, flushed) = flushed_of(&self.node, &self.kept, database)
            .filter(|_| (record.id, database.epoch.data_loss) == state.key)?;
        state.enter(&self.kept, database);
        let answer = state.ask(&self.node, &self.kept, database, None).await.ok()?;
        let end = flushed.min(answer.quorum_end);
        state.settled.send_modify(|settled| *settled = end.max(*settled));
        if answer.mark.is_none_or(|mark| mark.end < end) {
            while !state.round_and_report(&self.node, &self.kept, record, timeline).await.ok()? {}
        }
        Some(())
    }

    /// With k = 1, a voter of the last configuration is a quorum with its primary (safety:archived-prefix).
    async fn finish_dropped(&mut self, map: &PartitionMap, database: &Database, drop_ms: u64) -> Option<()> {
        let me = self.kept.instance.replica();
        let record = map.backups.of(database.id).find(|record| record.awaits(me, drop_ms))?;
        // It acknowledges commits until it stops.
        self.kept.instance.process().wait_for(|process| !process.is_live()).await.ok()?;
        self.store_end(database, (record, drop_ms), flushed_of(&self.node, &self.kept, database)?).await
    }

    /// The database has switched to the other region, and each voter has its WAL up to there. Only while a node runs
    /// release 0.9 does that end the archive.
    async fn finish_handed_over(&mut self, map: &PartitionMap, database: &Database) -> Option<()> {
        let record = map.backups.of(database.id).last()?;
        let ArchiveLife::Ended { at_ms, .. } = record.life else { return None };
        let end = record.handed_over().filter(|_| record.awaits(self.kept.instance.replica(), at_ms))?;
        self.store_end(database, (record, at_ms), end).await
    }

    async fn store_end(
        &mut self,
        database: &Database,
        (record, drop_ms): (&ArchiveRecord, u64),
        (timeline, end): (Timeline, Lsn),
    ) -> Option<()> {
        let (node, kept, me) = (&self.node, &self.kept, self.kept.instance.replica());
        if !record.takes_wal() {
            return None;
        }
        let is_awaited = |record: &&ArchiveRecord| record.awaits(me, drop_ms);
        let key = (record.id, database.epoch.data_loss);
        self.state.take_if(|state| state.key != key);
        let state = self.state.get_or_insert_with(|| BranchState::new(key));
        state.settled.send_replace(end);
        let mut backoff = BACKOFF;
        loop {
            match state.round(node, kept, record, timeline).await {
                Ok((_, false)) => {}
                Ok(_) if tell_of_end(node, kept, key, drop_ms).await.is_some() => return Some(()),
                _ => backoff.wait().await,
            }
            node.map().backups.get(record.id).filter(is_awaited)?;
        }
    }
}

/// No survey follows a drop, so a voter also tells if the log that it has stored no longer follows a base backup.
async fn tell_of_end(
    node: &BackupNode,
    kept: &KeptReplica,
    (id, data_loss): BranchKey,
    drop_ms: u64,
) -> Option<()> {
    // Read before the listing, so that an old listing does not contradict what the other voter has found since.
    let record = node.map().backups.get(id)?.clone();
    if let Some(known) = record.contents.clone().filter(|known| known.data_loss == data_loss) {
        let archive = node.archive_at(&record.place, StoreLane::Urgent).ok()?;
        let (name, keys) = (branch_name(data_loss, record.unique), node.keys_of(&record.place).ok()?);
        let catalogue = archive.open(&name, keys).await.ok()?.catalogue_for_restore().await.ok()?;
        let found = summary::contents(data_loss, &catalogue, &[]);
        if found.base.is_some() != known.base.is_some() {
            let contents = ArchiveContents { base: found.base, gaps: found.gaps, ..known };
            node.note(id, ArchiveNote::Contents(contents), None).await.ok()?;
        }
    }
    node.note(id, ArchiveNote::FinishedFor { voter: kept.instance.replica(), drop_ms }, None).await.ok()
}

impl BranchState {
    async fn ask(
        &mut self,
        node: &BackupNode,
        kept: &KeptReplica,
        database: &Database,
        doing: Option<String>,
    ) -> Result<AssignmentAnswer, String> {
        let (branch, term, replica) = (self.key, database.epoch.term(), kept.instance.replica());
        let (mark, has_sample) = (kept.roster.lock().follow(branch).mark, self.sample.is_some());
        let (question, began) =
            (AssignmentQuestion { branch, term, replica, mark, doing, has_sample }, Instant::now());
        let answer = match node.copy_position(kept, database) {
            Some(copy) => {
                node.ask_primary(database.id, GetCopyAssignment(question, copy.flushed), QUICK).await?
            }
            None => node.ask_primary(database.id, GetAssignment(question), QUICK).await?,
        };
        answer.mark.into_iter().for_each(|mark| kept.roster.lock().follow(branch).learn(mark, unix_ms()));
        (self.asked, self.has_duty, self.sample) =
            (Some(began), answer.has_duty, self.sample.or(answer.sample));
        self.jobs.mark_told();
        kept.upkeep.notify_one();
        Ok(answer)
    }

    /// Whether it has caught up.
    async fn round_and_report(
        &mut self,
        node: &BackupNode,
        kept: &KeptReplica,
        record: &ArchiveRecord,
        timeline: Timeline,
    ) -> Result<bool, String> {
        let sample = self.sample;
        let result = self.round(node, kept, record, timeline).await;
        let proved_ms = sample.filter(|_| result.is_ok() && self.sample.is_none()).map(|(at_ms, _)| at_ms);
        match (&result, std::mem::replace(&mut self.has_failed, result.is_err())) {
            (Err(error), had_failed) => {
                metrics::count_failure("log");
                self.sample = None;
                if !had_failed {
                    tracing::warn!(database = %record.id.database, %error, "the log is not archived; trying again");
                }
            }
            // A store that has failed may have lost something too.
            (Ok(_), true) => self.jobs.want_survey(SurveyReason::Doubt),
            (Ok(_), false) => {}
        }
        let here = || node.map().name_of(node.parts.peers.me());
        let outcome = result
            .as_ref()
            .map(|(mark, _)| *mark)
            .map_err(|error| shortened(&format!("on {}, {error}", here())));
        let report = ReportRound { branch: self.key, outcome, proved_ms };
        // The next question carries the mark too.
        let _ = node.ask_primary(record.id.database, report, QUICK).await;
        kept.upkeep.notify_one();
        result.map(|(_, is_caught_up)| is_caught_up).map_err(|error| shortened(&error.to_string()))
    }

    /// Sends what is settled. Also returns whether that was all.
    async fn round(
        &mut self,
        node: &BackupNode,
        kept: &KeptReplica,
        record: &ArchiveRecord,
        timeline: Timeline,
    ) -> ArchiveResult<(ArchiveMark, bool)> {
        let (label, known) =
            (ArchiveLabel::of(&node.map(), record), kept.roster.lock().follow(self.key).mark);
        if self.label.as_ref().is_some_and(|former| former.place != label.place) {
            (self.archiver, self.own_end) = (None, None);
        }
        let archiver = match &mut self.archiver {
            Some(archiver) if self.label.as_ref() == Some(&label) => archiver,
            Some(archiver) => node.write_label(record, &label, StoreLane::Urgent).await.map(|()| archiver)?,
            none => {
                let open =
                    node.open_for_writing(record, self.key.1, &kept.instance, StoreLane::Urgent).await?;
                none.insert(Archiver::new(
                    open.branch,
                    &kept.instance.paths().wal(),
                    open.redo,
                    TimeDelta::zero(),
                ))
            }
        };
        self.label = Some(label);
        if self.must_recheck {
            archiver.recheck();
        } else if let Some(mark) =
            known.filter(|mark| Some(mark.end) > self.own_end && self.filling.is_none())
        {
            archiver.take_over(mark.keep_from);
            self.own_end = Some(mark.end);
        }
        let end = *self.settled.borrow();
        let sample = self.sample.filter(|(_, reached)| *reached <= end);
        let complete_at = sample.map(|(at_ms, _)| moment((at_ms as i64).saturating_mul(1_000)));
        let done = archiver.advance(FlushedLog { timeline, end, complete_at }).await;
        // The branch's own files are checked, and written again, when it is opened.
        let done = done.inspect_err(|error| {
            if matches!(error, ArchiveError::Missing(_)) {
                (self.archiver, self.own_end) = (None, None);
            }
        })?;
        let gap = done.gap.map(|gap| gap.start).max(known.and_then(|mark| mark.gap));
        if gap > self.tried_gap && (self.must_recheck || gap > known.and_then(|mark| mark.gap)) {
            self.tried_gap = gap;
            self.filling = Some(SurveyReason::Gap);
        } else if self.must_recheck {
            self.filling = self.filling.max(Some(SurveyReason::Rechecked));
        }
        self.must_recheck = false;
        if let Some(reason) = self.filling.take_if(|_| done.is_caught_up) {
            self.jobs.want_survey(reason);
        }
        self.sample.take_if(|_| done.is_caught_up && sample.is_some());
        let end = if done.is_caught_up { end } else { done.keep_from };
        let mark = ArchiveMark { timeline, end, keep_from: done.keep_from, gap, until_ms: 0 };
        self.own_end = self.own_end.max(Some(end));
        let mut roster = kept.roster.lock();
        roster.follow(self.key).learn(mark, unix_ms());
        roster.filling_from = self.filling.map(|_| done.keep_from);
        Ok((mark, done.is_caught_up))
    }
}
