//! An in-memory Unix socket. Written bytes are readable at once, even after the writer is dropped.

use parking_lot::Mutex;
use quorate_proxy::pipe::simulated::MemoryStream;
use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

#[derive(Default)]
struct Direction {
    bytes: VecDeque<u8>,
    ended: bool,
    /// The reading end was dropped.
    left: bool,
    reader: Option<Waker>,
}

pub struct SimSocket {
    from: Arc<Mutex<Direction>>,
    to: Arc<Mutex<Direction>>,
}

pub fn pair() -> (SimSocket, SimSocket) {
    let (one, other) = <(Arc<Mutex<Direction>>, Arc<Mutex<Direction>>)>::default();
    (SimSocket { from: one.clone(), to: other.clone() }, SimSocket { from: other, to: one })
}

fn end(way: &Mutex<Direction>) {
    let mut way = way.lock();
    way.ended = true;
    if let Some(reader) = way.reader.take() {
        reader.wake();
    }
}

impl AsyncRead for SimSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut way = self.from.lock();
        if way.bytes.is_empty() && !way.ended {
            way.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let taken = way.bytes.len().min(buffer.remaining());
        let bytes: Vec<u8> = way.bytes.drain(..taken).collect();
        buffer.put_slice(&bytes);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for SimSocket {
    fn poll_write(self: Pin<&mut Self>, _cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut way = self.to.lock();
        if way.left || way.ended {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        way.bytes.extend(bytes);
        if let Some(reader) = way.reader.take() {
            reader.wake();
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        end(&self.to);
        Poll::Ready(Ok(()))
    }
}

impl Drop for SimSocket {
    fn drop(&mut self) {
        self.from.lock().left = true;
        end(&self.to);
    }
}

impl MemoryStream for SimSocket {
    fn is_silent(&self) -> bool {
        let way = self.from.lock();
        way.bytes.is_empty() && !way.ended
    }

    fn is_reset(&self) -> bool {
        false
    }

    fn is_remote(&self) -> bool {
        false
    }
}
