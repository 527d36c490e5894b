//! Sends and answers probes.

use super::link::{COSTLY_PADDING_MS, ProbeOutcome};
use super::monitor::VerdictMonitor;
use super::observation::ProbeMessage;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_model::NodeId;
use quorate_transport::{
    CallError, Handler, PROBE_BYTES, PeerNetwork, RpcError, Service, decode, diagnose_link, encode, pad_probe,
};
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub(super) const PROBE_INTERVAL: Duration = Duration::from_millis(500);
const SHARED_DEADLINE: Duration = Duration::from_millis(600);
const NEW_CONNECTION_DEADLINE: Duration = Duration::from_secs(1);
const SMALL_DEADLINE: Duration = Duration::from_millis(250);
/// A connection for sessions gets longer, because its end aborts their transactions.
const SESSIONS_DEADLINE: Duration = Duration::from_millis(500);

pub(super) struct Prober {
    pub monitor: Mutex<VerdictMonitor>,
    started: Instant,
    stop: CancellationToken,
}

impl Prober {
    pub fn new(monitor: VerdictMonitor, stop: CancellationToken) -> Prober {
        Prober { monitor: Mutex::new(monitor), started: Instant::now(), stop }
    }

    pub fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Probes the shared connection, and then a new one if that has failed or is due.
    pub async fn probe(&self, peers: &dyn PeerNetwork, to: NodeId) {
        let plan = self.monitor.lock().begin_probe(to, self.now_ms());
        let extra = Duration::from_millis(plan.extra_ms);
        let began = Instant::now();
        let shared = self.measure(peers, to, plan.is_padded, SHARED_DEADLINE + extra).await;
        if let Some(outcome) = shared.filter(|_| !plan.tries_new_connection) {
            return self.end(to, outcome);
        }
        // The round trip may have grown since the plan was made.
        let distance = if shared.is_some() { 4 * began.elapsed() } else { Duration::ZERO };
        let deadline = NEW_CONNECTION_DEADLINE + extra.max(distance);
        let dialled = Instant::now();
        let message = self.message(to, plan.is_padded || shared.is_none());
        let answer = peers.call_anew(to, Service::Probe, message, deadline).await;
        match answer.and_then(|answer| self.read(&answer).map_err(CallError::Refused)) {
            Ok(()) => {
                self.end(to, shared.unwrap_or(ProbeOutcome::AnsweredAnew));
                if shared.is_none() {
                    self.replace_if_silent(peers, to, extra + dialled.elapsed()).await;
                }
            }
            Err(CallError::Refused(_)) => self.end(to, ProbeOutcome::Refused),
            Err(error) => {
                let fault = diagnose_link(peers, to, &error, SMALL_DEADLINE).await;
                self.end(to, ProbeOutcome::Failed(fault));
            }
        }
    }

    /// Returns `None` if the shared connection gives no answer.
    async fn measure(
        &self,
        peers: &dyn PeerNetwork,
        to: NodeId,
        is_padded: bool,
        deadline: Duration,
    ) -> Option<ProbeOutcome> {
        let took_ms = match self.timed_call(peers, to, self.message(to, is_padded), deadline).await {
            Ok(took_ms) => took_ms,
            Err(CallError::Refused(_)) => return Some(ProbeOutcome::Refused),
            Err(_) => return None,
        };
        let small_ms = if took_ms > COSTLY_PADDING_MS {
            self.timed_call(peers, to, ProbeMessage::EMPTY.into(), Duration::from_millis(took_ms))
                .await
                .unwrap_or(took_ms)
        } else {
            took_ms
        };
        Some(ProbeOutcome::Answered { took_ms, small_ms })
    }

    /// The peer may only have paused, so the shared connection gets another chance after a new one has answered.
    async fn replace_if_silent(&self, peers: &dyn PeerNetwork, to: NodeId, extra: Duration) {
        let again = self.timed_call(peers, to, ProbeMessage::EMPTY.into(), SMALL_DEADLINE + extra).await;
        if matches!(again, Err(CallError::Timeout(_))) {
            tracing::info!(peer = %to, "only new connections answer, so the open ones are replaced");
            peers.replace_connections(to, SESSIONS_DEADLINE + extra).await;
        }
    }

    async fn timed_call(
        &self,
        peers: &dyn PeerNetwork,
        to: NodeId,
        message: Bytes,
        deadline: Duration,
    ) -> Result<u64, CallError> {
        let began = Instant::now();
        let answer = peers.call(to, Service::Probe, message, deadline).await?;
        self.read(&answer).map_err(CallError::Refused)?;
        Ok(began.elapsed().as_millis() as u64)
    }

    fn end(&self, to: NodeId, outcome: ProbeOutcome) {
        self.monitor.lock().end_probe(to, outcome);
    }

    fn message(&self, to: NodeId, is_padded: bool) -> Bytes {
        let news = self.monitor.lock().news_for(to, self.now_ms());
        let body = encode(&ProbeMessage { news });
        if is_padded { pad_probe(&body) } else { body }
    }

    fn read(&self, message: &[u8]) -> Result<(), RpcError> {
        let ProbeMessage { news } = decode(message)?;
        self.monitor.lock().hear(news, self.now_ms());
        Ok(())
    }
}

#[async_trait::async_trait]
impl Handler for Prober {
    async fn call(&self, from: NodeId, body: Bytes) -> Result<Bytes, RpcError> {
        if self.stop.is_cancelled() {
            return Err(RpcError::new("this node is stopping"));
        }
        self.read(&body)?;
        // If commits wait because large packets are lost, the caller must find that out by its own probe.
        let is_urgent = body.len() > ProbeMessage::EMPTY.len() && self.monitor.lock().has_waiting_commits();
        Ok(self.message(from, is_urgent || body.len() >= PROBE_BYTES))
    }
}
