//! A standby's long work for an archive: base backups, proofs and surveys. A database has one at a time.

mod base;
mod proof;
mod survey;

use crate::context::{BackupNode, KeptReplica, shortened};
use crate::{metrics, schedule};
use parking_lot::Mutex;
use quorate_clock::unix_ms;
use quorate_model::backups::settings::ArchivePolicy;
use quorate_model::backups::{ArchiveNote, ArchiveRecord, RequestedJobKind};
use quorate_model::{Database, EventKind, Lsn};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

/// After a failure; it doubles. Meanwhile the other standby may try.
const FIRST_PAUSE: Duration = Duration::from_secs(2);
const LONGEST_PAUSE: Duration = Duration::from_secs(3_600);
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
enum JobKind {
    RequestedJob(RequestedJobKind),
    Survey { reason: SurveyReason, prunes: bool },
}

/// A job that is due, with this node's turn for it.
pub struct JobOffer(JobKind, OwnedSemaphorePermit);

impl JobKind {
    /// Its pause, and the label of its metric.
    fn index(self) -> (usize, &'static str) {
        match self {
            JobKind::RequestedJob(RequestedJobKind::Base) => (0, "base"),
            JobKind::RequestedJob(RequestedJobKind::Proof) => (1, "proof"),
            JobKind::Survey { .. } => (2, "survey"),
        }
    }
}

impl JobOffer {
    pub fn name(&self) -> &'static str {
        ["base backup", "proof", "survey"][self.0.index().0]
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
    kind: JobKind,
    /// True if the archiver should list the store again.
    task: JoinHandle<Result<bool, String>>,
    progress: Arc<Mutex<String>>,
    _stop: DropGuard,
}

/// Dropping it stops what runs.
#[derive(Default)]
pub struct Jobs {
    running: Option<RunningChore>,
    /// The primary's node has yet to hear that one has ended.
    has_ended: bool,
    /// For each kind: the failures in a row, and when the last attempt ended.
    attempts: [Option<(u32, Instant)>; 3],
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
            reason == SurveyReason::Gap && running.kind == JobKind::RequestedJob(RequestedJobKind::Proof)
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
    pub async fn collect(&mut self) -> bool {
        let Some(RunningChore { kind, task, .. }) =
            self.running.take_if(|running| running.task.is_finished())
        else {
            return false;
        };
        let (result, (index, work)) =
            (task.await.unwrap_or_else(|error| Err(error.to_string())), kind.index());
        let failures = self.attempts[index].map_or(0, |(failures, _)| failures);
        self.attempts[index] = Some((if result.is_ok() { 0 } else { failures + 1 }, Instant::now()));
        self.has_ended = true;
        if let Err(error) = &result {
            tracing::warn!(work, error, "an archive's work failed, and is tried again later");
            metrics::count_failure(work);
            if let JobKind::Survey { reason, .. } = kind {
                self.want_survey(reason);
            }
        }
        result.unwrap_or(false)
    }

    fn has_rested(&self, kind: JobKind) -> bool {
        self.attempts[kind.index().0].is_none_or(|(failures, at)| {
            at.elapsed() >= FIRST_PAUSE.saturating_mul(1 << failures.min(16)).min(LONGEST_PAUSE)
        })
    }

    /// `end` is how far the log is archived, and `size_bytes` the size of the data.
    pub fn offer(
        &mut self,
        node: &BackupNode,
        about @ (database, record, policy): (&Database, &ArchiveRecord, &ArchivePolicy<'_>),
        (end, size_bytes): (Lsn, u64),
        has_duty: bool,
    ) -> Option<JobOffer> {
        // The pauses have grown while the store was away.
        if std::mem::replace(&mut self.was_failing, record.is_failing) && !record.is_failing {
            self.attempts = Default::default();
        }
        if self.running.is_some() {
            return None;
        }
        let period = |longest: Duration| longest.min(Duration::from_millis(policy.keep_ms / 4));
        let (surveyed, pruned) = *self.routine.get_or_insert((Instant::now(), None));
        let prunes = pruned.is_none_or(|at| at.elapsed() >= period(PRUNE_EVERY));
        // A database that sleeps is rarely awake for a whole period.
        let is_due = surveyed.elapsed() >= period(SURVEY_EVERY)
            || pruned.is_none() && node.map().is_in_routine(database);
        let routine = (has_duty && is_due).then_some((SurveyReason::Doubt, prunes));
        let wanted = self.survey.filter(|(_, at)| *at <= Instant::now()).map(|(reason, _)| (reason, false));
        let survey = wanted.or(routine).map(|(reason, prunes)| JobKind::Survey { reason, prunes });
        let requested = [RequestedJobKind::Base, RequestedJobKind::Proof].into_iter().filter(|kind| {
            schedule::is_due(*kind, about, (end, size_bytes), unix_ms())
                && (record.is_asked_for(*kind) || self.has_rested(JobKind::RequestedJob(*kind)))
        });
        let is_gap = matches!(wanted, Some((SurveyReason::Gap, _)));
        let mut due = survey
            .filter(|kind| is_gap || self.has_rested(*kind))
            .into_iter()
            .chain(requested.map(JobKind::RequestedJob));
        let has_base = record.contents_of(database).is_some_and(|contents| contents.base.is_some());
        let base_turns = if has_base && !schedule::is_base_damaged(record) {
            &node.base_turn
        } else {
            &node.first_base_turns
        };
        due.find_map(|kind| {
            let turns = [base_turns, &node.proof_turn, &node.survey_turns][kind.index().0];
            Some(JobOffer(kind, turns.clone().try_acquire_owned().ok()?))
        })
    }

    pub fn begin(
        &mut self,
        offer: JobOffer,
        (node, kept): (&Arc<BackupNode>, &Arc<KeptReplica>),
        record: &ArchiveRecord,
        data_loss: u64,
        settled: watch::Receiver<Lsn>,
    ) {
        let (progress, stop) = (Arc::new(Mutex::new(offer.name().to_owned())), node.stop.child_token());
        let JobOffer(kind, turn) = offer;
        if let JobKind::Survey { prunes, .. } = kind {
            let (now, pruned) = (Instant::now(), self.routine.and_then(|(_, pruned)| pruned));
            // Doubts must not put retention off.
            if self.survey.take_if(|(_, at)| *at <= now).is_none() {
                self.routine = Some((now, prunes.then_some(now).or(pruned)));
            }
        }
        let (node, kept, record) = (node.clone(), kept.clone(), record.clone());
        let runtime = node.patient.clone();
        let run =
            JobRun { node, kept, record, data_loss, settled, progress: progress.clone(), stop: stop.clone() };
        let task = runtime.spawn(async move {
            let result = run.carry_out(kind).await;
            drop(turn);
            result
        });
        self.running = Some(RunningChore { kind, task, progress, _stop: stop.drop_guard() });
    }
}

impl JobRun {
    /// One that is stopped leaves no note, so another standby takes it up.
    async fn carry_out(&self, kind: JobKind) -> Result<bool, String> {
        let (kind, result) = match kind {
            JobKind::Survey { reason, prunes } => {
                return self.stop.run_until_cancelled(self.survey(reason, prunes)).await.unwrap_or(Ok(false));
            }
            JobKind::RequestedJob(kind @ RequestedJobKind::Base) => {
                (kind, self.stop.run_until_cancelled(self.take_base()).await.flatten())
            }
            JobKind::RequestedJob(kind @ RequestedJobKind::Proof) => (kind, self.prove().await),
        };
        let Some(result) = result else { return Ok(false) };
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
                "no proof could be made"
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
