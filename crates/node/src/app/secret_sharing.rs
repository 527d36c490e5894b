//! Keeps the secrets of running jobs on the nodes that can become the map's leader.

use super::requests::{fetch_job_secret, hold_job_secret};
use crate::admin::jobs::JobSecret;
use crate::enrolment::certificates::key_holders;
use crate::enrolment::link::EnrolmentLink;
use crate::job_secrets::{HeldJobSecrets, UNCLAIMED_LIFETIME};
use quorate_model::SqlError;
use quorate_partition_map::MapHandle;
use quorate_tasks::NextRun;
use quorate_transport::Peers;
use std::time::Duration;
use tokio::time::Instant;

const FETCH_PAUSE: Duration = Duration::from_secs(5);

pub struct SecretSharing<'a> {
    pub held: &'a HeldJobSecrets,
    pub map: &'a MapHandle,
    pub link: &'a EnrolmentLink,
    pub peers: &'a Peers,
}

impl SecretSharing<'_> {
    /// A voter that does not answer fetches the secret later.
    pub async fn share(&self, secret: JobSecret) -> Result<u64, SqlError> {
        let id = rand::random();
        if !self.held.hold(id, secret.clone()) {
            return Err(SqlError::limit_reached("this node holds the secrets of too many jobs")
                .hint("Try again in a minute."));
        }
        hold_job_secret(self.peers, key_holders(self.link, self.map), id, secret).await;
        Ok(id)
    }

    pub async fn find(&self, id: u64) -> Result<JobSecret, SqlError> {
        if let Some(secret) = self.held.get(id) {
            return Ok(secret);
        }
        let map = self.map.last_known();
        let mut nodes = key_holders(self.link, self.map);
        nodes.extend(
            map.running_jobs().filter(|job| job.spec.secret_id == Some(id)).map(|job| job.spec.origin),
        );
        nodes.retain(|node| !map.roster.removed.contains(node));
        let mut error =
            SqlError::system("the job's secret is lost, because all nodes that held it have restarted");
        for (node, reply) in fetch_job_secret(self.peers, nodes, id).await {
            match reply {
                Ok(Some(secret)) => {
                    self.held.hold(id, secret.clone());
                    return Ok(secret);
                }
                Ok(None) => {}
                Err(_) => {
                    let name = map.name_of(node);
                    error = SqlError::unavailable(format!(
                        "the leader lacks the job's secret, and {name} does not answer"
                    ));
                }
            }
        }
        Err(error.hint("Repeat the statement. What the job has done so far stays."))
    }

    /// Forgets the secrets of ended jobs, and fetches those that this node has missed or lost in a restart.
    pub async fn reconcile(&self) -> NextRun {
        let map = self.map.last_known();
        let holds_any = self.held.forget_unused(&map, Instant::now());
        let mut next = if holds_any { NextRun::Within(UNCLAIMED_LIFETIME) } else { NextRun::OnTrigger };
        let needed = Vec::from_iter(map.running_jobs().filter_map(|job| job.spec.secret_id));
        for id in needed {
            let is_holder = key_holders(self.link, self.map).contains(&self.link.identity.node());
            // A node may become a voter without a change of the map.
            if !is_holder || self.find(id).await.is_err() {
                next = NextRun::Within(FETCH_PAUSE);
            }
        }
        next
    }
}
