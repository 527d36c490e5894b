//! A pipe of bytes: a client's connection, or a session between two nodes.

use super::{Pipe, PipePoll};
use crate::net::wire::PipeMessage;
use bytes::Bytes;
use quorate_proxy::pipe::simulated::MemoryStream;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub struct ByteStream {
    pipe: Pipe,
    /// Received bytes not yet read.
    rest: Bytes,
    is_shut_down: bool,
}

impl ByteStream {
    pub fn new(pipe: Pipe) -> ByteStream {
        ByteStream { pipe, rest: Bytes::new(), is_shut_down: false }
    }
}

impl AsyncRead for ByteStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.rest.is_empty() {
            match self.pipe.poll_receive(cx) {
                PipePoll::Ready(PipeMessage::Bytes(bytes)) => self.rest = bytes,
                PipePoll::Ready(_) => return Poll::Ready(Err(io::ErrorKind::InvalidData.into())),
                PipePoll::Ended => return Poll::Ready(Ok(())),
                PipePoll::Broken => return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
                PipePoll::Pending => return Poll::Pending,
            }
        }
        let taken = self.rest.len().min(buffer.remaining());
        buffer.put_slice(&self.rest.split_to(taken));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ByteStream {
    fn poll_write(self: Pin<&mut Self>, _cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.is_shut_down || self.pipe.is_peer_gone() {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        self.pipe.send(PipeMessage::Bytes(Bytes::copy_from_slice(bytes)));
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_shut_down {
            self.is_shut_down = true;
            self.pipe.end();
        }
        Poll::Ready(Ok(()))
    }
}

impl MemoryStream for ByteStream {
    fn is_silent(&self) -> bool {
        self.rest.is_empty() && self.pipe.is_silent()
    }

    fn is_reset(&self) -> bool {
        self.pipe.is_peer_gone()
    }

    fn is_remote(&self) -> bool {
        true
    }
}
