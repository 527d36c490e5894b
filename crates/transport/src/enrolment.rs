//! Calls at the peer port for what must work before mutual TLS by node id can: a machine without a certificate joins,
//! a node whose certificate has expired renews it, and a node finds out who is behind an address.
//!
//! The caller always verifies that the server is a node of the cluster. A caller's certificate is optional and may
//! have expired; the handler decides what that allows. A connection carries one request and one response.

use crate::certificate::CertificateFacts;
use crate::error::RpcError;
use crate::frame::{read_frame, write_frame};
use crate::identity::Identity;
use crate::verify::{AnyNode, ENROLMENT_ALPN, provider};
use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_model::NodeId;
use quorate_model::roster::Fingerprint;
use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, ServerName};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Anybody may send a request.
const MAX_REQUEST_BYTES: usize = 16 * 1024;
/// Room for the addresses of many thousand nodes.
const MAX_RESPONSE_BYTES: usize = 4 * 1024 * 1024;
/// The time for a caller to send its request, and again to take the response.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

#[async_trait]
pub trait EnrolmentHandler: Send + Sync + 'static {
    /// `caller` is a certificate of the cluster's authority whose key the caller has proved to hold.
    async fn call(&self, caller: Option<CertificateFacts>, body: Bytes) -> Bytes;
}

/// How the caller recognises the cluster.
#[derive(Clone)]
pub enum ClusterTrust {
    /// By the hash of its authority's public key. The caller shows no certificate.
    Pinned(Fingerprint),
    Member(Arc<Identity>),
}

pub struct EnrolmentReply {
    pub node: NodeId,
    /// The address from which this machine reaches that node.
    pub local: IpAddr,
    pub body: Bytes,
}

#[derive(Debug, thiserror::Error)]
pub enum EnrolmentError {
    /// Nothing was sent.
    #[error("{0}")]
    NotConnected(io::Error),
    /// Nothing was sent.
    #[error("it belongs to another cluster")]
    OtherAuthority,
    /// The request may have been carried out.
    #[error("no answer: {0}")]
    NoAnswer(io::Error),
}

/// A response that cannot be read is no answer.
impl From<RpcError> for EnrolmentError {
    fn from(error: RpcError) -> Self {
        EnrolmentError::NoAnswer(io::Error::other(error))
    }
}

/// Makes one call. `deadline` limits the wait for the response.
pub fn call<'a>(
    address: SocketAddr,
    trust: &'a ClusterTrust,
    body: &'a [u8],
    deadline: Duration,
) -> BoxFuture<'a, Result<EnrolmentReply, EnrolmentError>> {
    Box::pin(async move {
        let (local, mut stream) =
            connect(address, client_config(trust).map_err(EnrolmentError::NotConnected)?).await?;
        let refusal = |why: &str| EnrolmentError::NotConnected(io::Error::other(why));
        if stream.get_ref().1.alpn_protocol() != Some(ENROLMENT_ALPN) {
            return Err(refusal("it runs a release before 0.4"));
        }
        let node = leaf(stream.get_ref().1.peer_certificates()).and_then(|facts| facts.node);
        let node = node.ok_or_else(|| refusal("its certificate names no node"))?;
        Ok(EnrolmentReply { node, local, body: exchange(&mut stream, body, deadline).await? })
    })
}

/// Also returns this machine's address.
async fn connect(
    address: SocketAddr,
    config: Arc<ClientConfig>,
) -> Result<(IpAddr, TlsStream<TcpStream>), EnrolmentError> {
    let connecting = async {
        let tcp = TcpStream::connect(address).await?;
        tcp.set_nodelay(true)?;
        let (local, name) = (tcp.local_addr()?.ip(), ServerName::from(address.ip()));
        Ok((local, TlsConnector::from(config).connect(name, tcp).await?))
    };
    within(CONNECT_TIMEOUT, connecting).await.map_err(|error| {
        match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(_)) => EnrolmentError::OtherAuthority,
            _ => EnrolmentError::NotConnected(error),
        }
    })
}

async fn exchange(
    stream: &mut TlsStream<TcpStream>,
    body: &[u8],
    deadline: Duration,
) -> Result<Bytes, EnrolmentError> {
    let asking = async {
        write_frame(stream, body).await?;
        read_frame(stream, MAX_RESPONSE_BYTES).await
    };
    within(deadline, asking).await.map_err(EnrolmentError::NoAnswer)
}

fn client_config(trust: &ClusterTrust) -> io::Result<Arc<ClientConfig>> {
    let hash = match trust {
        ClusterTrust::Member(identity) => return Ok(identity.credentials().enrolment_client.clone()),
        ClusterTrust::Pinned(hash) => *hash,
    };
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyNode::Pinned(hash)))
        .with_no_client_auth();
    config.alpn_protocols = vec![ENROLMENT_ALPN.to_vec()];
    Ok(Arc::new(config))
}

/// Serves one call on a connection whose handshake is complete.
pub(crate) async fn serve<F: Future<Output = Bytes>>(
    answer: impl FnOnce(Bytes) -> F,
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
) -> io::Result<()> {
    let request = within(TRANSFER_TIMEOUT, read_frame(&mut stream, MAX_REQUEST_BYTES)).await?;
    let response = answer(request).await;
    within(TRANSFER_TIMEOUT, async {
        write_frame(&mut stream, &response).await?;
        stream.shutdown().await
    })
    .await
}

pub(crate) fn leaf(chain: Option<&[CertificateDer<'_>]>) -> Option<CertificateFacts> {
    CertificateFacts::of(chain?.first()?)
}

async fn within<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(limit, work).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}
