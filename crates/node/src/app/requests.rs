//! `Service::Admin`: what nodes ask each other about stopping and restarting, and for their operators.

use crate::inspection::{Inspectable, Inspected, Inspection};
use crate::restart::Restarter;
use crate::restart::order::{ProgramStatus, RestartRequest};
use crate::rotation::steps::{self, SecretStep, SecretUsers, SecretsStatus};
use bytes::Bytes;
use quorate_model::NodeId;
use quorate_transport::{Handler, Peers, RpcError, Service, decode, encode};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Longer than a node takes to inspect its programs or to ask its supervisor.
const ORDER_DEADLINE: Duration = Duration::from_secs(7);
/// For a few flushes of a slow disk.
const STEP_DEADLINE: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
enum NodeRequest {
    /// Keeps other nodes from handing their primaries to this one. Since 0.4.
    IsStopping,
    /// Since 0.6.
    Restart(RestartRequest),
    /// Since 0.7.
    Inspect(Inspection),
    /// Since 0.9.
    Rotate(SecretStep),
}

struct NodeService {
    stopping: CancellationToken,
    restarter: Arc<Restarter>,
    inspector: Box<dyn Inspectable>,
    secrets: SecretUsers,
}

#[async_trait::async_trait]
impl Handler for NodeService {
    async fn call(&self, _: NodeId, body: Bytes) -> Result<Bytes, RpcError> {
        Ok(match decode(&body)? {
            NodeRequest::IsStopping => encode(&self.stopping.is_cancelled()),
            NodeRequest::Restart(order) => encode(&self.restarter.obey(order).await),
            NodeRequest::Inspect(inspection) => encode(&self.inspector.answer(inspection).await),
            NodeRequest::Rotate(step) => {
                let users = self.secrets.clone();
                let done = tokio::task::spawn_blocking(move || {
                    steps::carry_out(&users, step).map_err(|error| format!("{error:#}"))
                });
                encode(&done.await.unwrap_or_else(|error| Err(error.to_string())))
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
    peers.register(Service::Admin, Arc::new(NodeService { stopping, restarter, inspector, secrets }));
}

pub async fn is_stopping(peers: &Peers, node: NodeId, deadline: Duration) -> bool {
    let answer = peers.call(node, Service::Admin, encode(&NodeRequest::IsStopping), deadline).await;
    answer.is_ok_and(|body| decode(&body) == Ok(true))
}

/// The inner error is the node's refusal.
pub async fn request_restart(
    peers: &Peers,
    node: NodeId,
    order: RestartRequest,
) -> anyhow::Result<Result<ProgramStatus, String>> {
    Ok(decode(
        &peers.call(node, Service::Admin, encode(&NodeRequest::Restart(order)), ORDER_DEADLINE).await?,
    )?)
}

pub async fn order_secret_step(
    peers: &Peers,
    node: NodeId,
    step: SecretStep,
) -> Result<SecretsStatus, String> {
    let answer = peers.call(node, Service::Admin, encode(&NodeRequest::Rotate(step)), STEP_DEADLINE).await;
    decode(&answer.map_err(|error| error.to_string())?).map_err(|error| error.0)?
}

pub async fn inspect(peers: &Peers, node: NodeId, inspection: Inspection) -> Option<Inspected> {
    let request = encode(&NodeRequest::Inspect(inspection));
    decode(&peers.call(node, Service::Admin, request, inspection.deadline()).await.ok()?).ok()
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
