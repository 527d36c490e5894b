//! The job that replaces this cluster's region key while the regions stay paired.
//!
//! Every region accepts the new key before this cluster uses it, and refuses the former one only after a call with the new
//! one. So the link works wherever a rotation stops, and the next rotation cleans up.

use crate::checks::rotation_mark;
use crate::jobs::{JobContext, JobDecision, JobFailure, JobProgram};
use quorate_model::jobs::{JobRecord, JobStep, JobUpdate};
use quorate_model::regions::{RegionCommand, RegionKeyStep};
use quorate_model::{Command, OperationState, PartitionMap, SqlError};
use quorate_reconfig_agent::coordinator::failpoint;
use quorate_transport::region::RegionKey;

pub struct RegionKeyRotation;

#[derive(Debug, PartialEq, Eq)]
pub enum RegionKeyAction {
    Generate,
    /// Has every region accept the next key, and changes to it.
    Use {
        then: JobStep,
    },
    /// Has every region forget the former key.
    Confirm,
}

impl JobProgram for RegionKeyRotation {
    type Action = RegionKeyAction;

    fn next(map: &PartitionMap, job: &JobRecord) -> JobDecision<RegionKeyAction> {
        if job.is_cancelling() {
            return JobUpdate::ended(OperationState::Cancelled).into();
        }
        JobDecision::Act(match (job.step, map.next_region_key.is_some()) {
            // The key is deleted with the last region.
            _ if map.regions.key.is_none() => RegionKeyAction::Confirm,
            (JobStep::RefuseFormerSecret, _) => RegionKeyAction::Confirm,
            (_, false) => RegionKeyAction::Generate,
            // The next key of an abandoned rotation may have leaked with the current one, so it is replaced too.
            (JobStep::Recorded, true) => RegionKeyAction::Use { then: JobStep::Recorded },
            (_, true) => RegionKeyAction::Use { then: JobStep::RefuseFormerSecret },
        })
    }

    async fn act(&self, run: &JobContext<'_>, action: RegionKeyAction) -> Result<JobUpdate, JobFailure> {
        let geo = run
            .context
            .geo()
            .ok_or_else(|| SqlError::unavailable("this node has no link to other regions"))?;
        let command = |step| Command::Region(RegionCommand::RotateKey(step));
        match action {
            RegionKeyAction::Generate => {
                let key = RegionKey::generate().map_err(|error| SqlError::internal(error.to_string()))?;
                let update = JobUpdate::to_step(JobStep::UseSecret);
                run.propose(rotation_mark("region", "ROTATE REGION KEY")).await?;
                run.propose_with(&update, command(RegionKeyStep::Prepare(key))).await?;
                Ok(update)
            }
            RegionKeyAction::Use { then } => {
                let has_tokens = run.context.map().regions.all.values().any(|region| region.0.peer.is_none());
                let step = geo.offer_next_key().await?;
                let update = JobUpdate::to_step(then);
                failpoint::hit("geo", "before", "use_key");
                run.propose_with(&update, command(step)).await?;
                failpoint::hit("geo", "after", "use_key");
                if has_tokens {
                    run.tell(SqlError::notice(
                        "the unused region tokens named the former key, and are revoked",
                    ))
                    .await;
                }
                Ok(update)
            }
            RegionKeyAction::Confirm => {
                geo.confirm_key().await?;
                run.propose(rotation_mark("region", "")).await?;
                Ok(JobUpdate::ended(OperationState::Done))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_model::regions::RegionSecret;

    #[test]
    fn only_a_key_that_this_job_has_generated_is_confirmed() {
        let mut map = PartitionMap::default();
        map.regions.key = Some(RegionSecret("current".into()));
        for (step, has_next_key, expected) in [
            (JobStep::Recorded, true, RegionKeyAction::Use { then: JobStep::Recorded }),
            (JobStep::Recorded, false, RegionKeyAction::Generate),
            (JobStep::UseSecret, false, RegionKeyAction::Generate),
            (JobStep::UseSecret, true, RegionKeyAction::Use { then: JobStep::RefuseFormerSecret }),
            (JobStep::RefuseFormerSecret, false, RegionKeyAction::Confirm),
        ] {
            map.next_region_key = has_next_key.then(|| RegionSecret("next".into()));
            let job = JobRecord { step, ..JobRecord::default() };
            assert_eq!(RegionKeyRotation::next(&map, &job), JobDecision::Act(expected));
        }
    }
}
