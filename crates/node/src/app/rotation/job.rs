//! The steps of a rotation, and what each asks of the nodes.

use crate::admin::checks::rotation_mark;
use crate::admin::jobs::{JobContext, JobDecision, JobFailure, JobProgram};
use crate::app::requests::order_secret_step;
use crate::enrolment::certificates::key_holders;
use crate::enrolment::link::EnrolmentLink;
use crate::rotation::steps::{SecretFile, SecretStep, SecretsStatus};
use quorate_model::jobs::{JobAttempt, JobKind, JobRecord, JobStep, JobUpdate};
use quorate_model::{Command, NodeId, OperationState, PartitionMap, SqlError};
use quorate_partition_map::MapHandle;
use quorate_transport::Peers;
use quorate_transport::authority::{Authority, SigningRequest};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// Messages and proposals from before a step get this long to arrive.
const SETTLE: Duration = Duration::from_secs(1);

pub type NodeStatuses = BTreeMap<NodeId, SecretsStatus>;

pub struct SecretRotation {
    pub map: MapHandle,
    pub peers: Arc<Peers>,
    pub link: EnrolmentLink,
}

fn steps_of(kind: &JobKind) -> &'static [JobStep] {
    use JobStep::*;
    match kind {
        JobKind::RotateClusterKey => &[Recorded, AcceptSecret, UseSecret, RefuseFormerSecret, CleanUp],
        JobKind::PrepareCa { .. } => &[Recorded, AcceptSecret],
        JobKind::RotateCa { .. } => {
            &[Recorded, AcceptSecret, ReplaceCaKey, UseSecret, RefuseFormerSecret, CleanUp]
        }
        _ => &[Recorded, UseSecret],
    }
}

pub fn file_of(kind: &JobKind) -> SecretFile {
    match kind {
        JobKind::RotateClusterKey => SecretFile::ClusterKey,
        JobKind::PrepareCa { .. } | JobKind::RotateCa { .. } => SecretFile::Ca,
        _ => SecretFile::Password,
    }
}

pub fn stopped(error: impl std::fmt::Display) -> SqlError {
    SqlError::io(format!("the rotation has stopped: {error}"))
        .hint("The cluster works meanwhile. Begin the rotation again.")
}

impl JobProgram for SecretRotation {
    type Action = JobStep;

    fn next(map: &PartitionMap, job: &JobRecord) -> JobDecision<JobStep> {
        if job.is_cancelling() {
            return JobUpdate::ended(OperationState::Cancelled).into();
        }
        // A node that has restarted or joined lacks the earlier steps. Repeating them changes nothing on the others.
        let starts_over = job.last_error.is_some() || !map.nodes.keys().eq(&job.nodes);
        JobDecision::Act(if starts_over { JobStep::Recorded } else { job.step })
    }

    async fn act(&self, run: &JobContext<'_>, step: JobStep) -> Result<JobUpdate, JobFailure> {
        let spec = &run.job.spec;
        let secret = run.secret().await?.map(|secret| secret.0).unwrap_or_default();
        let mut nodes = match step {
            JobStep::Recorded => Vec::from_iter(self.map.last_known().nodes.keys().copied()),
            _ => Vec::from_iter(run.job.nodes.iter().copied()),
        };
        // The node that has prepared a CA must delete that file before another node stores the key.
        nodes.sort_by_key(|node| *node != spec.origin);
        let round = RotationRound { rotation: self, run, nodes };
        let text = String::from_utf8_lossy(&secret);
        let done = match (step, &spec.kind) {
            (JobStep::Recorded, _) => round.begin().await,
            (_, JobKind::RotateClusterKey) => round.cluster_key(step, secret.as_chunks().0).await,
            (_, JobKind::PrepareCa { certificate }) => round.prepare_ca(certificate).await,
            (_, JobKind::RotateCa { certificate }) => round.ca(step, certificate, &text).await,
            _ => round.password(&text).await,
        };
        done.map_err(JobFailure::Transient)?;
        let update = match steps_of(&spec.kind).iter().skip_while(|earlier| **earlier != step).nth(1) {
            Some(next) => JobUpdate::to_step(*next),
            None => JobUpdate::ended(OperationState::Done),
        };
        Ok(JobUpdate { nodes: Some(BTreeSet::from_iter(round.nodes)), ..update })
    }
}

