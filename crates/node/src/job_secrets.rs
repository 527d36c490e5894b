//! The secrets of running jobs, such as a recovery key. They are held in memory only, never in the map or in a file.

use crate::admin::jobs::JobSecret;
use parking_lot::Mutex;
use quorate_model::PartitionMap;
use quorate_model::jobs::MAX_RUNNING_JOBS;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// A secret arrives before its job, and waits this long for it.
pub const UNCLAIMED_LIFETIME: Duration = Duration::from_secs(60);
const MAX_SECRETS: usize = 2 * MAX_RUNNING_JOBS;

#[derive(Default)]
pub struct HeldJobSecrets {
    /// Each secret with the time of its arrival.
    held: Mutex<BTreeMap<u64, (JobSecret, Instant)>>,
    pub added: Arc<Notify>,
}

impl HeldJobSecrets {
    /// Returns false if there is no room.
    pub fn hold(&self, id: u64, secret: JobSecret) -> bool {
        let mut held = self.held.lock();
        let has_room = held.len() < MAX_SECRETS;
        if has_room {
            held.entry(id).or_insert((secret, Instant::now()));
            self.added.notify_one();
        }
        has_room
    }

    pub fn get(&self, id: u64) -> Option<JobSecret> {
        self.held.lock().get(&id).map(|(secret, _)| secret.clone())
    }

    /// Forgets the secrets of jobs that have ended or never began. Returns whether any secret is left.
    pub fn forget_unused(&self, map: &PartitionMap, now: Instant) -> bool {
        let mut held = self.held.lock();
        held.retain(|id, (_, arrival)| match map.all_jobs().find(|job| job.spec.secret_id == Some(*id)) {
            Some(job) => !job.state.is_over(),
            None => now < *arrival + UNCLAIMED_LIFETIME,
        });
        !held.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_model::jobs::{JobRecord, JobSpec};
    use quorate_model::{Extensible, OperationId, OperationState};

    #[test]
    fn a_secret_lasts_as_long_as_its_job() {
        let mut map = PartitionMap::default();
        for (id, state) in [(1, OperationState::Running), (2, OperationState::Done)] {
            let spec = JobSpec { secret_id: Some(id), ..JobSpec::default() };
            map.jobs.insert(
                OperationId(id),
                Extensible(JobRecord { spec, state, ..JobRecord::default() }).into(),
            );
        }
        let secrets = HeldJobSecrets::default();
        let start = Instant::now();
        assert!((1..=3).all(|id| secrets.hold(id, JobSecret(vec![7]))));
        let held_at = |now| {
            secrets.forget_unused(&map, now);
            [1, 2, 3].map(|id| secrets.get(id).is_some())
        };
        assert_eq!(held_at(start), [true, false, true]);
        assert_eq!(held_at(Instant::now() + UNCLAIMED_LIFETIME), [true, false, false]);
    }
}
