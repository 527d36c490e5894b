//! Finds jobs in the map.

use crate::jobs::{JobAttempt, JobKind, JobRecord};
use crate::{CommandError, Extensible, OperationId, PartitionMap};

fn record(stored: &Extensible<JobRecord>) -> &JobRecord {
    &stored.0
}

impl PartitionMap {
    pub fn job(&self, id: OperationId) -> Option<&JobRecord> {
        self.jobs.get(&id).map(|stored| record(stored))
    }

    pub fn all_jobs(&self) -> impl Iterator<Item = &JobRecord> {
        self.jobs.values().map(|stored| record(stored))
    }

    pub fn running_jobs(&self) -> impl Iterator<Item = &JobRecord> {
        self.all_jobs().filter(|job| !job.state.is_over())
    }

    /// The running job that a new one of this kind must wait for.
    pub fn conflicting_job(&self, kind: &JobKind) -> Option<&JobRecord> {
        self.running_jobs().find(|job| job.spec.kind.conflicts_with(kind))
    }

    pub fn job_keyed(&self, key: &str) -> Option<&JobRecord> {
        self.all_jobs().find(|job| job.spec.key.as_deref() == Some(key))
    }

    /// The job that the same statement has begun with this key. Any other use of the key is an error.
    pub fn repeated_job(
        &self,
        key: Option<&str>,
        kind: &JobKind,
    ) -> Result<Option<OperationId>, CommandError> {
        let Some(key) = key else { return Ok(None) };
        let holder = match self.job_keyed(key) {
            Some(job) if job.spec.kind.repeats(kind) => return Ok(Some(job.id)),
            Some(job) => Some(job.id),
            None => self.operation_keyed(key).map(|operation| operation.id),
        };
        holder.map_or(Ok(None), |operation| Err(CommandError::KeyTaken { key: key.to_owned(), operation }))
    }

    /// The job, if it still runs in this attempt (safety:steps-once).
    pub fn job_in_attempt(&self, by: JobAttempt) -> Result<&JobRecord, CommandError> {
        let job = self.job(by.job).ok_or(CommandError::NoSuchOperation(by.job))?;
        if job.state.is_over() || job.attempt != by.attempt {
            return Err(CommandError::Superseded { operation: job.id, attempt: job.attempt });
        }
        Ok(job)
    }
}
