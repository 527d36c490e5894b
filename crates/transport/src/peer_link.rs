//! The link to one node: connects on demand and reconnects with backoff.

use crate::CallError;
use crate::dial::dial;
use crate::identity::Identity;
use crate::link::{LinkEnd, RpcLink};
use crate::message::Preface;
use parking_lot::Mutex;
use quorate_model::NodeId;
use quorate_tasks::{Backoff, spawn_once, spawn_once_on};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{broadcast, watch};
use tokio::time::{Instant, timeout};

/// How long one attempt to connect may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const RECONNECT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(200));

type Attempt = watch::Receiver<Option<Result<Arc<RpcLink>, CallError>>>;

enum State {
    /// No connection; none is attempted before `retry_at`, and calls fail with `error` until then.
    Down {
        retry_at: Instant,
        error: CallError,
    },
    Idle,
    Connecting(Attempt),
    Up(Arc<RpcLink>),
}

/// State shared by all links of a node.
pub(crate) struct LinkContext {
    pub(crate) identity: Arc<Identity>,
    /// Runs calls.
    pub(crate) runtime: Handle,
    /// Runs incoming streams.
    pub(crate) streams: Handle,
    pub(crate) lost: broadcast::Sender<NodeId>,
}

pub(crate) struct PeerLink {
    node: NodeId,
    inner: Mutex<Inner>,
}

struct Inner {
    address: String,
    backoff: Backoff,
    state: State,
}

impl PeerLink {
    pub(crate) fn new(node: NodeId, address: String) -> Arc<PeerLink> {
        Arc::new(PeerLink {
            node,
            inner: Mutex::new(Inner { address, backoff: RECONNECT_BACKOFF, state: State::Idle }),
        })
    }

    pub(crate) fn address(&self) -> String {
        self.inner.lock().address.clone()
    }

    /// Takes effect at once: the connection to the old address is dropped.
    pub(crate) fn set_address(&self, address: String) {
        let mut inner = self.inner.lock();
        if inner.address != address {
            *inner = Inner { address, backoff: RECONNECT_BACKOFF, state: State::Idle };
        }
    }

    /// Makes the next call reconnect. Calls in flight finish on the old connection, which is returned.
    pub(crate) fn renew(&self) -> Option<Arc<RpcLink>> {
        let mut inner = self.inner.lock();
        let State::Up(link) = &inner.state else { return None };
        let former = link.clone();
        inner.state = State::Idle;
        Some(former)
    }

    pub(crate) fn reset_backoff(&self) {
        let mut inner = self.inner.lock();
        inner.backoff.reset();
        if matches!(inner.state, State::Down { .. }) {
            inner.state = State::Idle;
        }
    }

    /// The link, connecting first if there is none. Concurrent callers share one attempt.
    pub(crate) async fn link(
        self: &Arc<Self>,
        context: &Arc<LinkContext>,
    ) -> Result<Arc<RpcLink>, CallError> {
        let mut attempt = match self.link_or_attempt(context)? {
            Found::Link(link) => return Ok(link),
            Found::Attempt(attempt) => attempt,
        };
        let outcome = attempt.wait_for(Option::is_some).await.ok().and_then(|r| r.clone());
        outcome.unwrap_or_else(|| Err(CallError::Unreachable("connecting was given up".to_owned())))
    }

    fn link_or_attempt(self: &Arc<Self>, context: &Arc<LinkContext>) -> Result<Found, CallError> {
        let mut inner = self.inner.lock();
        match &inner.state {
            State::Up(link) if !link.is_broken() => return Ok(Found::Link(link.clone())),
            // A closed channel means that the attempt's runtime has shut down.
            State::Connecting(attempt) if attempt.has_changed().is_ok() => {
                return Ok(Found::Attempt(attempt.clone()));
            }
            State::Down { retry_at, error } if Instant::now() < *retry_at => return Err(error.clone()),
            _ => {}
        }
        let (done, attempt) = watch::channel(None);
        inner.state = State::Connecting(attempt.clone());
        let address = inner.address.clone();
        let slot = self.clone();
        let context = context.clone();
        let runtime = context.runtime.clone();
        spawn_once_on("transport.connect", &runtime, async move {
            let outcome = connect(slot.node, &address, &context).await;
            slot.record_attempt(&address, &outcome);
            done.send_replace(Some(outcome));
        });
        Ok(Found::Attempt(attempt))
    }

    fn record_attempt(&self, address: &str, outcome: &Result<Arc<RpcLink>, CallError>) {
        let mut inner = self.inner.lock();
        if inner.address != address {
            return;
        }
        match outcome {
            Ok(link) => {
                inner.backoff.reset();
                inner.state = State::Up(link.clone());
            }
            Err(error) => {
                let retry_at = Instant::now() + inner.backoff.next_delay();
                inner.state = State::Down { retry_at, error: error.clone() };
            }
        }
    }
}

enum Found {
    Link(Arc<RpcLink>),
    Attempt(Attempt),
}

async fn connect(node: NodeId, address: &str, context: &Arc<LinkContext>) -> Result<Arc<RpcLink>, CallError> {
    let preface = Preface::Rpc(context.identity.cluster());
    let dialing = dial(&context.identity, node, address, &preface);
    let stream = timeout(CONNECT_TIMEOUT, dialing).await.unwrap_or_else(|_| {
        Err(CallError::Unreachable(format!("no connection within {CONNECT_TIMEOUT:?}")))
    })?;
    let (link, driver) = RpcLink::new(stream);
    let me = context.identity.node();
    let lost = context.lost.clone();
    spawn_once("transport.call_connection", async move {
        if let LinkEnd::Broken(error) = driver.await {
            tracing::info!(node = %me, peer = %node, %error, "lost the connection for calls");
            // There may be no subscriber.
            let _ = lost.send(node);
        }
    });
    Ok(link)
}
