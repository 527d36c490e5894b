//! One connection of a standby, from its startup packet to its end.
//!
//! A walreceiver that cannot connect exits, and PostgreSQL pauses before the next attempt. To avoid that
//! pause, the tunnel holds the connection unanswered until a primary is ready. Each attempt opens its own
//! stream between the nodes, and only the accepted one is joined to the standby's connection.

use super::{DownstreamGuard, DownstreamState};
use crate::tunnel::handshake::{ANSWER_LIMIT_BYTES, TunnelError, TunnelPurpose, TunnelReply};
use crate::tunnel::relay::ReplicationRelay;
use crate::tunnel::startup::{self, StartupError, StartupRequest};
use crate::tunnel::telemetry::{TunnelEnd, TunnelTraffic};
use quorate_tasks::Backoff;
use quorate_transport::{CallError, LocalStream, PeerStream, StreamKind, decode, encode, read_frame};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;
use tokio::time::{Instant, sleep_until, timeout};

/// How long a connection may take for its startup packet.
const STARTUP_LIMIT: Duration = Duration::from_secs(5);

/// Requests before the startup packet: one for each kind of encryption.
const MAX_ENCRYPTION_REQUESTS: u32 = 2;

/// How long a connection is held in total, without a route or during failed attempts.
const HOLD_LIMIT: Duration = Duration::from_secs(60);

/// How long the stream to the primary's node may take to open.
const OPEN_LIMIT: Duration = Duration::from_secs(2);

/// How long the primary's node may take to answer: longer than it waits for its own instance.
const ANSWER_LIMIT: Duration = Duration::from_secs(4);

const CONNECT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(100));

