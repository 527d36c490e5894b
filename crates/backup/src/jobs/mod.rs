//! A standby's long work for an archive: base backups, proofs and surveys. A database has one at a time.

mod base;
mod proof;
mod survey;
mod tickets;

use crate::context::{BackupNode, KeptReplica, shortened};
use crate::{metrics, schedule};
use futures::FutureExt;
use parking_lot::Mutex;
use quorate_clock::unix_ms;
use quorate_model::backups::settings::ArchivePolicy;
use quorate_model::backups::{ArchiveNote, ArchiveRecord, RequestedJobKind};
use quorate_model::{Database, EventKind, Lsn};
use quorate_tasks::{Backoff, NextRun, Task, WorkKind, report_failure, waiting};
use std::sync::Arc;
use std::time::Duration;
use tickets::{JobOffer, JobTickets};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

/// The rest after an attempt, which grows with each failure. Meanwhile the other standby may try.
const REST: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(3_600));
const PROGRESS_EVERY: Duration = Duration::from_secs(5);
/// The check of one large table, and the listing of a large archive, report no progress.
const STUCK_AFTER: Duration = Duration::from_secs(4 * 3_600);
/// The store is listed at least this often, and retention runs at least this often.
const SURVEY_EVERY: Duration = Duration::from_secs(3_600);
const PRUNE_EVERY: Duration = Duration::from_secs(86_400);
/// Before a gap is told, the other standby has this long to fill it.
const GAP_WAIT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SurveyReason {
    /// What it finds missing, the archiver sends again before it is told.
    Doubt,
    /// The archiver has sent what it could.
    Rechecked,
    Gap,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupJobKind {
    RequestedJob(RequestedJobKind),
    Survey { reason: SurveyReason, prunes: bool },
}

impl BackupJobKind {
    /// Its pause, and the label of its metric.
    fn index(self) -> (usize, &'static str) {
        match self {
            BackupJobKind::RequestedJob(RequestedJobKind::Base) => (0, "base"),
            BackupJobKind::RequestedJob(RequestedJobKind::Proof) => (1, "proof"),
            BackupJobKind::Survey { .. } => (2, "survey"),
        }
    }
}

impl JobOffer<BackupJobKind> {
    pub fn name(&self) -> &'static str {
        ["base backup", "proof", "survey"][self.job.index().0]
    }
}

/// What a job works with.
struct JobRun {
    node: Arc<BackupNode>,
    kept: Arc<KeptReplica>,
    record: ArchiveRecord,
    data_loss: u64,
    settled: watch::Receiver<Lsn>,
    progress: Arc<Mutex<String>>,
    stop: CancellationToken,
}

struct RunningChore {
    kind: BackupJobKind,
    /// True if the archiver should list the store again.
    result: oneshot::Receiver<Result<bool, String>>,
    progress: Arc<Mutex<String>>,
    _stop: DropGuard,
}

/// Dropping it stops what runs.
#[derive(Default)]
pub struct Jobs {
    running: Option<RunningChore>,
    pub tickets: JobTickets,
    /// The primary's node has yet to hear that one has ended.
    has_ended: bool,
    /// For each kind: the failures in a row, and when the last attempt ended.
    attempts: [Option<(u32, Instant)>; 3],
    /// For each kind: keeps the task of a failed attempt listed, with its error, until the next attempt.
    listed: [Option<DropGuard>; 3],
    /// The log did not reach the store, as the map last said.
    was_failing: bool,
    survey: Option<(SurveyReason, Instant)>,
    /// The last routine survey, and the last one that pruned.
    routine: Option<(Instant, Option<Instant>)>,
}

impl Jobs {
    pub fn want_survey(&mut self, reason: SurveyReason) {
        let wait = if reason == SurveyReason::Gap { GAP_WAIT } else { Duration::ZERO };
        self.survey = self.survey.max(Some((reason, Instant::now() + wait)));
        // A proof may take hours, and a gap lasts until it is surveyed.
        let is_in_the_way = |running: &mut RunningChore| {
            reason == SurveyReason::Gap
                && running.kind == BackupJobKind::RequestedJob(RequestedJobKind::Proof)
        };
        self.has_ended |= self.running.take_if(is_in_the_way).is_some();
    }

    pub fn doing(&self) -> Option<String> {
        self.running.as_ref().map(|running| running.progress.lock().clone())
    }

