//! Handles the first packets of a connection: TLS negotiation, a cancel request or the startup message.

use super::context::ProxyContext;
use crate::codec::reply::ErrorReply;
use crate::codec::startup::{BadStartup, Packet, Startup, body_length, parse};
use crate::config::{FINAL_WRITE_DEADLINE, LINGER, LOGIN_DEADLINE, MAX_STARTUP_PACKETS};
use crate::pipe::stream::{Stream, StreamSocket};
use crate::tls::ALPN;
use rustls::pki_types::CertificateDer;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

/// Input discarded after a session ends, before the socket is closed.
const MAX_LINGER_BYTES: u64 = 1024 * 1024;

/// The first byte of a TLS handshake. A startup packet never begins with it: it would be too long.
const TLS_HANDSHAKE: u8 = 0x16;

/// A client that has sent its startup message.
pub struct Greeting {
    pub stream: Stream,
    pub startup: Startup,
    pub channel: ClientChannel,
}

/// TLS properties of a client connection.
#[derive(Debug, Default)]
pub struct ClientChannel {
    encrypted: bool,
    /// Channel binding data.
    pub end_point: Option<Vec<u8>>,
    /// The host name that the client asked for.
    pub host: Option<String>,
    /// The client's chain, leaf first. Possession of the key is proven; the chain is not verified yet.
    pub certificates: Vec<CertificateDer<'static>>,
}

/// Reads up to the startup message. None: the connection is finished.
pub async fn greet(shared: &ProxyContext, mut stream: Stream) -> Option<Greeting> {
    let mut channel = ClientChannel::default();
    if begins_with_tls(&stream).await {
        stream = take_tls(shared, stream, &mut channel).await?;
        let StreamSocket::Tls(tls) = &stream.socket else { return None };
        // Requiring ALPN prevents cross-protocol attacks (ALPACA).
        if tls.get_ref().1.alpn_protocol() != Some(ALPN) {
            tracing::debug!("a client began with TLS and did not name the protocol");
            end(stream, &[]).await;
            return None;
        }
    }
    for _ in 0..MAX_STARTUP_PACKETS {
        let packet = match timeout(LOGIN_DEADLINE, read_packet(&mut stream)).await {
            Ok(Ok(Some(packet))) => packet,
            Ok(Ok(None)) => return None,
            Ok(Err(bad)) => {
                end(stream, &ErrorReply::fatal(bad.sqlstate(), bad.to_string()).bytes()).await;
                return None;
            }
            Err(_) => {
                end(stream, &ErrorReply::fatal("08P01", "no startup packet in time").bytes()).await;
                return None;
            }
        };
        match packet {
            Packet::Startup(startup) => return Some(Greeting { stream, startup, channel }),
            Packet::Cancel { pid, secret } => {
                shared.cancels.cancel(pid, &secret).await;
                end(stream, &[]).await;
                return None;
            }
            Packet::GssEnc => refuse(&mut stream).await?,
            Packet::Ssl if !channel.encrypted && shared.config.tls.is_some() => {
                stream.write_all(b"S").await.ok()?;
                // Nothing was read beyond the request, so no plaintext can enter the TLS session.
                stream = take_tls(shared, stream, &mut channel).await?;
            }
            Packet::Ssl => refuse(&mut stream).await?,
        }
    }
    let error = ErrorReply::fatal("08P01", "too many packets before the startup packet");
    end(stream, &error.bytes()).await;
    None
}

/// One packet; none when the client left, as a port check does.
async fn read_packet(stream: &mut Stream) -> Result<Option<Packet>, BadStartup> {
    let mut length = [0; 4];
    if stream.read_exact(&mut length).await.is_err() {
        return Ok(None);
    }
    let mut body = vec![0; body_length(length)?];
    if stream.read_exact(&mut body).await.is_err() {
        return Ok(None);
    }
    parse(&body).map(Some)
}

async fn refuse(stream: &mut Stream) -> Option<()> {
    stream.write_all(b"N").await.ok()?;
    stream.flush().await.ok()
}

/// Whether a client begins with a TLS handshake, without asking first.
async fn begins_with_tls(stream: &Stream) -> bool {
    let StreamSocket::Tcp(tcp) = &stream.socket else { return false };
    let mut first = [0];
    matches!(timeout(LOGIN_DEADLINE, tcp.peek(&mut first)).await, Ok(Ok(1)) if first[0] == TLS_HANDSHAKE)
}

async fn take_tls(shared: &ProxyContext, stream: Stream, channel: &mut ClientChannel) -> Option<Stream> {
    let (StreamSocket::Tcp(tcp), Some(tls)) = (stream.socket, &shared.config.tls) else { return None };
    let served = tls.current();
    // Request a certificate only if needed, because some clients then prompt the user.
    let asks = shared.map.borrow().servers.values().any(|server| server.client_auth.takes_certificates());
    let config = if asks { &served.asking } else { &served.config };
    let accepting = TlsAcceptor::from(Arc::clone(config)).accept(tcp);
    match timeout(LOGIN_DEADLINE, accepting).await {
        Ok(Ok(tls)) => {
            *channel = ClientChannel {
                encrypted: true,
                end_point: served.end_point.clone(),
                host: tls.get_ref().1.server_name().map(str::to_owned),
                certificates: tls.get_ref().1.peer_certificates().unwrap_or_default().to_vec(),
            };
            Some(tls.into())
        }
        Ok(Err(error)) => {
            tracing::debug!(%error, "a client's TLS handshake failed");
            None
        }
        Err(_) => None,
    }
}

/// Sends `last` and closes gracefully.
pub async fn end(mut stream: Stream, last: &[u8]) {
    let telling = async {
        stream.write_all(last).await?;
        stream.flush().await?;
        stream.shutdown().await
    };
    if !matches!(timeout(FINAL_WRITE_DEADLINE, telling).await, Ok(Ok(()))) {
        return;
    }
    // Closing with unread input would reset the connection and discard the output.
    let mut rest = stream.take(MAX_LINGER_BYTES);
    let _ = timeout(LINGER, tokio::io::copy(&mut rest, &mut tokio::io::sink())).await;
}
