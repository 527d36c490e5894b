//! Accepts and serves connections from other nodes.

use crate::certificate::fingerprint;
use crate::dial::tune;
use crate::enrolment::{self, leaf};
use crate::frame::{MAX_FRAME_BYTES, put_frame, read_frame, write_frame};
use crate::link::{BUFFER_BYTES, CallLanes, MAX_CALLS_IN_FLIGHT};
use crate::message::{MAX_PREFACE_BYTES, Preface, RpcRequest, RpcResponse};
use crate::mux::{Connection, MAX_STREAMS, Opened, drive};
use crate::places::{Party, Place, Places};
use crate::read_ahead::ReadAhead;
use crate::region::RegionHandler;
use crate::verify::{ENROLMENT_ALPN, REGION_ALPN};
use crate::{PeerStream, Peers, RpcError, StreamKind};
use bytes::Bytes;
use quorate_model::{ClusterId, NodeId};
use quorate_tasks::{begin_run, once};
use std::io;
use std::io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader, BufWriter};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::{LazyConfigAcceptor, TlsStream};

/// Limit of concurrent incoming connections of nodes and paired regions.
const MAX_CONNECTIONS: usize = 65_536;
/// Limit of all other incoming connections.
const MAX_STRANGERS: usize = 2_048;
/// Time allowed for the TLS handshake and the preface.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after a failure to accept, which is mostly a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Accepts until it is dropped.
pub(super) async fn serve(peers: Arc<Peers>, listener: TcpListener) {
    let of_peers = Places::for_sessions(MAX_CONNECTIONS);
    let places = Places::new(MAX_STRANGERS);
    // Dropping the set closes the remaining connections.
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        let run = begin_run();
        let (tcp, address) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(node = %peers.me(), %error, "cannot accept a connection");
                run.fail(error);
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Some(place) = places.take(Some(address.ip()), Instant::now()) else { continue };
        let of_peers = of_peers.clone();
        let peers = peers.clone();
        connections.spawn(once("transport.connection", async move {
            match serve_connection(&peers, tcp, place, &of_peers).await {
                Ok(()) => {}
                // Callers ask several nodes at once and hang up on the slower ones.
                Err(error) if matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof) => {}
                Err(error) => tracing::info!(node = %peers.me(), %error, "refused a connection"),
            }
        }));
    }
}

async fn serve_connection(
    peers: &Arc<Peers>,
    tcp: TcpStream,
    place: Place,
    of_peers: &Arc<Places>,
) -> io::Result<()> {
    let admitted = place.lost.run_until_cancelled(admit(peers, tcp)).await;
    drop(place);
    let Some(admitted) = admitted.transpose()?.flatten() else { return Ok(()) };
    let party = match &admitted {
        Admitted::Node(from, ..) => Party::Node(*from),
        Admitted::Region(_, key, _) => Party::Region(*key),
    };
    let Some(place) = of_peers.take_for(party, None, Instant::now()) else {
        tracing::warn!(node = %peers.me(), limit = MAX_CONNECTIONS, "too many connections; refused one");
        return Ok(());
    };
    place.lost.run_until_cancelled(Box::pin(serve_admitted(peers, admitted))).await;
    Ok(())
}

async fn serve_admitted(peers: &Arc<Peers>, admitted: Admitted) {
    match admitted {
        Admitted::Node(from, preface, stream) => {
            peers.removal_of(from).run_until_cancelled(serve_node(peers, from, preface, stream)).await;
        }
        Admitted::Region(handler, key, stream) => {
            on_streams(peers, stream, move |stream| async move {
                handler.serve(key, PeerStream::own(stream)).await
            })
            .await;
        }
    }
}

enum Admitted {
    Node(NodeId, Preface, TlsStream<ReadAhead>),
    Region(Arc<dyn RegionHandler>, quorate_model::roster::Fingerprint, TlsStream<ReadAhead>),
}

/// `None`: it was the one call of a stranger, and has been served.
async fn admit(peers: &Peers, tcp: TcpStream) -> io::Result<Option<Admitted>> {
    let deadline = Instant::now() + HANDSHAKE_TIMEOUT;
    let (kind, stream) = timeout_at(deadline, accept_tls(peers, tcp)).await??;
    let caller = leaf(stream.get_ref().1.peer_certificates());
    match kind {
        CallerKind::Enrolling => {
            let handler = peers.enrolment_handler.lock().clone().ok_or(io::ErrorKind::Unsupported)?;
            enrolment::serve(|request| handler.call(caller, request), stream).await.map(|()| None)
        }
        // Its certificate is not verified, so the names in it mean nothing.
        CallerKind::Region(handler) => {
            let key = fingerprint(&caller.ok_or(io::ErrorKind::InvalidData)?.public_key);
            if handler.is_paired(&key) {
                return Ok(Some(Admitted::Region(handler, key, stream)));
            }
            enrolment::serve(|request| handler.call(key, request), stream).await.map(|()| None)
        }
        CallerKind::Node => {
            let from = caller.and_then(|facts| facts.node);
            let (from, preface, stream) = timeout_at(deadline, handshake(peers, from, stream)).await??;
            Ok(Some(Admitted::Node(from, preface, stream)))
        }
    }
}

