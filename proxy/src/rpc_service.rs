//! Serves the requests of other nodes' proxies.

use crate::cancel::CancelRegistry;
use crate::gate::Gates;
use crate::rpc::{ProxyRequest, ProxyResponse, answer};
use crate::session::context::ProxyContext;
use async_trait::async_trait;
use bytes::Bytes;
use quorate_model::NodeId;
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
        let reply = match decode(&body)? {
            ProxyRequest::Cancel { pid, secret } => {
                self.cancels.cancel_here(pid, &secret).await;
                ProxyResponse::Done
            }
            ProxyRequest::CancelBackend { database, pid, secret } => {
                if let Some(gate) = self.gates.find(database) {
                    gate.cancel(pid, secret).await;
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
