//! Serves the requests of other nodes' proxies.

use crate::cancel::Cancels;
use crate::gate::Gates;
use crate::rpc::{Question, Reply, answer};
use crate::session::context::Shared;
use async_trait::async_trait;
use bytes::Bytes;
use quorate_model::NodeId;
use quorate_transport::{Fault, Handler, decode, encode};
use std::sync::{Arc, Weak};

pub struct ProxyService {
    pub gates: Arc<Gates>,
    pub cancels: Arc<Cancels>,
    /// While there is a client port.
    pub shared: Weak<Shared>,
}

#[async_trait]
impl Handler for ProxyService {
    async fn call(&self, _from: NodeId, body: Bytes) -> Result<Bytes, Fault> {
        let reply = match decode(&body)? {
            Question::Cancel { pid, secret } => {
                self.cancels.cancel_here(pid, &secret).await;
                Reply::Done
            }
            Question::CancelBackend { database, pid, secret } => {
                if let Some(gate) = self.gates.find(database) {
                    gate.cancel(pid, secret).await;
                }
                Reply::Done
            }
            Question::Reconnect { database } => {
                if let Some(shared) = self.shared.upgrade() {
                    shared.reconnect_here(database);
                }
                Reply::Done
            }
            question => answer(&self.gates, question).await,
        };
        Ok(encode(&reply))
    }
}