/// Serves a connection on the runtime of streams, until this is dropped.
async fn on_streams<F: Future<Output = ()> + Send>(
    peers: &Peers,
    mut stream: TlsStream<ReadAhead>,
    serve: impl FnOnce(TlsStream<ReadAhead>) -> F + Send + 'static,
) {
    let serving = async move {
        match stream.get_mut().0.move_to_current_runtime() {
            Ok(()) => serve(stream).await,
            Err(error) => tracing::warn!(%error, "a stream cannot be served"),
        }
    };
    // The set aborts the task when it is dropped.
    let mut task = JoinSet::new();
    task.spawn_on(serving, peers.streams());
    task.join_next().await;
}

/// Each has its own rules for certificates.
enum CallerKind {
    Node,
    Enrolling,
    Region(Arc<dyn RegionHandler>),
}

async fn accept_tls(peers: &Peers, tcp: TcpStream) -> io::Result<(CallerKind, TlsStream<ReadAhead>)> {
    tune(&tcp, false)?;
    let start = LazyConfigAcceptor::new(Default::default(), ReadAhead::new(tcp)).await?;
    let asks_for = |protocol| start.client_hello().alpn().is_some_and(|mut all| all.any(|p| p == protocol));
    let regions = peers.region_handler.lock().clone().filter(|_| asks_for(REGION_ALPN));
    let credentials = peers.identity().credentials();
    let (kind, config) = match regions.and_then(|handler| Some((handler.key()?, handler))) {
        Some((key, handler)) => (CallerKind::Region(handler), key.server.clone()),
        None if asks_for(ENROLMENT_ALPN) => (CallerKind::Enrolling, credentials.enrolment_server.clone()),
        None => (CallerKind::Node, credentials.server.clone()),
    };
    Ok((kind, TlsStream::Server(start.into_stream(config).await?)))
}

async fn serve_node(peers: &Arc<Peers>, from: NodeId, preface: Preface, stream: TlsStream<ReadAhead>) {
    peers.reset_backoff(from);
    match preface {
        Preface::Rpc(_) => {
            let error = serve_calls(peers, from, stream).await;
            tracing::debug!(node = %peers.me(), peer = %from, %error, "a connection for calls ended");
            peers.report_lost(from);
        }
        Preface::OneCall(_) => drop(serve_calls(peers, from, stream).await),
        preface => {
            let serving = Arc::clone(peers);
            let serve = move |stream| async move {
                match preface {
                    Preface::Stream(kind, hello) => {
                        if let Some(handler) = serving.stream_handler(kind) {
                            handler.accept(from, hello, PeerStream::own(stream)).await;
                        }
                    }
                    _ => {
                        let error = serve_streams(&serving, from, stream).await;
                        tracing::debug!(node = %serving.me(), peer = %from, %error, "a connection for streams ended");
                    }
                }
            };
            on_streams(peers, stream, serve).await;
        }
    }
}

/// Reads the peer's preface, and accepts or refuses it.
async fn handshake(
    peers: &Peers,
    from: Option<NodeId>,
    mut stream: TlsStream<ReadAhead>,
) -> io::Result<(NodeId, Preface, TlsStream<ReadAhead>)> {
    let preface = read_frame(&mut stream, MAX_PREFACE_BYTES).await?;
    let verdict = match (from, Preface::decode(preface)) {
        (None, _) => Err("the certificate names no node".to_owned()),
        (_, Err(reason)) => Err(reason),
        (Some(from), Ok(preface)) => match &preface {
            _ if peers.removal_of(from).is_cancelled() => Err(format!("{from} was removed from the cluster")),
            _ if is_other_cluster(preface.cluster(), peers.identity().cluster()) => Err(format!(
                "this node belongs to another cluster than {from}: one of them has lost its copy of the partition map, or the data of a former cluster was left on it"
            )),
            _ if !peers.knows(from) => Err(format!("{from} is not a node of this cluster")),
            Preface::Stream(kind, _) if peers.stream_handler(*kind).is_none() => {
                Err("this node does not take such streams (yet)".to_owned())
            }
            _ => peers
                .identity()
                .check_release(from, stream.get_ref().1.alpn_protocol())
                .map(|()| (from, preface)),
        },
    };
    match verdict {
        Ok((from, preface)) => {
            write_frame(&mut stream, &[]).await?;
            Ok((from, preface, stream))
        }
        Err(reason) => {
            write_frame(&mut stream, reason.as_bytes()).await?;
            stream.shutdown().await?;
            Err(io::Error::new(io::ErrorKind::PermissionDenied, reason))
        }
    }
}