/// Why an attempt to reach the primary failed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum ConnectError {
    #[error(transparent)]
    Open(#[from] CallError),
    #[error("no answer: {0}")]
    NoAnswer(String),
    #[error("refused: {0}")]
    Refused(#[from] TunnelError),
}

/// Serves one connection. Cancelling it closes the connection.
pub(super) async fn serve_standby(shared: Arc<DownstreamState>, mut connection: UnixStream) {
    let (database, replica) = (shared.database, shared.replica);
    let purpose = match timeout(STARTUP_LIMIT, start(&mut connection)).await {
        Ok(Ok(Some(purpose))) => purpose,
        Ok(Ok(None)) => return,
        Ok(Err(error)) => return tracing::debug!(%database, %replica, %error, "no startup packet"),
        Err(_) => return tracing::debug!(%database, %replica, "no startup packet in time"),
    };
    let _counted = (purpose == TunnelPurpose::Stream).then(|| shared.count_walreceiver());
    if let Some((guard, peer)) = wait_for_primary(&shared, &mut connection, purpose).await {
        relay(&shared, guard, connection, peer).await;
    }
}

pub(super) async fn relay(
    shared: &DownstreamState,
    guard: DownstreamGuard,
    connection: UnixStream,
    peer: PeerStream,
) {
    let (database, replica, route, purpose) = (shared.database, shared.replica, &guard.route, guard.purpose);
    let connection = match LocalStream::try_from(connection) {
        Ok(connection) => connection,
        Err(error) => return tracing::warn!(%database, %replica, %error, "a tunnel cannot be watched"),
    };
    let relay = ReplicationRelay::new(
        connection,
        peer,
        guard.status_writer(),
        &[],
        TunnelTraffic::new(TunnelEnd::Downstream),
    );
    let end = match relay {
        Ok(relay) => {
            tracing::info!(%database, %replica, primary = %route.primary, epoch = %route.epoch, ?purpose, "tunnel open");
            guard.stream.run(relay).await
        }
        Err(malformed) => malformed.into(),
    };
    tracing::info!(%database, %replica, primary = %route.primary, epoch = %route.epoch, ?purpose, reason = %end, "tunnel closed");
}

/// Reads up to the startup packet. `None` for a refused connection or a cancel request.
async fn start(connection: &mut UnixStream) -> io::Result<Option<TunnelPurpose>> {
    for _ in 0..=MAX_ENCRYPTION_REQUESTS {
        let request = match quorate_pg_wire::read_startup(connection).await {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(StartupError::Length),
            body => startup::read(&body?),
        };
        match request {
            Ok(StartupRequest::Encryption) => connection.write_all(b"N").await?,
            Ok(StartupRequest::Cancel) => return Ok(None),
            Ok(StartupRequest::Open(purpose)) => return Ok(Some(purpose)),
            Err(error) => return refuse(connection, &error).await.map(|()| None),
        }
    }
    refuse(connection, &StartupError::Layout).await.map(|()| None)
}

async fn refuse(connection: &mut UnixStream, error: &StartupError) -> io::Result<()> {
    connection.write_all(&startup::fatal(error.sqlstate(), &error.to_string())).await
}

/// Holds the connection until a primary accepts it. `None` if the standby disconnects or time runs out.
async fn wait_for_primary(
    shared: &Arc<DownstreamState>,
    connection: &mut UnixStream,
    purpose: TunnelPurpose,
) -> Option<(DownstreamGuard, PeerStream)> {
    let _held = shared.status.hold();
    let mut routes = shared.routes();
    let deadline = Instant::now() + HOLD_LIMIT;
    let too_long = loop {
        let route = tokio::select! {
            biased;
            () = gone(connection) => return None,
            () = sleep_until(deadline) => break "no primary is known",
            lane = routes.wait_for(|lane| lane.as_ref().is_some_and(|l| l.serves(purpose))) => {
                lane.ok()?.as_ref()?.route.clone()
            }
        };
        let Some(guard) = shared.register(route, purpose) else { continue };
        tokio::select! {
            biased;
            // A cut spares a copy, which could not connect in the former term.
            _ = routes.changed() => {}
            () = sleep_until(deadline) => break "the primary cannot be reached",
            peer = connect(shared, &guard, connection) => {
                if let Some(peer) = peer {
                    return Some((guard, peer));
                }
            }
        }
    };
    let _ = timeout(STARTUP_LIMIT, connection.write_all(&startup::fatal("57P03", too_long))).await;
    None
}

/// `None` if the stream is cut or the standby disconnects first.
pub(super) async fn connect(
    shared: &DownstreamState,
    guard: &DownstreamGuard,
    connection: &UnixStream,
) -> Option<PeerStream> {
    tokio::select! {
        biased;
        () = guard.stream.was_cut() => None,
        () = gone(connection) => None,
        peer = connect_with_retries(shared, guard) => Some(peer),
    }
}

/// Retries until the primary accepts. The caller sets the time limit.
async fn connect_with_retries(shared: &DownstreamState, guard: &DownstreamGuard) -> PeerStream {
    let (database, replica, route) = (shared.database, shared.replica, &guard.route);
    let mut backoff = CONNECT_BACKOFF.seeded(replica);
    let mut logged = None;
    loop {
        match attempt(shared, guard).await {
            Ok(peer) => return peer,
            Err(error) => {
                // Refusals repeat until the primary is ready, so log only changes.
                if logged.as_ref() != Some(&error) {
                    tracing::info!(%database, %replica, node = %route.node, epoch = %route.epoch, reason = %error, "tunnel waits for the primary");
                    logged = Some(error);
                }
            }
        }
        backoff.wait().await;
    }
}

async fn attempt(shared: &DownstreamState, guard: &DownstreamGuard) -> Result<PeerStream, ConnectError> {
    let hello = encode(&guard.handshake());
    let mut peer = match guard.route.is_to_other_region() {
        true => shared.peers.open_here(StreamKind::Follow, hello)?,
        false => shared.peers.open(guard.route.node, StreamKind::Tunnel, hello, OPEN_LIMIT).await?,
    };
    let frame = match timeout(ANSWER_LIMIT, read_frame(&mut peer, ANSWER_LIMIT_BYTES)).await {
        Ok(Ok(frame)) => frame,
        Ok(Err(error)) => return Err(ConnectError::NoAnswer(error.to_string())),
        Err(_) => return Err(ConnectError::NoAnswer(format!("none within {ANSWER_LIMIT:?}"))),
    };
    match decode::<TunnelReply>(&frame) {
        Ok(TunnelReply::Accepted) => Ok(peer),
        Ok(TunnelReply::Refused(refusal)) => Err(refusal.into()),
        Err(fault) => Err(ConnectError::NoAnswer(fault.to_string())),
    }
}

/// Resolves when the standby disconnects or sends data prematurely.
async fn gone(connection: &UnixStream) {
    loop {
        if connection.readable().await.is_err() {
            return;
        }
        match connection.try_read(&mut [0]) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            _ => return,
        }
    }
}
