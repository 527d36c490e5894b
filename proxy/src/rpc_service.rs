//! Serves the requests of other nodes' proxies.

use crate::cancel::CancelRegistry;
use crate::config::CALL_DEADLINE;
use crate::gate::Gates;
use crate::rpc::{ProxyRequest, ProxyResponse, answer};
use crate::session::context::ProxyContext;
use async_trait::async_trait;
use bytes::Bytes;
use quorate_model::NodeId;
use quorate_tasks::spawn_once;
use quorate_transport::{Handler, RpcError, decode, encode};
use std::sync::{Arc, Weak};

pub struct ProxyService {
    pub gates: Arc<Gates>,
    pub cancels: Arc<CancelRegistry>,
    /// While there is a client port.
    pub shared: Weak<ProxyContext>,
}

#[async_trait]
impl Handler for ProxyService {
    async fn call(&self, from: NodeId, body: Bytes) -> Result<Bytes, RpcError> {
        let question: ProxyRequest = decode(&body)?;
        // A hung instance must not keep all the places that other tenants' calls need.
        let gate = question.gate().and_then(|database| self.gates.find(database));
        let Ok(_place) = gate.as_ref().map(|gate| gate.calls.try_acquire()).transpose() else {
            return Ok(encode(&ProxyResponse::NotOpen(
                "the server has too many questions to answer".to_owned(),
            )));
        };
        let reply = match question {
            ProxyRequest::Cancel { pid, secret } => match self.cancels.cancel_here(pid, &secret).await {
                true => ProxyResponse::Done,
                false => ProxyResponse::NotOpen("no session has this key".to_owned()),
            },
            ProxyRequest::CancelBackend { database, pid, secret } => {
                if let Some(gate) = self.gates.find(database) {
                    // It may be held for a minute, and goes on without this call's place.
                    let cancelling =
                        spawn_once("proxy.cancel", async move { gate.cancel(pid, secret).await });
                    let _ = tokio::time::timeout(CALL_DEADLINE, cancelling).await;
                }
                ProxyResponse::Done
            }
            ProxyRequest::Reconnect { database } => {
                if let Some(shared) = self.shared.upgrade() {
                    shared.reconnect_here(database);
                }
                ProxyResponse::Done
            }
            question => match self.shared.upgrade() {
                Some(shared) => shared.answer(from, question).await,
                None => answer(&self.gates, question).await,
            },
        };
        Ok(encode(&reply))
    }
}