/// A node that does not know its cluster yet is accepted, so that it can learn it.
fn is_other_cluster(theirs: Option<ClusterId>, ours: Option<ClusterId>) -> bool {
    matches!((theirs, ours), (Some(theirs), Some(ours)) if theirs != ours)
}

type Outcome = (u64, Result<Bytes, RpcError>);

/// Serves multiplexed streams and returns the error that ended the connection.
async fn serve_streams(peers: &Arc<Peers>, from: NodeId, stream: TlsStream<ReadAhead>) -> io::Error {
    if let Err(error) = tune(stream.get_ref().0.tcp(), true) {
        return error;
    }
    let connection = Connection::new(stream);
    let (opened, mut to_serve) = mpsc::channel::<Opened>(MAX_STREAMS);
    // The channel has room for all streams of a connection.
    let mut accept = move |stream| drop(opened.try_send(stream));
    let serving = async {
        // Dropped with the connection, which aborts the handlers.
        let mut streams = JoinSet::new();
        loop {
            tokio::select! {
                Some(_) = streams.join_next() => {}
                Some(Opened { kind, hello, stream }) = to_serve.recv() => {
                    let handler = StreamKind::from_wire(kind).and_then(|kind| peers.stream_handler(kind));
                    // Dropping a stream without a handler resets it.
                    if let Some(handler) = handler {
                        streams.spawn(once("transport.stream", async move {
                            handler.accept(from, hello, PeerStream::shared(stream)).await;
                        }));
                    }
                }
                else => std::future::pending().await,
            }
        }
    };
    tokio::select! {
        error = drive(&connection, Some(&mut accept)) => error,
        never = serving => never,
    }
}

/// Serves calls and returns the error that ended the connection.
async fn serve_calls(peers: &Arc<Peers>, from: NodeId, stream: TlsStream<ReadAhead>) -> io::Error {
    if let Err(error) = tune(stream.get_ref().0.tcp(), true) {
        return error;
    }
    let (reader, writer) = tokio::io::split(stream);
    let (outcomes, to_write) = mpsc::channel(MAX_CALLS_IN_FLIGHT);
    tokio::select! {
        error = read_calls(peers, from, reader, outcomes) => error,
        error = write_answers(writer, to_write) => error,
    }
}

async fn read_calls(
    peers: &Arc<Peers>,
    from: NodeId,
    reader: impl AsyncRead + Unpin,
    outcomes: mpsc::Sender<Outcome>,
) -> io::Error {
    let mut reader = BufReader::with_capacity(BUFFER_BYTES, reader);
    // Callers that gave up leave calls running here, so the caller's own limit is not enough.
    let lanes = CallLanes::new();
    loop {
        let frame = match read_frame(&mut reader, MAX_FRAME_BYTES).await {
            Ok(frame) => frame,
            Err(error) => return error,
        };
        let Some(RpcRequest { id, service, body }) = RpcRequest::decode(frame) else {
            return io::Error::new(io::ErrorKind::InvalidData, "not a call");
        };
        let outcomes = outcomes.clone();
        let Ok(turn) = lanes.of(service).clone().try_acquire_owned() else {
            let refusal = Err(RpcError::new("too many calls are in flight"));
            if outcomes.send((id, refusal)).await.is_err() {
                return io::ErrorKind::BrokenPipe.into();
            }
            continue;
        };
        let call = peers.dispatch(from, service, body);
        // Detached, so that the call completes even if the connection breaks.
        tokio::spawn(once("transport.answer", async move {
            let outcome = call.await;
            // A connection that ended meanwhile needs no answer.
            let _ = outcomes.send((id, outcome)).await;
            drop(turn);
        }));
    }
}

async fn write_answers(writer: impl AsyncWrite + Unpin, mut outcomes: mpsc::Receiver<Outcome>) -> io::Error {
    let mut writer = BufWriter::with_capacity(BUFFER_BYTES, writer);
    loop {
        // `None` cannot happen before the reader has ended, which ends this too.
        let Some(first) = outcomes.recv().await else { return io::ErrorKind::BrokenPipe.into() };
        let mut next = Some(first);
        while let Some((id, outcome)) = next {
            if let Err(error) = put_answer(&mut writer, id, outcome).await {
                return error;
            }
            next = outcomes.try_recv().ok();
        }
        if let Err(error) = writer.flush().await {
            return error;
        }
    }
}

async fn put_answer(
    writer: &mut (impl AsyncWrite + Unpin),
    id: u64,
    outcome: Result<Bytes, RpcError>,
) -> io::Result<()> {
    match outcome {
        Ok(body) if body.len() + RpcResponse::head(id, false).len() <= MAX_FRAME_BYTES => {
            put_frame(writer, &RpcResponse::head(id, false), &body).await
        }
        Ok(_) => {
            put_frame(writer, &RpcResponse::head(id, true), b"the answer is larger than is allowed").await
        }
        Err(RpcError(text)) => put_frame(writer, &RpcResponse::head(id, true), text.as_bytes()).await,
    }
}
