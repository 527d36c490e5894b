//! HTTP and HTTPS on one port, told apart by a connection's first byte.

use quorate_console::HttpPeer;
use quorate_proxy::ClientTls;
use std::io;
use std::sync::{Arc, OnceLock};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

const TLS_HANDSHAKE: u8 = 0x16;

/// The certificate that clients see. The port opens before it is loaded.
pub type CertificateSlot = Arc<OnceLock<Arc<ClientTls>>>;

pub trait HttpStream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> HttpStream for T {}

pub async fn negotiate(
    tcp: TcpStream,
    certificate: CertificateSlot,
    peer: HttpPeer,
) -> io::Result<Box<dyn HttpStream>> {
    let mut first = [0];
    if tcp.peek(&mut first).await? == 0 || first[0] != TLS_HANDSHAKE {
        return Ok(Box::new(tcp));
    }
    let mut config = certificate.get().ok_or(io::ErrorKind::NotConnected)?.current().config.as_ref().clone();
    config.alpn_protocols = vec![b"http/1.1".to_vec(), b"http/1.0".to_vec()];
    let stream = TlsAcceptor::from(Arc::new(config)).accept(tcp).await?;
    peer.set_encrypted();
    Ok(Box::new(stream))
}