impl SecretRotation {
    /// Asks one node after the other, because the nodes of a demo share files. `nodes` must be all of the cluster's.
    pub async fn ask_all(
        &self,
        nodes: &[NodeId],
        by: Option<JobAttempt>,
        step: impl Fn(NodeId) -> SecretStep,
    ) -> Result<NodeStatuses, String> {
        self.map.read_barrier().await.map_err(|error| error.to_string())?;
        let map = self.map.last_known();
        if !map.roster.joining.is_empty() || !map.nodes.keys().eq(BTreeSet::from_iter(nodes)) {
            return Err("a node is joining or has left".to_owned());
        }
        let mut statuses = BTreeMap::new();
        for &node in nodes {
            let status = order_secret_step(&self.peers, node, by, step(node)).await;
            statuses.insert(node, status.map_err(|why| format!("{}: {why}", map.name_of(node)))?);
        }
        Ok(statuses)
    }
}

/// One step on all nodes.
struct RotationRound<'a> {
    rotation: &'a SecretRotation,
    run: &'a JobContext<'a>,
    nodes: Vec<NodeId>,
}

impl RotationRound<'_> {
    async fn check(&self) -> Result<NodeStatuses, SqlError> {
        let file = file_of(&self.run.job.spec.kind);
        self.rotation
            .ask_all(&self.nodes, self.run.attempt, |_| SecretStep::Check(file))
            .await
            .map_err(stopped)
    }

    async fn on_all(
        &self,
        result: &str,
        step: impl Fn(NodeId) -> SecretStep,
    ) -> Result<NodeStatuses, SqlError> {
        let statuses = self.rotation.ask_all(&self.nodes, self.run.attempt, step).await.map_err(stopped)?;
        self.run.tell(SqlError::notice(format!("every node {result}"))).await;
        Ok(statuses)
    }

    async fn begin(&self) -> Result<(), SqlError> {
        self.check().await?;
        let mark = match file_of(&self.run.job.spec.kind) {
            SecretFile::ClusterKey => rotation_mark("key", "ROTATE CLUSTER KEY"),
            SecretFile::Ca => rotation_mark("ca", "ROTATE CA"),
            // The doctor compares the nodes' passwords instead.
            SecretFile::Password => return Ok(()),
        };
        self.run.propose(mark).await.map(drop)
    }

    async fn password(&self, password: &str) -> Result<(), SqlError> {
        self.on_all("has the new password", |_| SecretStep::SetPassword(password.to_owned())).await.map(drop)
    }

    /// `keys` has the new key, and then the former ones.
    async fn cluster_key(&self, step: JobStep, keys: &[[u8; 32]]) -> Result<(), SqlError> {
        let key = *keys.first().ok_or_else(|| stopped("the job has no key"))?;
        let backups = self.run.context.backups().ok_or_else(|| stopped("this node is starting"))?;
        match step {
            JobStep::AcceptSecret => {
                self.on_all("accepts the new key", |_| SecretStep::AcceptKey(key)).await.map(drop)
            }
            JobStep::UseSecret => {
                let statuses = self.on_all("uses the new key", |_| SecretStep::UseKey(key)).await?;
                // A node that had a key of its own may have begun archives with it.
                let found =
                    BTreeSet::from_iter(statuses.into_values().flat_map(|status| status.cluster_keys));
                let keys = Vec::from_iter(keys.iter().copied().chain(found));
                tokio::time::sleep(SETTLE).await;
                backups.rekey(&keys).await.map(drop).map_err(stopped)
            }
            JobStep::RefuseFormerSecret => {
                self.on_all("refuses the former key", |_| SecretStep::KeepOnlyKey(key)).await.map(drop)
            }
            _ => {
                // A slow node may have begun an archive with the former key meanwhile.
                for folder in backups.rekey(keys).await.map_err(stopped)? {
                    let text = format!(
                        "the archive {folder} is of an unknown cluster key; only its recovery key opens it"
                    );
                    self.run.tell(SqlError::warning(text)).await;
                }
                self.run.propose(rotation_mark("key", "")).await.map(drop)
            }
        }
    }

    async fn trust_ca(&self, certificate: &str) -> Result<(), SqlError> {
        self.on_all("trusts the new CA", |_| SecretStep::TrustCa(certificate.to_owned())).await.map(drop)
    }

    async fn prepare_ca(&self, certificate: &str) -> Result<(), SqlError> {
        self.trust_ca(certificate).await?;
        let origin = self.run.context.map().name_of(self.run.job.spec.origin);
        let text =
            format!("add it to the clients that verify the server, and then run ROTATE CA at {origin}");
        self.run.tell(SqlError::notice(text)).await;
        Ok(())
    }

    async fn ca(&self, step: JobStep, certificate: &str, key: &str) -> Result<(), SqlError> {
        let authority = Authority::from_pem(certificate, key).map_err(stopped)?;
        match step {
            JobStep::AcceptSecret => self.trust_ca(certificate).await,
            JobStep::ReplaceCaKey => {
                let holders = key_holders(&self.rotation.link, &self.rotation.map);
                let give_key = |node| {
                    SecretStep::SetCaKey(
                        certificate.to_owned(),
                        holders.contains(&node).then(|| key.to_owned()),
                    )
                };
                self.on_all("has given up the former CA's key", give_key).await.map(drop)
            }
            JobStep::UseSecret => self.issue_certificates(&authority).await,
            JobStep::RefuseFormerSecret => {
                let keep_only = |_| SecretStep::KeepOnlyCa(certificate.to_owned(), authority.fingerprint());
                self.on_all("refuses the former CA", keep_only).await.map(drop)
            }
            _ => {
                let tokens = Vec::from_iter(self.run.context.map().roster.tokens.keys().copied());
                for token in &tokens {
                    self.run.propose(Command::DropToken(*token)).await?;
                }
                if !tokens.is_empty() {
                    self.run
                        .tell(SqlError::notice("the join tokens named the former CA, and are revoked"))
                        .await;
                }
                self.run.propose(rotation_mark("ca", "")).await.map(drop)
            }
        }
    }

    async fn issue_certificates(&self, authority: &Authority) -> Result<(), SqlError> {
        let mut certificates = BTreeMap::new();
        for (node, SecretsStatus { next_public_key: public_key, hosts, lifetime_s, .. }) in
            self.check().await?
        {
            if public_key.is_empty() {
                return Err(stopped(format!("{} has restarted", self.run.context.map().name_of(node))));
            }
            let request = SigningRequest { node, public_key, hosts, lifetime_s };
            certificates.insert(node, authority.sign(&request, SystemTime::now()).map_err(stopped)?);
        }
        let issue = |node| SecretStep::UseCertificate(certificates[&node].clone());
        let issued = self.on_all("has a new key and certificate", issue).await?;
        if issued.values().any(|status| status.authority != authority.fingerprint()) {
            return Err(stopped("another rotation is running"));
        }
        tokio::time::sleep(SETTLE).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_model::NodeRecord;

    #[test]
    fn a_rotation_starts_over_after_an_error_or_a_change_of_nodes() {
        let mut map = PartitionMap::default();
        map.nodes.insert(NodeId(1), NodeRecord::sample(NodeId(1)));
        let job = JobRecord {
            step: JobStep::RefuseFormerSecret,
            nodes: [NodeId(1)].into(),
            ..JobRecord::default()
        };
        assert_eq!(SecretRotation::next(&map, &job), JobDecision::Act(job.step));
        let failed = JobRecord { last_error: Some(stopped("n1 has restarted")), ..job.clone() };
        assert_eq!(SecretRotation::next(&map, &failed), JobDecision::Act(JobStep::Recorded));
        map.nodes.insert(NodeId(2), NodeRecord::sample(NodeId(2)));
        assert_eq!(SecretRotation::next(&map, &job), JobDecision::Act(JobStep::Recorded));
    }
}
