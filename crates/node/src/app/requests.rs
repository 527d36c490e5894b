//! `Service::Admin`: what nodes ask each other about stopping and restarting, and for their operators.

use crate::admin::jobs::JobSecret;
use crate::enrolment::certificates::key_holders;
use crate::enrolment::link::EnrolmentLink;
use crate::inspection::{Inspectable, Inspected, Inspection};
use crate::job_secrets::HeldJobSecrets;
use crate::restart::Restarter;
use crate::restart::order::{ProgramStatus, RestartRequest};
use crate::rotation::steps::{self, SecretStep, SecretUsers, SecretsStatus};
use quorate_model::NodeId;
use quorate_model::jobs::JobAttempt;
use quorate_partition_map::MapHandle;
use quorate_transport::{
    BareReply, NodeReplies, PeerProtocol, Peers, Protocol, Replied, RequestHandler, RpcError, Service,
    TypedCalls,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Longer than a node takes to inspect its programs or to ask its supervisor.
const ORDER_DEADLINE: Duration = Duration::from_secs(7);
/// For a few flushes of a slow disk.
const STEP_DEADLINE: Duration = Duration::from_secs(30);
const SECRET_DEADLINE: Duration = Duration::from_secs(3);

quorate_transport::requests! {
    #[derive(Serialize, Deserialize)]
    enum NodeRequest -> BareReply, handled as IncomingNode {
        /// Keeps other nodes from handing their primaries to this one. Since 0.4.
        IsStopping as IsStopping -> bool,
        /// Since 0.6.
        Restart(order: RestartRequest) as OrderRestart -> Result<ProgramStatus, String>,
        /// Since 0.7.
        Inspect(inspection: Inspection) as InspectNode -> Inspected,
        /// Since 0.9.
        Rotate(step: SecretStep) as OrderSecretStep -> Result<SecretsStatus, String>,
        /// A step that is refused once its attempt is over. Since 0.10, like the next two.
        RotateForJob(by: JobAttempt, step: SecretStep) as OrderJobStep -> Result<SecretsStatus, String>,
        /// The reply tells whether the node had room.
        HoldJobSecret(id: u64, secret: JobSecret) as HoldJobSecret -> bool,
        FetchJobSecret(id: u64) as FetchJobSecret -> Option<JobSecret>,
    }
}

impl PeerProtocol for NodeRequest {
    const SERVICE: Service = Service::Admin;
}

struct NodeService {
    stopping: CancellationToken,
    restarter: Arc<Restarter>,
    inspector: Box<dyn Inspectable>,
    secrets: SecretUsers,
    jobs: JobParts,
}

/// What a node needs to answer the calls about jobs.
pub struct JobParts {
    pub map: MapHandle,
    pub link: EnrolmentLink,
    pub held: Arc<HeldJobSecrets>,
}

impl NodeService {
    async fn rotate(&self, by: Option<JobAttempt>, step: SecretStep) -> Result<SecretsStatus, String> {
        // The late step of a deposed leader could bring a former secret back (safety:steps-once).
        if let Some(by) = by {
            self.jobs.map.read_barrier().await.map_err(|error| error.to_string())?;
            self.jobs.map.last_known().job_in_attempt(by).map_err(|error| error.to_string())?;
        }
        let users = self.secrets.clone();
        let done = quorate_tasks::spawn_blocking(move || steps::carry_out(&users, step)).await;
        done.map_err(|error| error.to_string())?.map_err(|error| format!("{error:#}"))
    }
}

#[async_trait::async_trait]
impl RequestHandler for NodeService {
    type Protocol = NodeRequest;

    async fn handle(&self, from: NodeId, request: NodeRequest) -> Result<Replied<NodeRequest>, RpcError> {
        Ok(match request.into_incoming() {
            IncomingNode::IsStopping { reply } => reply.with(self.stopping.is_cancelled()),
            IncomingNode::Restart { order, reply } => reply.with(self.restarter.obey(order).await),
            IncomingNode::Inspect { inspection, reply } => {
                reply.with(self.inspector.answer(inspection).await)
            }
            IncomingNode::Rotate { step, reply } => reply.with(self.rotate(None, step).await),
            IncomingNode::RotateForJob { by, step, reply } => reply.with(self.rotate(Some(by), step).await),
            IncomingNode::HoldJobSecret { id, secret, reply } => reply.with(self.jobs.held.hold(id, secret)),
            IncomingNode::FetchJobSecret { id, reply } => {
                // The secret may be a CA's key.
                if !key_holders(&self.jobs.link, &self.jobs.map).contains(&from) {
                    return Err(RpcError::new("only the map's voters get the secrets of jobs"));
                }
                reply.with(self.jobs.held.get(id))
            }
        })
    }
}

pub fn serve(
    peers: &Peers,
    stopping: CancellationToken,
    restarter: Arc<Restarter>,
    inspector: Box<dyn Inspectable>,
    secrets: SecretUsers,
    jobs: JobParts,
) {
    peers.serve_requests(NodeService { stopping, restarter, inspector, secrets, jobs });
}

pub async fn is_stopping(peers: &Peers, node: NodeId, deadline: Duration) -> bool {
    peers.ask(node, IsStopping, deadline).await == Ok(true)
}

/// The inner error is the node's refusal.
pub async fn request_restart(
    peers: &Peers,
    node: NodeId,
    order: RestartRequest,
) -> anyhow::Result<Result<ProgramStatus, String>> {
    Ok(peers.ask(node, OrderRestart(order), ORDER_DEADLINE).await?)
}

pub async fn order_secret_step(
    peers: &Peers,
    node: NodeId,
    by: Option<JobAttempt>,
    step: SecretStep,
) -> Result<SecretsStatus, String> {
    let reply = match by {
        Some(by) => peers.ask(node, OrderJobStep(by, step), STEP_DEADLINE).await,
        None => peers.ask(node, OrderSecretStep(step), STEP_DEADLINE).await,
    };
    reply.map_err(|error| error.to_string())?
}

pub async fn hold_job_secret(peers: &Peers, nodes: BTreeSet<NodeId>, id: u64, secret: JobSecret) {
    peers.ask_all(nodes, HoldJobSecret(id, secret), SECRET_DEADLINE).await;
}

pub async fn fetch_job_secret(
    peers: &Peers,
    nodes: BTreeSet<NodeId>,
    id: u64,
) -> NodeReplies<Option<JobSecret>> {
    peers.ask_all(nodes, FetchJobSecret(id), SECRET_DEADLINE).await
}

pub async fn inspect(peers: &Peers, node: NodeId, inspection: Inspection) -> Option<Inspected> {
    peers.ask(node, InspectNode(inspection), inspection.deadline()).await.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_messages() {
        quorate_recorded::records!("admin-service")
            .postcard::<NodeRequest>("request")
            .postcard::<Result<ProgramStatus, String>>("answer to Restart")
            .postcard::<Inspected>("answer to Inspect")
            .postcard::<Result<SecretsStatus, String>>("answer to Rotate")
            .postcard::<Option<JobSecret>>("answer to FetchJobSecret")
            .check();
    }
}
