//! Serves the requests of other nodes' proxies.

use crate::cancel::CancelRegistry;
use crate::gate::Gates;
use crate::gate_answers::answer;
use crate::rpc::{GateNotOpen, IncomingProxy, ProxyRequest};
use crate::session::context::ProxyContext;
use async_trait::async_trait;
use quorate_model::NodeId;
use quorate_transport::{Protocol, Replied, RequestHandler, RpcError};
use std::sync::{Arc, Weak};

pub struct ProxyService {
    pub gates: Arc<Gates>,
    pub cancels: Arc<CancelRegistry>,
    /// While there is a client port.
    pub shared: Weak<ProxyContext>,
}

#[async_trait]
impl RequestHandler for ProxyService {
    type Protocol = ProxyRequest;

    async fn handle(&self, from: NodeId, request: ProxyRequest) -> Result<Replied<ProxyRequest>, RpcError> {
        // A hung instance must not keep all the places that other tenants' calls need.
        let gate = request.gate().and_then(|database| self.gates.find(database));
        let Ok(_place) = gate.as_ref().map(|gate| gate.calls.try_acquire()).transpose() else {
            return Ok(Replied::refusal(GateNotOpen(
                "the server has too many questions to answer".to_owned(),
            )));
        };
        Ok(match (request.into_incoming(), self.shared.upgrade()) {
            (IncomingProxy::Cancel { pid, secret, reply }, _) => {
                match self.cancels.cancel_here(pid, &secret).await {
                    true => reply.with(Ok(())),
                    false => reply.with(Err("no session has this key".to_owned())),
                }
            }
            (request, Some(shared)) => shared.answer(from, request).await,
            (request, None) => {
                answer(&self.gates, request).await.unwrap_or_else(|why| Replied::refusal(GateNotOpen(why)))
            }
        })
    }
}
