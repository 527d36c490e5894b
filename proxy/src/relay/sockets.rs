//! Reads from and writes to the two sockets of a relay.

use super::{Relay, RelayEvent, vanished};
use crate::pipe::buffer::MessageBuffer;
use crate::pipe::stream::{ReadNow, Stream};
use crate::pipe::waker::SocketWaker;
use crate::scheduling::busy_poll::{AwaitedSide, PollResult};
use crate::session_handle::SessionHandle;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncWrite, ReadBuf};

/// State of the client's socket.
#[derive(Debug, Default)]
pub(super) struct ClientSocketState {
    pub(super) unflushed: bool,
    /// The client sent Terminate or EOF. It may still be reading.
    pub(super) ended: bool,
    /// The client sent Terminate. Earlier requests run even if it no longer reads.
    pub(super) terminated: bool,
    /// A write has failed after Terminate.
    pub(super) has_failed: bool,
    /// The requests before its Terminate are not, or no longer, looked at for reads to drop.
    pub(super) runs_to_end: bool,
    /// When to check whether a client is gone that the relay does not read from.
    pub(super) next_probe: Option<vanished::ProbeTimer>,
}

/// State of reading from one socket.
#[derive(Debug)]
pub(super) struct ReadSide {
    pub(super) waker: SocketWaker,
    /// The rest of a large message is dropped.
    pub(super) dropping: bool,
    /// Returned once the messages before it are written.
    pub(super) stop: Option<Box<RelayEvent>>,
}

impl ReadSide {
    pub(super) fn new(handle: &Arc<SessionHandle>) -> ReadSide {
        ReadSide { waker: SocketWaker::new(handle), dropping: false, stop: None }
    }
}

impl Relay {
    /// Ready: nothing is left to be written.
    pub(super) fn poll_write_server(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.is_restricted() {
            return self.poll_write_restricted(cx);
        }
        while self.up.has_unsent() {
            let Some(server) = &mut self.server else {
                self.up.discard_unsent();
                break;
            };
            if server.write_failed {
                self.up.discard_unsent();
                break;
            }
            if server.permit.as_ref().is_some_and(|p| !p.may_enter()) {
                // The gate wakes the session when it reopens.
                return Poll::Pending;
            }
            match Pin::new(&mut server.stream).poll_write(cx, self.up.unsent()) {
                Poll::Ready(Ok(n)) if n > 0 => {
                    self.up.advance(n);
                    server.unflushed = server.stream.buffers();
                }
                // The backend's remaining output must still be read.
                Poll::Ready(_) => server.write_failed = true,
                Poll::Pending => return Poll::Pending,
            }
        }
        if let Some(server) = &mut self.server
            && server.unflushed
        {
            match Pin::new(&mut server.stream).poll_flush(cx) {
                Poll::Ready(Ok(())) => server.unflushed = false,
                Poll::Ready(Err(_)) => (server.unflushed, server.write_failed) = (false, true),
                Poll::Pending => return Poll::Pending,
            }
        }
        Poll::Ready(())
    }

    /// Half-closes the backend's stream; its output is still read. Returns false without a backend.
    pub(super) fn close_server_write(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(server) = &mut self.server else { return false };
        if !server.write_closed && !server.write_failed {
            match Pin::new(&mut server.stream).poll_shutdown(cx) {
                Poll::Ready(Ok(())) => server.write_closed = true,
                Poll::Ready(Err(_)) => server.write_failed = true,
                Poll::Pending => {}
            }
        }
        true
    }

    /// Sends all processed output to the client.
    pub async fn flush_client(&mut self) -> io::Result<()> {
        poll_fn(|cx| match self.poll_flush_client(cx) {
            Poll::Ready(true) => Poll::Ready(Ok(())),
            Poll::Ready(false) => Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
            Poll::Pending => Poll::Pending,
        })
        .await
    }

