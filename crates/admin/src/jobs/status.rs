//! What `SHOW STATUS` says about jobs. Pure.

use crate::problems::{Problem, ProblemKind, ProblemSubject};
use quorate_model::PartitionMap;

pub fn problems(map: &PartitionMap) -> impl Iterator<Item = Problem> {
    map.running_jobs().map(|job| {
        let id = job.id.to_string();
        let subject = ProblemSubject::Operation(id.clone());
        let kind = job.spec.kind.name().to_owned();
        let problem = match &job.last_error {
            Some(error) => ProblemKind::JobRetrying { id, kind, error: error.message.clone() },
            None => ProblemKind::JobRunning { id, kind, step: job.progress() },
        };
        Problem::new(subject, problem)
    })
}
