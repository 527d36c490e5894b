//! The frames that a multiplexed connection has not sent yet.

use super::frame::Frame;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::AsyncWrite;

/// Writers wait while this much is queued.
const MAX_QUEUED_BYTES: usize = 256 * 1024;
/// An empty buffer larger than this is freed.
const IDLE_BYTES: usize = 32 * 1024;

#[derive(Default)]
pub(super) struct SendQueue {
    /// `bytes[sent..]` is unsent.
    bytes: Vec<u8>,
    sent: usize,
    /// TLS may still buffer written bytes.
    unflushed: bool,
}

impl SendQueue {
    pub(super) fn push(&mut self, stream: u32, frame: Frame<'_>) {
        frame.put(stream, &mut self.bytes);
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes.len() - self.sent >= MAX_QUEUED_BYTES
    }

    pub(super) fn has_to_send(&self) -> bool {
        self.sent < self.bytes.len() || self.unflushed
    }

    /// Ready once everything is written and flushed.
    pub(super) fn poll_send(
        &mut self,
        mut socket: Pin<&mut impl AsyncWrite>,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        // On a slow link, writers refill the queue before it is ever empty.
        if self.sent >= MAX_QUEUED_BYTES {
            self.bytes.drain(..std::mem::take(&mut self.sent));
        }
        while self.sent < self.bytes.len() {
            match ready!(socket.as_mut().poll_write(cx, &self.bytes[self.sent..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => self.sent += bytes,
            }
            self.unflushed = true;
        }
        self.sent = 0;
        self.bytes.clear();
        if self.bytes.capacity() > IDLE_BYTES {
            self.bytes = Vec::new();
        }
        if self.unflushed {
            ready!(socket.poll_flush(cx))?;
            self.unflushed = false;
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::frame::{HEAD_BYTES, MAX_DATA_BYTES, front};
    use super::*;
    use std::task::Waker;
    use tokio::io::AsyncReadExt;

    #[tokio::test]
    async fn a_queue_that_never_empties_keeps_its_size_and_its_order() {
        let mut received = [0; HEAD_BYTES + MAX_DATA_BYTES];
        let (mut socket, mut peer) = tokio::io::duplex(received.len());
        let (mut queue, mut pushed) = (SendQueue::default(), 0);
        for expected in 0..200 {
            while !queue.is_full() {
                queue.push(pushed, Frame::Data(&[7; MAX_DATA_BYTES]));
                pushed += 1;
            }
            // Renews the task's budget, without which the socket takes nothing.
            tokio::task::yield_now().await;
            let sent = queue.poll_send(Pin::new(&mut socket), &mut Context::from_waker(Waker::noop()));
            assert!(sent.is_pending());
            peer.read_exact(&mut received).await.unwrap();
            assert_eq!(front(&received).unwrap().unwrap().0, expected);
            assert!(queue.bytes.len() < 3 * MAX_QUEUED_BYTES, "after {expected} frames");
        }
    }
}
