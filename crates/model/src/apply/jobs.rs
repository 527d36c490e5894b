//! The commands that begin, claim, advance and cancel jobs.

use crate::jobs::{JobCommand, JobRecord, JobSpec, MAX_ENDED_JOBS, MAX_JOB_ITEMS, MAX_RUNNING_JOBS};
use crate::{CommandError, CommandResult, Extensible, OperationId, OperationState, PartitionMap};
use std::cmp::Reverse;

impl PartitionMap {
    pub(super) fn apply_job(&mut self, command: JobCommand) -> Result<CommandResult, CommandError> {
        match command {
            JobCommand::Begin { spec, now_ms } => self.begin_job(spec.0, now_ms).map(CommandResult::Job),
            JobCommand::Claim { last, owner, now_ms } => {
                self.job_in_attempt(last)?;
                let job = self.job_mut(last.job)?;
                job.attempt += 1;
                job.owner = Some(owner);
                job.updated_ms = now_ms;
                Ok(CommandResult::Attempt(job.attempt))
            }
            JobCommand::Advance { by, update, now_ms } => {
                let Extensible(update) = *update;
                let items = &self.job_in_attempt(by)?.items;
                let added = update.items.keys().filter(|name| !items.contains_key(*name)).count();
                if items.len() + added > MAX_JOB_ITEMS {
                    let reason = format!("a job covers at most {MAX_JOB_ITEMS} databases");
                    return Err(CommandError::LimitReached(reason));
                }
                let job = self.job_mut(by.job)?;
                job.advance(update, now_ms);
                if job.state.is_over() {
                    self.forget_old_jobs(by.job);
                }
                Ok(CommandResult::Done)
            }
            JobCommand::Check(by) => self.job_in_attempt(by).map(|_| CommandResult::Done),
        }
    }

    fn job_mut(&mut self, id: OperationId) -> Result<&mut JobRecord, CommandError> {
        let stored: &mut Extensible<JobRecord> =
            self.jobs.get_mut(&id).ok_or(CommandError::NoSuchOperation(id))?;
        Ok(&mut stored.0)
    }

    fn begin_job(&mut self, spec: JobSpec, now_ms: u64) -> Result<OperationId, CommandError> {
        if let Some(id) = self.repeated_job(spec.key.as_deref(), &spec.kind)? {
            return Ok(id);
        }
        if let Some(other) = self.conflicting_job(&spec.kind) {
            return Err(CommandError::Busy(other.id));
        }
        if self.running_jobs().count() >= MAX_RUNNING_JOBS {
            let reason = format!("at most {MAX_RUNNING_JOBS} jobs run at once; wait until one has ended");
            return Err(CommandError::LimitReached(reason));
        }
        let id = OperationId(self.next_id());
        let job = JobRecord { id, spec, started_ms: now_ms, updated_ms: now_ms, ..JobRecord::default() };
        self.jobs.insert(id, Extensible(job).into());
        Ok(id)
    }

    pub(super) fn cancel_job(
        &mut self,
        id: OperationId,
        because: Option<String>,
        now_ms: u64,
    ) -> Result<CommandResult, CommandError> {
        let job = self.job_mut(id)?;
        // The admin gives up the databases that are missing. The job keeps its error.
        if job.is_failed_restore() {
            job.state = OperationState::Cancelled;
            job.updated_ms = now_ms;
            return Ok(CommandResult::Job(id));
        }
        if job.state != OperationState::Running {
            let reason =
                if job.is_cancelling() { "it is being cancelled already" } else { "it has already ended" };
            return Err(CommandError::NotCancellable { operation: id, reason: reason.to_owned() });
        }
        job.state = OperationState::Cancelling { because };
        job.failures = 0;
        job.updated_ms = now_ms;
        Ok(CommandResult::Job(id))
    }

