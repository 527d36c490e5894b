//! A proof: the last base backup and all log behind it are restored, started and checked.

use super::JobRun;
use crate::context::shortened;
use crate::restoring::StoredCopy;
use crate::summary::note_of;
use quorate_archive::archive::branch_name;
use quorate_clock::unix_ms;
use quorate_model::EventKind;
use quorate_model::backups::{ArchiveNote, BackupProof};
use quorate_reconfig_agent::instance::InstanceError;

/// Less log than this says more of PostgreSQL's start than of its replay.
const MEASURABLE_LOG_BYTES: u64 = 64 << 20;

impl JobRun {
    /// `None` if it was stopped. An error says that no verdict was reached; a backup that fails is a verdict.
    pub(super) async fn prove(&self) -> Option<Result<bool, String>> {
        let (record, branch) = (&self.record, branch_name(self.data_loss, self.record.unique));
        let noted = record.contents.as_ref()?.base?;
        let copy =
            StoredCopy::for_proof(self.node.clone(), record.place.clone(), branch, self.progress.clone());
        let proved = self.kept.instance.prove(&copy, &self.stop).await?;
        let outcome = copy.outcome();
        let (restore_ms, failure) = match proved {
            Ok(proved) => (proved.restore.as_millis() as u64, outcome.passed_over),
            Err(error) if outcome.is_inconclusive => return Some(Err(error.to_string())),
            Err(error @ (InstanceError::NotRestored(_) | InstanceError::Exited(_))) => {
                (0, Some(error.to_string()))
            }
            // Classes XX and 58 are corruption and files that cannot be read.
            Err(InstanceError::Sql { sqlstate, message, .. })
                if ["XX", "58"].iter().any(|class| sqlstate.starts_with(class)) =>
            {
                (0, Some(message))
            }
            Err(error) => return Some(Err(error.to_string())),
        };
        if failure.is_some() && self.has_outdated_keys().await {
            return None;
        }
        let measured =
            outcome.replay.filter(|(bytes, _)| *bytes >= MEASURABLE_LOG_BYTES && failure.is_none());
        let replay_rate = measured.map(|(bytes, took)| (bytes as f64 / took.as_secs_f64().max(0.001)) as u64);
        let proof = BackupProof {
            at_ms: unix_ms(),
            // A failure calls for a new base, whichever was tried.
            base: outcome.base.map(note_of).filter(|_| failure.is_none()).unwrap_or(noted),
            restore_ms,
            bytes: outcome.bytes,
            replay_rate: replay_rate.or(record.proof.as_ref().and_then(|proof| proof.replay_rate)),
            failure: failure.as_deref().map(shortened),
        };
        if failure.is_some() {
            crate::metrics::count_failure("proof");
        }
        tracing::info!(database = %record.id.database, restore_ms, ?failure, "a proof has ended");
        let event = failure.map(|why| {
            (EventKind::BackupFailed, format!("the restore test failed, so a new base backup follows: {why}"))
        });
        Some(self.node.note(record.id, ArchiveNote::Proof(proof), event).await.map(|()| false))
    }
}
