//! `Service::Admin`: what nodes ask each other about stopping and restarting, and for their operators.

use crate::inspection::{Inspectable, Inspected, Inspection};
use crate::restart::Restarter;
use crate::restart::order::{ProgramStatus, RestartRequest};
use bytes::Bytes;
use quorate_model::NodeId;
use quorate_transport::{Handler, Peers, RpcError, Service, decode, encode};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Longer than a node takes to inspect its programs or to ask its supervisor.
const ORDER_DEADLINE: Duration = Duration::from_secs(7);

#[derive(Serialize, Deserialize)]
enum NodeRequest {
    /// Keeps other nodes from handing their primaries to this one. Since 0.4.
    IsStopping,
    /// Since 0.6.
    Restart(RestartRequest),
    /// Since 0.7.
    Inspect(Inspection),
}

struct NodeService {
    stopping: CancellationToken,
    restarter: Arc<Restarter>,
    inspector: Box<dyn Inspectable>,
}

#[async_trait::async_trait]
impl Handler for NodeService {
    async fn call(&self, _: NodeId, body: Bytes) -> Result<Bytes, RpcError> {
        Ok(match decode(&body)? {
            NodeRequest::IsStopping => encode(&self.stopping.is_cancelled()),
            NodeRequest::Restart(order) => encode(&self.restarter.obey(order).await),
            NodeRequest::Inspect(inspection) => encode(&self.inspector.answer(inspection).await),
        })
    }
}

pub fn serve(
    peers: &Peers,
    stopping: CancellationToken,
    restarter: Arc<Restarter>,
    inspector: Box<dyn Inspectable>,
) {
    peers.register(Service::Admin, Arc::new(NodeService { stopping, restarter, inspector }));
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
            .check();
    }
}
