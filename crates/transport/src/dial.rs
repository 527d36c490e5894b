//! Opens a connection to another node: TCP, TLS and the preface.

use crate::frame::{read_frame, write_frame};
use crate::identity::{Identity, server_name};
use crate::message::Preface;
use crate::read_ahead::ReadAhead;
use crate::{CallError, RpcError};
use futures::future::BoxFuture;
use quorate_model::NodeId;
use socket2::{SockRef, TcpKeepalive};
use std::io;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, TlsStream};

/// Maximum length of a refusal's text.
pub(crate) const MAX_REPLY_BYTES: usize = 4 * 1024;

const KEEPALIVE_IDLE: Duration = Duration::from_secs(2);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const KEEPALIVE_PROBES: u32 = 3;
/// `TCP_USER_TIMEOUT` of multiplexed connections. Without it, a connection that outlives a partition may wait
/// tens of seconds for its next retransmission.
const UNACKNOWLEDGED: Duration = Duration::from_secs(3);

/// Connects, authenticates both sides, sends the preface and waits for its acceptance. The caller sets the
/// timeout.
pub(crate) fn dial<'a>(
    identity: &'a Identity,
    node: NodeId,
    address: &'a str,
    preface: &'a Preface,
) -> BoxFuture<'a, Result<TlsStream<ReadAhead>, CallError>> {
    Box::pin(async move {
        let name = server_name(node).ok_or_else(|| CallError::Unreachable("it has no name".to_owned()))?;
        let tcp = TcpStream::connect(address).await.map_err(|e| unreachable("connecting", &e))?;
        let is_shared = matches!(preface, Preface::Rpc(_) | Preface::OneCall(_) | Preface::Streams(_));
        tune(&tcp, is_shared).map_err(|e| unreachable("setting socket options", &e))?;
        let tls = TlsConnector::from(identity.credentials().client.clone())
            .connect(name, ReadAhead::new(tcp))
            .await
            .map_err(|e| unreachable("proving identities", &e))?;
        identity.check_release(node, tls.get_ref().1.alpn_protocol()).map_err(CallError::Unreachable)?;
        let mut stream = TlsStream::Client(tls);
        write_frame(&mut stream, &preface.encode()).await.map_err(|e| unreachable("the preface", &e))?;
        // Under TLS 1.3 a client learns only from the first bytes it reads whether its certificate was accepted.
        let reply = read_frame(&mut stream, MAX_REPLY_BYTES)
            .await
            .map_err(|e| unreachable("the reply to the preface", &e))?;
        if reply.is_empty() {
            return Ok(stream);
        }
        Err(CallError::Refused(RpcError(String::from_utf8_lossy(&reply).into_owned())))
    })
}

/// Sets socket options at either end. `is_shared`: the connection is multiplexed, so its peer always reads.
pub(crate) fn tune(tcp: &TcpStream, is_shared: bool) -> io::Result<()> {
    tcp.set_nodelay(true)?;
    let socket = SockRef::from(tcp);
    socket.set_tcp_keepalive(
        &TcpKeepalive::new()
            .with_time(KEEPALIVE_IDLE)
            .with_interval(KEEPALIVE_INTERVAL)
            .with_retries(KEEPALIVE_PROBES),
    )?;
    if is_shared {
        socket.set_tcp_user_timeout(Some(UNACKNOWLEDGED))?;
    }
    Ok(())
}

fn unreachable(step: &str, error: &io::Error) -> CallError {
    CallError::Unreachable(format!("{step}: {error}"))
}
