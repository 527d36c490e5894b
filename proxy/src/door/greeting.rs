//! The first packets of a connection: a balancer's header, TLS negotiation, and a cancel request or the startup message.

use super::Door;
use super::visitor::{ClientChannel, LoginFailure, Visitor, crowded};
use crate::codec::balancer;
use crate::codec::reply::negotiate_version;
use crate::codec::startup::{BadStartup, NEWEST_MINOR, Packet, Startup, body_length, parse};
use crate::config::MAX_STARTUP_PACKETS;
use crate::pipe::stream::{Stream, StreamSocket};
use crate::tls::ALPN;
use quorate_model::SqlError;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;

/// The first byte of a TLS handshake. A startup packet never begins with it: it would be too long.
const TLS_HANDSHAKE: u8 = 0x16;
const NO_HEADER: &str = "it comes from listen.balancers, but without a PROXY header of version 2";

/// What a connection has come for.
pub enum Opening {
    Login(Startup),
    Cancel { pid: i32, secret: Vec<u8> },
}

/// What the client sends next.
enum NextPacket {
    Opening(Opening),
    /// `true`: it has not asked first.
    Tls(bool),
}

impl From<BadStartup> for LoginFailure {
    fn from(bad: BadStartup) -> Self {
        SqlError::new(bad.sqlstate(), bad.to_string()).fatal().into()
    }
}

impl Door {
    /// `None`: the connection is finished. A certificate is requested only if it may be needed, because some clients
    /// then prompt the user.
    pub async fn greet(
        &self,
        mut stream: Stream,
        peer: Option<SocketAddr>,
        asks_certificate: impl Fn() -> bool,
    ) -> Option<(Stream, Visitor, Opening)> {
        let failure = match self.place(&mut stream, peer).await {
            Err(failure) => failure,
            Ok(mut visitor) => loop {
                match visitor.in_time(self.next_packet(&mut stream, &visitor)).await {
                    Ok(NextPacket::Opening(opening)) => return Some((stream, visitor, opening)),
                    Ok(NextPacket::Tls(is_direct)) => {
                        let handshake = self.take_tls(stream, is_direct, asks_certificate());
                        (stream, visitor.channel) = visitor.in_time(handshake).await.ok()?;
                    }
                    Err(failure) => break failure,
                }
            },
        };
        self.turn_away(stream, &failure.0).await;
        None
    }

    async fn place(&self, stream: &mut Stream, peer: Option<SocketAddr>) -> Result<Visitor, LoginFailure> {
        let deadline = Instant::now() + self.rules.login_limit;
        let is_loopback = |address: SocketAddr| address.ip().to_canonical().is_loopback();
        let visitor = |address: Option<SocketAddr>| {
            let place =
                self.places.take(address.map(|address| address.ip()), Instant::now()).ok_or_else(crowded)?;
            let is_loopback = peer.into_iter().chain(address).all(is_loopback);
            Ok(Visitor { address, is_loopback, channel: ClientChannel::default(), place, deadline })
        };
        let first = visitor(peer)?;
        let is_local = matches!(stream.socket, StreamSocket::Unix(_));
        if is_local || !self.rules.balancers.as_ref().is_some_and(|all| all.admits(first.ip())) {
            return Ok(first);
        }
        let Some(client) =
            first.in_time(read_balancer_header(stream, || self.warn_of_balancer(&first, NO_HEADER))).await?
        else {
            return Ok(first);
        };
        drop(first);
        visitor(Some(client))
    }

    /// libpq does not show an error that comes before TLS, so only the log can tell.
    fn warn_of_balancer(&self, visitor: &Visitor, why: &str) {
        let mut told_at = self.balancer_told_at.lock();
        if told_at.is_none_or(|at| at.elapsed() >= super::failure_log::REPORT_EVERY) {
            *told_at = Some(Instant::now());
            let from = visitor.ip().map(|address| address.to_string());
            tracing::warn!(port = self.port, from, "a connection is refused: {why}");
        }
    }