    pub fn has_news(&self) -> bool {
        self.running.is_some() || self.has_ended
    }

    pub fn mark_told(&mut self) {
        self.has_ended = false;
    }

    /// Takes the result of a job that has ended. True if the archiver should list the store again.
    pub fn collect(&mut self) -> bool {
        let Some(running) = &mut self.running else { return false };
        let result = match running.result.try_recv() {
            Ok(result) => result,
            Err(oneshot::error::TryRecvError::Empty) => return false,
            Err(oneshot::error::TryRecvError::Closed) => Err("the job panicked".to_owned()),
        };
        let kind = running.kind;
        self.running = None;
        let (index, work) = kind.index();
        let failures = self.attempts[index].map_or(0, |(failures, _)| failures);
        self.attempts[index] = Some((if result.is_ok() { 0 } else { failures + 1 }, Instant::now()));
        self.has_ended = true;
        if let Err(error) = &result {
            tracing::warn!(work, error, "an archive's work failed, and is tried again later");
            metrics::count_failure(work);
            if let BackupJobKind::Survey { reason, .. } = kind {
                self.want_survey(reason);
            }
        }
        result.unwrap_or(false)
    }

    fn has_rested(&self, kind: BackupJobKind) -> bool {
        self.attempts[kind.index().0]
            .is_none_or(|(failures, at)| at.elapsed() >= REST.delay_after(failures + 1))
    }

    /// The jobs to begin, the most urgent first.
    /// `end` is how far the log is archived, and `size_bytes` the size of the data.
    pub fn due(
        &mut self,
        node: &BackupNode,
        about @ (database, record, policy): (&Database, &ArchiveRecord, &ArchivePolicy<'_>),
        (end, size_bytes): (Lsn, u64),
        has_duty: bool,
    ) -> Vec<(BackupJobKind, WorkKind)> {
        // The pauses have grown while the store was away.
        if std::mem::replace(&mut self.was_failing, record.is_failing) && !record.is_failing {
            self.attempts = Default::default();
        }
        if self.running.is_some() {
            return Vec::new();
        }
        let period = |longest: Duration| longest.min(Duration::from_millis(policy.keep_ms / 4));
        let (surveyed, pruned) = *self.routine.get_or_insert((Instant::now(), None));
        let prunes = pruned.is_none_or(|at| at.elapsed() >= period(PRUNE_EVERY));
        // A database that sleeps is rarely awake for a whole period.
        let is_due = surveyed.elapsed() >= period(SURVEY_EVERY)
            || pruned.is_none() && node.map().is_in_routine(database);
        let routine = (has_duty && is_due).then_some((SurveyReason::Doubt, prunes));
        let wanted = self.survey.filter(|(_, at)| *at <= Instant::now()).map(|(reason, _)| (reason, false));
        let survey = wanted.or(routine).map(|(reason, prunes)| BackupJobKind::Survey { reason, prunes });
        let requested = [RequestedJobKind::Base, RequestedJobKind::Proof].into_iter().filter(|kind| {
            schedule::is_due(*kind, about, (end, size_bytes), unix_ms())
                && (record.is_asked_for(*kind) || self.has_rested(BackupJobKind::RequestedJob(*kind)))
        });
        let is_gap = matches!(wanted, Some((SurveyReason::Gap, _)));
        let due = survey
            .filter(|kind| is_gap || self.has_rested(*kind))
            .into_iter()
            .chain(requested.map(BackupJobKind::RequestedJob));
        let has_base = record.contents_of(database).is_some_and(|contents| contents.base.is_some());
        let work_of = |kind| match kind {
            BackupJobKind::Survey { .. } => WorkKind::Survey,
            BackupJobKind::RequestedJob(RequestedJobKind::Proof) => WorkKind::Proof,
            BackupJobKind::RequestedJob(RequestedJobKind::Base)
                if has_base && !schedule::is_base_damaged(record) =>
            {
                WorkKind::Backup
            }
            BackupJobKind::RequestedJob(RequestedJobKind::Base) => WorkKind::FirstBackup,
        };
        due.map(|kind| (kind, work_of(kind))).collect()
    }

    pub fn begin(
        &mut self,
        offer: JobOffer<BackupJobKind>,
        (node, kept): (&Arc<BackupNode>, &Arc<KeptReplica>),
        record: &ArchiveRecord,
        data_loss: u64,
        settled: watch::Receiver<Lsn>,
    ) {
        let progress = Arc::new(Mutex::new(offer.name().to_owned()));
        let stop = node.stop.child_token();
        let JobOffer { job: kind, place } = offer;
        if let BackupJobKind::Survey { prunes, .. } = kind {
            let (now, pruned) = (Instant::now(), self.routine.and_then(|(_, pruned)| pruned));
            // Doubts must not put retention off.
            if self.survey.take_if(|(_, at)| *at <= now).is_none() {
                self.routine = Some((now, prunes.then_some(now).or(pruned)));
            }
        }
        let run = JobRun {
            node: node.clone(),
            kept: kept.clone(),
            record: record.clone(),
            data_loss,
            settled,
            progress: progress.clone(),
            stop: stop.clone(),
        };
        let (send_result, result) = oneshot::channel();
        let superseded = node.stop.child_token();
        self.listed[kind.index().0] = Some(superseded.clone().drop_guard());
        let job = async move {
            let outcome = run.reporting_progress(kind).await;
            let error = outcome.as_ref().err().cloned();
            let _ = send_result.send(outcome);
            drop(place);
            drop(run);
            if let Some(error) = error {
                // A task with one failure never counts as failing, so status gets no second alarm.
                report_failure(error);
                waiting("the next attempt", superseded.cancelled()).await;
            }
        };
        // The task makes one attempt. The next one goes through the queue again, perhaps on the other standby.
        Task::new(["backup.base", "backup.proof", "backup.survey"][kind.index().0])
            .subject(kept.instance.replica())
            .woken_by("work queue")
            .stuck_after(STUCK_AFTER)
            .repeat(Some(job.boxed()), |job| {
                Box::pin(futures::future::OptionFuture::from(job.take()).map(|_| Ok(NextRun::Never)))
            })
            .spawn_on(&node.patient);
        self.running = Some(RunningChore { kind, result, progress, _stop: stop.drop_guard() });
    }
}

impl JobRun {
    async fn reporting_progress(&self, kind: BackupJobKind) -> Result<bool, String> {
        let mut job = std::pin::pin!(self.carry_out(kind));
        loop {
            let before = self.progress.lock().clone();
            if let Ok(result) = timeout(PROGRESS_EVERY, &mut job).await {
                return result;
            }
            if *self.progress.lock() != before {
                quorate_tasks::progress();
            }
        }
    }

