//! Tests the way to a node apart from the shared connections, and replaces those when they have fallen silent.

use crate::dial::dial;
use crate::link::RpcLink;
use crate::message::Preface;
use crate::{CallError, Peers, Service};
use bytes::Bytes;
use quorate_model::NodeId;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

impl Peers {
    /// The caller sets the timeout.
    pub(crate) async fn call_on_new_connection(
        &self,
        to: NodeId,
        service: Service,
        body: Bytes,
    ) -> Result<Bytes, CallError> {
        if to == self.me() {
            return self.call_self(service, body).await;
        }
        let address = self.link(to)?.address();
        let preface = Preface::OneCall(self.identity().cluster());
        let stream = dial(self.identity(), to, &address, &preface).await?;
        let (link, driver) = RpcLink::new(stream);
        tokio::select! {
            biased;
            answer = link.call(service, body) => answer,
            _ = driver => Err(CallError::Unreachable("the connection broke".to_owned())),
        }
    }

    /// Waits until the node's daemon closes its end too. A TLS handshake would need full-sized packets.
    pub(crate) async fn connect_and_close(&self, to: NodeId) -> io::Result<()> {
        let address = self.link(to).map_err(io::Error::other)?.address();
        let mut tcp = TcpStream::connect(address).await?;
        tcp.shutdown().await?;
        match tcp.read_u8().await {
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error),
            _ => Ok(()),
        }
    }

    pub(crate) async fn replace_silent(&self, to: NodeId, deadline: Duration) {
        let former = self.link(to).ok().and_then(|link| link.renew());
        let calls = async {
            if let Some(former) = former {
                former.break_if_silent(deadline).await;
            }
        };
        tokio::join!(calls, self.stream_pool.break_silent(to, deadline));
    }
}
