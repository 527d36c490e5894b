//! A private byte stream between two nodes.

use crate::local::is_silent;
use crate::mux::MuxStream;
use crate::read_ahead::ReadAhead;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsStream;

/// An authenticated byte stream, on a dedicated TLS connection or multiplexed on a shared one (see `mux`).
///
/// A dedicated connection has keepalives but no `TCP_USER_TIMEOUT`: a slow client or stalled standby can keep
/// the window closed indefinitely, which Linux would treat as a dead peer. The stream's owner decides when to
/// give up. A shared connection is always read, so it does have the timeout.
pub struct PeerStream(Kind);

enum Kind {
    Own(Box<TlsStream<ReadAhead>>),
    Shared(MuxStream),
    /// Within one node.
    Pair(tokio::net::UnixStream),
}

impl PeerStream {
    pub(crate) fn own(tls: TlsStream<ReadAhead>) -> PeerStream {
        PeerStream(Kind::Own(Box::new(tls)))
    }

    pub(crate) fn shared(stream: MuxStream) -> PeerStream {
        PeerStream(Kind::Shared(stream))
    }

    pub(crate) fn pair() -> io::Result<(PeerStream, PeerStream)> {
        tokio::net::UnixStream::pair()
            .map(|(one, other)| (PeerStream(Kind::Pair(one)), PeerStream(Kind::Pair(other))))
    }

    /// Whether neither data nor EOF has arrived, even in the kernel.
    pub fn is_silent(&self) -> bool {
        match &self.0 {
            Kind::Own(tls) => is_silent(tls.get_ref().0.tcp()),
            Kind::Shared(stream) => stream.is_silent(),
            Kind::Pair(stream) => is_silent(stream),
        }
    }

    /// Whether the peer has stopped accepting data, which can happen after its EOF.
    pub fn is_reset(&self) -> bool {
        match &self.0 {
            Kind::Own(tls) => !matches!(tls.get_ref().0.tcp().take_error(), Ok(None)),
            Kind::Shared(stream) => stream.is_reset(),
            Kind::Pair(_) => false,
        }
    }
}

macro_rules! each {
    ($stream:expr, $inner:ident => $call:expr) => {
        match &mut $stream.get_mut().0 {
            Kind::Own($inner) => $call,
            Kind::Shared($inner) => $call,
            Kind::Pair($inner) => $call,
        }
    };
}

impl AsyncRead for PeerStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        each!(self, s => Pin::new(s).poll_read(cx, buf))
    }
}

impl AsyncWrite for PeerStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        each!(self, s => Pin::new(s).poll_write(cx, buf))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        each!(self, s => Pin::new(s).poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        match &self.0 {
            Kind::Own(tls) => tls.is_write_vectored(),
            Kind::Shared(stream) => stream.is_write_vectored(),
            Kind::Pair(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        each!(self, s => Pin::new(s).poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        each!(self, s => Pin::new(s).poll_shutdown(cx))
    }
}

impl std::fmt::Debug for PeerStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PeerStream")
    }
}