    /// Whether the cluster key was rotated during the job. A failure then says nothing about the archive.
    async fn has_outdated_keys(&self) -> bool {
        // Another node may have used a new key that this node's map still lacks.
        let _ = self.node.parts.map.read_barrier().await;
        let map = self.node.map();
        map.backups.get(self.record.id).is_some_and(|now| now.place.keys != self.record.place.keys)
    }

    /// One that is stopped leaves no note, so another standby takes it up.
    async fn carry_out(&self, kind: BackupJobKind) -> Result<bool, String> {
        let (kind, result) = match kind {
            BackupJobKind::Survey { reason, prunes } => {
                return self.stop.run_until_cancelled(self.survey(reason, prunes)).await.unwrap_or(Ok(false));
            }
            BackupJobKind::RequestedJob(kind @ RequestedJobKind::Base) => {
                (kind, self.stop.run_until_cancelled(self.take_base()).await.flatten())
            }
            BackupJobKind::RequestedJob(kind @ RequestedJobKind::Proof) => (kind, self.prove().await),
        };
        let Some(result) = result else { return Ok(false) };
        if result.is_err() && self.has_outdated_keys().await {
            return Ok(false);
        }
        let here = self.node.map().name_of(self.node.parts.peers.me());
        let (requested, error) = (
            self.record.requested(kind),
            result.as_ref().err().map(|error| shortened(&format!("on {here}, {error}"))),
        );
        // The same trouble is told once.
        if requested.asked > requested.answered || requested.error.is_some() != error.is_some() {
            let what = if kind == RequestedJobKind::Base {
                "a base backup failed"
            } else {
                "the restore test could not run"
            };
            let event = error.as_ref().filter(|_| requested.error.is_none());
            let event = event.map(|error| (EventKind::BackupFailed, format!("{what} {error}")));
            self.node
                .note(self.record.id, ArchiveNote::Attempt { kind, asked: requested.asked, error }, event)
                .await?;
        }
        result
    }
}