    /// The job that has just ended stays whatever the clocks say, because its client has yet to read the result.
    /// Half-done jobs are forgotten last, because the cluster's status depends on their records.
    fn forget_old_jobs(&mut self, just_ended: OperationId) {
        let mut ended = Vec::from_iter(self.all_jobs().filter(|job| job.state.is_over()));
        ended.sort_by_cached_key(|job| {
            Reverse((job.id == just_ended, self.is_half_done(job), job.updated_ms, job.id))
        });
        let mut items = 0;
        let mut forgotten = Vec::new();
        for (newer, job) in ended.into_iter().enumerate() {
            items += job.items.len();
            if newer >= MAX_ENDED_JOBS || items > MAX_JOB_ITEMS {
                forgotten.push(job.id);
            }
        }
        self.jobs.retain(|id, _| !forgotten.contains(id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::{JobAttempt, JobItem, JobKind, JobStep, JobUpdate, MAX_JOB_NOTICES, StoreRestore};
    use crate::{Command, NodeId, SqlError};

    fn begin(map: &mut PartitionMap, kind: JobKind, key: Option<&str>) -> Result<OperationId, CommandError> {
        map.begin_job(JobSpec { kind, key: key.map(str::to_owned), ..JobSpec::default() }, 0)
    }

    fn end(job: OperationId, attempt: u32) -> Command {
        let update = Box::new(Extensible(JobUpdate::ended(OperationState::Done)));
        Command::Job(JobCommand::Advance { by: JobAttempt { job, attempt }, update, now_ms: 0 })
    }

    #[test]
    fn a_deposed_leader_neither_advances_a_job_nor_acts_for_it() {
        let mut map = PartitionMap::default();
        let job = begin(&mut map, JobKind::RotateClusterKey, None).unwrap();
        let claim = |attempt| {
            Command::Job(JobCommand::Claim { last: JobAttempt { job, attempt }, owner: NodeId(1), now_ms: 0 })
        };
        map.apply(claim(0)).unwrap();
        map.apply(claim(1)).unwrap();
        let before = map.clone();
        let change = Command::SetClusterSettings([("a".to_owned(), "b".to_owned())].into());
        let check = Command::Job(JobCommand::Check(JobAttempt { job, attempt: 1 }));
        for late in [claim(1), end(job, 1), Command::Atomic(vec![check, change])] {
            assert!(late.objection_to(NodeId(1), false).is_some());
            assert_eq!(map.apply(late), Err(CommandError::Superseded { operation: job, attempt: 2 }));
        }
        assert_eq!(map, before);
        map.apply(end(job, 2)).unwrap();
        assert!(map.apply(end(job, 2)).is_err() && map.cancel_job(job, None, 0).is_err());
    }

    #[test]
    fn a_key_begins_one_job_and_no_operation() {
        let mut map = PartitionMap::default();
        let job = begin(&mut map, JobKind::RotateClusterKey, Some("k")).unwrap();
        assert_eq!(begin(&mut map, JobKind::RotateClusterKey, None), Err(CommandError::Busy(job)));
        map.apply(end(job, 0)).unwrap();
        assert_eq!(begin(&mut map, JobKind::RotateClusterKey, Some("k")), Ok(job));
        let taken = CommandError::KeyTaken { key: "k".into(), operation: job };
        assert_eq!(begin(&mut map, JobKind::RotateRegionKey, Some("k")), Err(taken.clone()));
        let command = Box::new(Command::DropDatabase { server: "s".into(), name: "d".into(), now_ms: 0 });
        assert_eq!(map.apply(Command::Keyed { key: "k".into(), command }), Err(taken));
    }

    #[test]
    fn the_history_is_bounded_and_keeps_a_long_job_that_has_just_ended() {
        let mut map = PartitionMap::default();
        let long = begin(&mut map, JobKind::RotateRegionKey, None).unwrap();
        for _ in 0..2 * MAX_ENDED_JOBS {
            let job = begin(&mut map, JobKind::RotateClusterKey, None).unwrap();
            map.apply(end(job, 0)).unwrap();
        }
        map.apply(end(long, 0)).unwrap();
        assert_eq!(map.jobs.len(), MAX_ENDED_JOBS);
        assert!(map.job(long).is_some());
    }

    #[test]
    fn the_history_keeps_half_done_jobs() {
        for (kind, step) in [
            (JobKind::RotateAdminPassword, JobStep::UseSecret),
            (JobKind::Restore(StoreRestore::default()), JobStep::RestoreDatabases),
        ] {
            let mut map = PartitionMap::default();
            let failed = begin(&mut map, kind, None).unwrap();
            let items = [("shop.app".to_owned(), JobItem::default())].into();
            let update =
                JobUpdate { step: Some(step), items, ..JobUpdate::failed(SqlError::io("n3 is down")) };
            map.job_mut(failed).unwrap().advance(update, 0);
            for _ in 0..2 * MAX_ENDED_JOBS {
                let job = begin(&mut map, JobKind::RotateClusterKey, None).unwrap();
                map.apply(end(job, 0)).unwrap();
            }
            assert_eq!(map.jobs.len(), MAX_ENDED_JOBS);
            assert!(map.job(failed).is_some());
        }
    }

    #[test]
    fn a_job_keeps_its_latest_notices() {
        let mut job = JobRecord::default();
        let notices = Vec::from_iter((0..1_000).map(|number| SqlError::warning(number.to_string())));
        job.advance(JobUpdate { notices: notices.clone(), ..JobUpdate::default() }, 0);
        assert_eq!(Vec::from_iter(job.notices_after(998)), notices[998..]);
        assert_eq!(job.notices_after(0).count(), MAX_JOB_NOTICES);
    }
}
