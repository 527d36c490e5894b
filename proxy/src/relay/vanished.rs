//! Detects that a client is gone while the relay does not read from it: after its EOF, or while its input waits
//! in full buffers.
//!
//! A half-close and a killed process look the same. The relay therefore repeats a ParameterStatus, which a
//! closed socket answers with a reset. A client that sent Terminate is probed only if its requests
//! look like reads: others run to the end.

use super::{Relay, RelaySide};
use crate::backend::abandoned::AbandonedBackend;
use crate::codec::reply::parameter_status;
use quorate_tasks::Backoff;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep};

const PROBE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));

const TERMINATE: [u8; 5] = [b'X', 0, 0, 0, 4];

#[derive(Debug)]
pub(super) struct ProbeTimer {
    at: Pin<Box<Sleep>>,
    pauses: u32,
}

impl Relay {
    /// Takes the server from a session that ends.
    pub fn abandon(&mut self) -> Option<Box<AbandonedBackend>> {
        self.note_activity();
        let cancels = !self.tracker.is_quiet() && !self.client_state.terminated;
        let backend = self.handle.backend();
        let server = self.detach()?;
        // Cancel requests must still find the backend.
        self.handle.set_backend(backend);
        Some(Box::new(AbandonedBackend::new(*server, cancels)))
    }

    /// Returns true if the client is gone. Polled while a request is pending and the client is not read from.
    #[cold]
    pub(super) fn poll_vanished(&mut self, cx: &mut Context<'_>) -> bool {
        !self.has_sent_terminate() && self.poll_probe(cx)
    }

    fn has_sent_terminate(&self) -> bool {
        self.client_state.terminated || self.up.unprocessed().ends_with(&TERMINATE)
    }

    /// True once, when a client is gone that has sent Terminate behind what may be reads.
    #[inline]
    pub fn is_unattended(&mut self, cx: &mut Context<'_>) -> bool {
        if !self.client_state.ended
            || self.client_state.runs_to_end
            || self.role != RelaySide::Entry
            || !self.has_sent_terminate()
        {
            return false;
        }
        if self.client_state.next_probe.is_none() && self.pending_reads().is_none() {
            self.client_state.runs_to_end = true;
            return false;
        }
        self.client_state.runs_to_end = self.client_state.has_failed || self.poll_probe(cx);
        self.client_state.runs_to_end
    }

    /// Has [`Relay::abandon`] cancel the requests in spite of Terminate.
    pub fn give_up_requests(&mut self) {
        self.client_state.terminated = false;
    }

    fn poll_probe(&mut self, cx: &mut Context<'_>) -> bool {
        loop {
            let new = || ProbeTimer { at: Box::pin(sleep(PROBE_BACKOFF.delay_after(1))), pauses: 1 };
            let look = self.client_state.next_probe.get_or_insert_with(new);
            if look.at.as_mut().poll(cx).is_pending() {
                return false;
            }
            look.pauses = look.pauses.saturating_add(1);
            let next = Instant::now() + PROBE_BACKOFF.delay_after(look.pauses);
            look.at.as_mut().reset(next);
            // No probe before EOF: the unread input may end with Terminate, or belong to a COPY, during which
            // a driver need not expect a ParameterStatus.
            let has_eof = self.client_state.ended && !(self.has_sent_terminate() && self.client.is_silent());
            if self.client.is_reset() || has_eof && !self.send_probe(cx) {
                return true;
            }
        }
    }

    /// Returns false if the write failed.
    fn send_probe(&mut self, cx: &mut Context<'_>) -> bool {
        // A gate stream reports a reset without a probe.
        if self.role != RelaySide::Entry || !self.down.at_boundary() || self.down.has_unsent() {
            return true;
        }
        let mut known = Vec::new();
        if let Some((name, value)) = self.params.current.iter().next() {
            parameter_status(&mut known, name, value);
        }
        self.down.insert(&known);
        self.poll_flush_client(cx) != Poll::Ready(false) && !self.client_state.has_failed
    }

    /// Whether the server works for a client that is gone.
    #[inline]
    pub(super) fn is_left_by_client(&mut self, cx: &mut Context<'_>) -> bool {
        let ended = self.client_state.ended;
        // A pending read reports the client's end by itself.
        if !ended && self.client.is_quiet(&self.from_client.waker) {
            self.client_state.next_probe = None;
            return false;
        }
        self.server.is_some() && !(ended && self.tracker.is_quiet()) && self.poll_vanished(cx)
    }
}