    async fn next_packet(&self, stream: &mut Stream, visitor: &Visitor) -> Result<NextPacket, LoginFailure> {
        if let StreamSocket::Tcp(tcp) = &stream.socket {
            let mut first = [0];
            if tcp.peek(&mut first).await? == 1 && first[0] == TLS_HANDSHAKE {
                return Ok(NextPacket::Tls(true));
            }
        }
        for _ in 0..MAX_STARTUP_PACKETS {
            let mut length = [0; 4];
            stream.read_exact(&mut length).await?;
            if balancer::SIGNATURE.starts_with(&length) || length == *b"PROX" {
                self.warn_of_balancer(visitor, "it sends a PROXY header, but is not in listen.balancers");
            }
            let mut body = vec![0; body_length(length)?];
            stream.read_exact(&mut body).await?;
            match parse(&body)? {
                Packet::Startup(startup) => {
                    if startup.needs_negotiation() {
                        let mut out = Vec::new();
                        negotiate_version(
                            &mut out,
                            startup.minor.min(NEWEST_MINOR),
                            &startup.unknown_options,
                        );
                        stream.write_all(&out).await?;
                    }
                    return Ok(NextPacket::Opening(Opening::Login(startup)));
                }
                Packet::Cancel { pid, secret } => {
                    return Ok(NextPacket::Opening(Opening::Cancel { pid, secret }));
                }
                Packet::Ssl if !visitor.is_encrypted() && self.rules.tls.is_some() => {
                    // Nothing was read beyond the request, so no plaintext can enter the TLS session.
                    stream.write_all(b"S").await?;
                    return Ok(NextPacket::Tls(false));
                }
                Packet::Ssl | Packet::GssEnc => {
                    stream.write_all(b"N").await?;
                    stream.flush().await?;
                }
            }
        }
        Err(SqlError::protocol_violation("too many packets before the startup packet").fatal().into())
    }

    async fn take_tls(
        &self,
        stream: Stream,
        is_direct: bool,
        asks_certificate: bool,
    ) -> Result<(Stream, ClientChannel), LoginFailure> {
        let (StreamSocket::Tcp(tcp), Some(tls)) = (stream.socket, &self.rules.tls) else {
            return Err(LoginFailure(Vec::new()));
        };
        let served = tls.current();
        let config = if asks_certificate { &served.asking } else { &served.config };
        let accepted = TlsAcceptor::from(Arc::clone(config)).accept(tcp).await;
        let mut tls =
            accepted.inspect_err(|error| tracing::debug!(%error, "a client's TLS handshake failed"))?;
        let session = tls.get_ref().1;
        // Requiring ALPN prevents cross-protocol attacks (ALPACA).
        if is_direct && session.alpn_protocol() != Some(ALPN) {
            tracing::debug!("a client began with TLS and did not name the protocol");
            tls.shutdown().await?;
            return Err(LoginFailure(Vec::new()));
        }
        let channel = ClientChannel {
            encrypted: true,
            end_point: served.end_point.clone(),
            host: session.server_name().map(str::to_owned),
            certificates: session.peer_certificates().unwrap_or_default().to_vec(),
        };
        Ok((tls.into(), channel))
    }
}

async fn read_balancer_header(
    stream: &mut Stream,
    warn: impl Fn(),
) -> Result<Option<SocketAddr>, LoginFailure> {
    let missing = || {
        warn();
        SqlError::protocol_violation(
            "a connection from a load balancer must begin with a PROXY header of version 2",
        )
        .fatal()
        .hint("Turn on send-proxy-v2 there, or take this address out of the node's listen.balancers.")
    };
    // A client that comes directly may send less than a head, and then wait.
    let mut head = [0; balancer::HEAD_BYTES];
    stream.read_exact(&mut head[..1]).await?;
    if head[0] != balancer::SIGNATURE[0] {
        return Err(missing().into());
    }
    stream.read_exact(&mut head[1..]).await?;
    let mut body = vec![0; balancer::body_bytes(&head).ok_or_else(missing)?];
    stream.read_exact(&mut body).await?;
    Ok(balancer::client(&head, &body))
}