    /// Ready(false) if the write failed.
    #[inline]
    pub(super) fn poll_flush_client(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        while self.down.has_unsent() {
            match Pin::new(&mut self.client).poll_write(cx, self.down.unsent()) {
                Poll::Ready(Ok(n)) if n > 0 => {
                    self.down.advance(n);
                    self.client_state.unflushed = self.client.buffers();
                }
                Poll::Ready(_) if self.client_state.terminated => {
                    self.client_state.has_failed = true;
                    self.down.discard_unsent();
                }
                Poll::Ready(_) => return Poll::Ready(false),
                Poll::Pending => return Poll::Pending,
            }
        }
        if self.client_state.unflushed {
            match Pin::new(&mut self.client).poll_flush(cx) {
                Poll::Ready(polled) if polled.is_ok() || self.client_state.terminated => {
                    self.client_state.unflushed = false
                }
                Poll::Ready(_) => return Poll::Ready(false),
                Poll::Pending => return Poll::Pending,
            }
        }
        Poll::Ready(true)
    }

    /// Buffers input while the session waits for a backend, and returns when the client is gone. EOF after a
    /// request may be only a half-close.
    pub async fn client_gone(&mut self) {
        poll_fn(|cx| self.poll_client_gone(cx)).await;
    }

    pub fn poll_client_gone(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.handle.register(cx.waker());
        while !self.client_state.ended && self.up.has_space() {
            match poll_fill(&mut self.client, &mut self.up, &self.from_client.waker) {
                Poll::Ready(Ok(n)) if n > 0 => {}
                Poll::Ready(Ok(_)) => self.client_state.ended = true,
                Poll::Ready(Err(_)) => return Poll::Ready(()),
                Poll::Pending => return Poll::Pending,
            }
        }
        let waits = !self.client_state.ended || self.up.has_unprocessed() || !self.tracker.is_quiet();
        if waits && !self.poll_vanished(cx) { Poll::Pending } else { Poll::Ready(()) }
    }

    #[inline]
    pub(super) fn busy_poll_sockets(&mut self) -> PollResult {
        let (session, signals) = (self.number(), self.seen_signals);
        let Relay { client, server, tracker, up, down, handle, busy_poll, .. } = self;
        let Some(server) = server else { return PollResult::Nothing };
        let (waits_for, stream, other, buffer) = match tracker.is_quiet() {
            true => (AwaitedSide::Client, &*client, &server.stream, up),
            false => (AwaitedSide::Server, &server.stream, &*client, down),
        };
        // Commits take long, and the processes that perform them need the CPUs.
        if !buffer.has_space() || tracker.awaits_end() {
            return PollResult::Nothing;
        }
        let interrupted = || handle.signals() != signals || !other.is_silent();
        let seen = busy_poll.spin(session, waits_for, || try_read(stream, buffer, interrupted));
        buffer.release_if_empty();
        seen
    }
}

/// Reads available bytes into the buffer unless `interrupted`.
pub(super) fn try_read(
    stream: &Stream,
    buffer: &mut MessageBuffer,
    interrupted: impl Fn() -> bool,
) -> PollResult {
    // Checked before reading, so that bytes read are always reported.
    if interrupted() {
        return PollResult::Ready;
    }
    match stream.read_now(buffer.space()) {
        ReadNow::Nothing => PollResult::Nothing,
        ReadNow::Something => PollResult::Ready,
        ReadNow::Read(bytes) => {
            buffer.fill(bytes);
            PollResult::Read
        }
    }
}

/// Reads once; `Ok(0)` is EOF.
#[inline]
pub(super) fn poll_fill(
    stream: &mut Stream,
    buffer: &mut MessageBuffer,
    waker: &SocketWaker,
) -> Poll<io::Result<usize>> {
    if stream.is_quiet(waker) {
        return Poll::Pending;
    }
    let mut space = ReadBuf::new(buffer.space());
    let polled = stream.poll_read_with(waker, &mut space);
    let read = space.filled().len();
    if read > 0 {
        buffer.fill(read);
    } else {
        buffer.release_if_empty();
    }
    polled.map_ok(|()| read)
}
