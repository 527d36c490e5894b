//! `Service::Admin`: what nodes ask each other about stopping and restarting, and for their operators.

use crate::inspection::{Inspectable, Inspected, Inspection};
use crate::restart::Restarter;
use crate::restart::order::{ProgramStatus, RestartRequest};
use crate::rotation::steps::{self, SecretStep, SecretUsers, SecretsStatus};
use quorate_model::NodeId;
use quorate_transport::{
    BareReply, PeerProtocol, Peers, Protocol, Replied, RequestHandler, RpcError, Service, TypedCalls,
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Longer than a node takes to inspect its programs or to ask its supervisor.
const ORDER_DEADLINE: Duration = Duration::from_secs(7);
/// For a few flushes of a slow disk.
const STEP_DEADLINE: Duration = Duration::from_secs(30);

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
}

#[async_trait::async_trait]
impl RequestHandler for NodeService {
    type Protocol = NodeRequest;

    async fn handle(&self, _: NodeId, request: NodeRequest) -> Result<Replied<NodeRequest>, RpcError> {
        Ok(match request.into_incoming() {
            IncomingNode::IsStopping { reply } => reply.with(self.stopping.is_cancelled()),
            IncomingNode::Restart { order, reply } => reply.with(self.restarter.obey(order).await),
            IncomingNode::Inspect { inspection, reply } => {
                reply.with(self.inspector.answer(inspection).await)
            }
            IncomingNode::Rotate { step, reply } => {
                let users = self.secrets.clone();
                let done = tokio::task::spawn_blocking(move || {
                    steps::carry_out(&users, step).map_err(|error| format!("{error:#}"))
                });
                reply.with(done.await.unwrap_or_else(|error| Err(error.to_string())))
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
) {
    peers.serve_requests(NodeService { stopping, restarter, inspector, secrets });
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
    step: SecretStep,
) -> Result<SecretsStatus, String> {
    peers.ask(node, OrderSecretStep(step), STEP_DEADLINE).await.map_err(|error| error.to_string())?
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
            .check();
    }
}
