//! The calling end of one multiplexed connection: many calls in flight, answers in any order.

use crate::frame::{MAX_FRAME_BYTES, put_frame, read_frame};
use crate::message::{RpcRequest, RpcResponse};
use crate::{CallError, RpcError, Service};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader, BufWriter};
use tokio::sync::{Semaphore, mpsc, oneshot};

/// Concurrent calls from one node to another, in each of the [`CallLanes`]. Further calls wait, within their deadline.
pub const MAX_CALLS_IN_FLIGHT: usize = 1024;
/// Calls that wait to be written.
const WRITE_QUEUE_CALLS: usize = 256;
/// Small frames are collected up to this size and written at once.
pub(crate) const BUFFER_BYTES: usize = 64 * 1024;

/// Calls that clients cause have places of their own, so that no storm of logins delays Raft, fences or orders.
pub(crate) struct CallLanes {
    clients: Arc<Semaphore>,
    control: Arc<Semaphore>,
}

impl CallLanes {
    pub(crate) fn new() -> CallLanes {
        let [clients, control] = [(); 2].map(|()| Arc::new(Semaphore::new(MAX_CALLS_IN_FLIGHT)));
        CallLanes { clients, control }
    }

    pub(crate) fn of(&self, service: Option<Service>) -> &Arc<Semaphore> {
        if service == Some(Service::Proxy) { &self.clients } else { &self.control }
    }
}

type Reply = oneshot::Sender<Result<Bytes, RpcError>>;

/// Calls that wait for their answer; `None` once the connection is broken.
struct Pending(Mutex<Option<HashMap<u64, Reply>>>);

impl Pending {
    fn insert(&self, id: u64) -> Option<oneshot::Receiver<Result<Bytes, RpcError>>> {
        let (reply, answer) = oneshot::channel();
        self.0.lock().as_mut()?.insert(id, reply);
        Some(answer)
    }

    fn take(&self, id: u64) -> Option<Reply> {
        self.0.lock().as_mut()?.remove(&id)
    }

    fn is_broken(&self) -> bool {
        self.0.lock().is_none()
    }

    /// Drops all senders, which fails the waiting calls.
    fn fail_all(&self) {
        drop(self.0.lock().take());
    }
}

/// Removes a call whose caller has gone.
struct ForgetOnDrop<'a>(&'a Pending, u64);

impl Drop for ForgetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.take(self.1);
    }
}

/// Fails all calls when the driver ends or is dropped.
struct FailAllOnDrop(Arc<Pending>);

impl Drop for FailAllOnDrop {
    fn drop(&mut self) {
        self.0.fail_all();
    }
}

struct Outgoing {
    id: u64,
    service: Service,
    body: Bytes,
}

/// Why a connection ended.
pub(crate) enum LinkEnd {
    /// All handles were dropped.
    Dropped,
    Broken(io::Error),
}

pub(crate) struct RpcLink {
    outgoing: mpsc::Sender<Outgoing>,
    pending: Arc<Pending>,
    lanes: CallLanes,
    next_id: AtomicU64,
}

impl RpcLink {
    /// Wraps an established connection. The caller must run the returned future, which does the I/O.
    pub(crate) fn new<S>(stream: S) -> (Arc<RpcLink>, impl Future<Output = LinkEnd> + Send)
    where
        S: AsyncRead + AsyncWrite + Send + 'static,
    {
        let (outgoing, calls) = mpsc::channel(WRITE_QUEUE_CALLS);
        let pending = Arc::new(Pending(Mutex::new(Some(HashMap::new()))));
        let failing = FailAllOnDrop(pending.clone());
        let link = RpcLink { outgoing, pending, lanes: CallLanes::new(), next_id: AtomicU64::new(1) };
        let driver = async move {
            let (reader, writer) = tokio::io::split(stream);
            tokio::select! {
                end = read_answers(reader, &failing.0) => end,
                end = write_calls(writer, calls) => end,
            }
        };
        (Arc::new(link), driver)
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.pending.is_broken()
    }

    /// Fails the calls in flight, unless the connection answers an empty probe within `deadline`.
    pub(crate) async fn break_if_silent(&self, deadline: Duration) {
        let probe = self.call(Service::Probe, Bytes::new());
        if tokio::time::timeout(deadline, probe).await.is_err() {
            self.pending.fail_all();
        }
    }

    /// Sends a call and waits for its response. The caller sets the timeout.
    pub(crate) async fn call(&self, service: Service, body: Bytes) -> Result<Bytes, CallError> {
        let _turn = self.lanes.of(Some(service)).acquire().await.map_err(|_| broken())?;
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let answer = self.pending.insert(id).ok_or_else(broken)?;
        let _forget = ForgetOnDrop(&self.pending, id);
        self.outgoing.send(Outgoing { id, service, body }).await.map_err(|_| broken())?;
        match answer.await {
            Ok(result) => result.map_err(CallError::Refused),
            Err(_) => Err(broken()),
        }
    }
}

fn broken() -> CallError {
    CallError::Unreachable("the connection broke".to_owned())
}

async fn read_answers(reader: impl AsyncRead + Unpin, pending: &Pending) -> LinkEnd {
    let mut reader = BufReader::with_capacity(BUFFER_BYTES, reader);
    loop {
        let frame = match read_frame(&mut reader, MAX_FRAME_BYTES).await {
            Ok(frame) => frame,
            Err(error) => return LinkEnd::Broken(error),
        };
        let Some(answer) = RpcResponse::decode(frame) else {
            return LinkEnd::Broken(io::Error::new(io::ErrorKind::InvalidData, "not an answer"));
        };
        // The entry is missing if the caller has given up.
        if let Some(reply) = pending.take(answer.id) {
            let _ = reply.send(answer.result.map_err(RpcError));
        }
    }
}

async fn write_calls(writer: impl AsyncWrite + Unpin, mut calls: mpsc::Receiver<Outgoing>) -> LinkEnd {
    let mut writer = BufWriter::with_capacity(BUFFER_BYTES, writer);
    loop {
        let Some(first) = calls.recv().await else { return LinkEnd::Dropped };
        let mut next = Some(first);
        // All queued calls share one flush.
        while let Some(Outgoing { id, service, body }) = next {
            if let Err(error) = put_frame(&mut writer, &RpcRequest::head(id, service), &body).await {
                return LinkEnd::Broken(error);
            }
            next = calls.try_recv().ok();
        }
        if let Err(error) = writer.flush().await {
            return LinkEnd::Broken(error);
        }
    }
}
