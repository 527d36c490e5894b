//! One stream at the primary's node, from handshake to close.
//!
//! The tunnel connects to the instance with its own startup packet before it accepts the stream. If the
//! instance is starting, full or hung, the other end gets a refusal and retries, unnoticed by the standby.

use super::{UpstreamGuard, Upstreams};
use crate::tunnel::handshake::{TunnelError, TunnelHandshake, TunnelReply};
use crate::tunnel::relay::{RelayEnd, ReplicationRelay};
use crate::tunnel::startup::{self, SOCKET_NAME};
use crate::tunnel::telemetry::{self, TunnelEnd, TunnelTraffic};
use bytes::Bytes;
use quorate_model::NodeId;
use quorate_pg_wire::HEADER_BYTES;
use quorate_transport::{LocalStream, PeerStream, decode, encode, write_frame};
use std::io;
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

/// How long the instance may take to answer the startup packet.
const INSTANCE_LIMIT: Duration = Duration::from_secs(3);

/// The limit for sending the handshake's reply.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);

/// The size of the first read: enough for the instance's whole greeting or an error.
const GREETING_BYTES: usize = 4096;

pub(super) async fn serve_primary(upstreams: &Upstreams, from: NodeId, hello: Bytes, mut peer: PeerStream) {
    let Ok(hello) = decode::<TunnelHandshake>(&hello) else {
        tracing::warn!(node = %from, "cannot decode a tunnel handshake");
        return refuse(&mut peer, TunnelError::BadHello).await;
    };
    let (database, replica, epoch, purpose) = (hello.database, hello.replica, hello.epoch, hello.purpose);
    let mut guard = match upstreams.register(from, &hello) {
        Ok(guard) => guard,
        Err(refusal) => {
            tracing::debug!(node = %from, %database, %replica, %epoch, reason = %refusal, "tunnel refused");
            return refuse(&mut peer, refusal).await;
        }
    };
    let opened = tokio::select! {
        biased;
        () = guard.stream.was_cut() => return refuse(&mut peer, TunnelError::NotAdmitted).await,
        opened = open(&guard.socket_dir, &hello) => opened,
    };
    let (instance, greeting) = match opened {
        Ok(opened) => opened,
        Err(refusal) => {
            tracing::debug!(node = %from, %database, %replica, %epoch, reason = %refusal, "tunnel refused");
            return refuse(&mut peer, refusal).await;
        }
    };
    if answer(&mut peer, &TunnelReply::Accepted).await.is_err() {
        return;
    }
    tracing::info!(node = %from, %database, %replica, %epoch, ?purpose, "tunnel open");
    let end = relay(&mut guard, instance, peer, &greeting).await;
    tracing::info!(node = %from, %database, %replica, %epoch, ?purpose, reason = %end, "tunnel closed");
}

async fn relay(
    guard: &mut UpstreamGuard<'_>,
    instance: LocalStream,
    peer: PeerStream,
    greeting: &[u8],
) -> RelayEnd {
    let Some(ack_observer) = guard.observer.take() else { return RelayEnd::Cut };
    match ReplicationRelay::new(
        peer,
        instance,
        ack_observer,
        greeting,
        TunnelTraffic::new(TunnelEnd::Upstream),
    ) {
        Ok(relay) => guard.stream.run(relay).await,
        Err(malformed) => malformed.into(),
    }
}

/// Connects to the instance. Returns the connection and the first bytes received.
async fn open(socket_dir: &Path, hello: &TunnelHandshake) -> Result<(LocalStream, Vec<u8>), TunnelError> {
    let opening = async {
        let mut instance = quorate_transport::connect_unlinked(&socket_dir.join(SOCKET_NAME)).await?;
        let database = quorate_model::tenants::maintenance_database(socket_dir);
        instance.write_all(&startup::write(hello.replica, hello.purpose, database)?).await?;
        let mut greeting = Vec::with_capacity(GREETING_BYTES);
        if instance.read_buf(&mut greeting).await? == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof));
        }
        Ok((LocalStream::try_from(instance)?, greeting))
    };
    let (instance, greeting) = match timeout(INSTANCE_LIMIT, opening).await {
        Ok(Ok(opened)) => opened,
        Ok(Err(error)) => return Err(TunnelError::not_ready(error)),
        Err(_) => return Err(TunnelError::not_ready(format_args!("no answer within {INSTANCE_LIMIT:?}"))),
    };
    // An error comes in one piece and before anything else, or after authentication has succeeded.
    if greeting[0] == b'E' {
        return Err(TunnelError::not_ready(startup::explain(
            greeting.get(HEADER_BYTES..).unwrap_or_default(),
        )));
    }
    Ok((instance, greeting))
}

async fn refuse(peer: &mut PeerStream, refusal: TunnelError) {
    telemetry::refused(refusal.name());
    // The other end retries even if it misses the reply.
    let _ = answer(peer, &TunnelReply::Refused(refusal)).await;
    let _ = timeout(ANSWER_LIMIT, peer.shutdown()).await;
}

async fn answer(peer: &mut PeerStream, answer: &TunnelReply) -> io::Result<()> {
    timeout(ANSWER_LIMIT, write_frame(peer, &encode(answer))).await.unwrap_or_else(|late| Err(late.into()))
}
