//! The kinds of byte streams that a session is made of.

use super::simulated::MemoryStream;
use super::waker::SocketWaker;
use quorate_transport::{LocalStream, PeerStream};
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use std::io;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::task::coop;
use tokio_rustls::server::TlsStream;

pub struct Stream {
    pub socket: StreamSocket,
    /// The last read was a [`Stream::poll_read_with`] that returned Pending.
    waker_registered: bool,
}

pub enum StreamSocket {
    /// A client without TLS.
    Tcp(TcpStream),
    /// A client with TLS.
    Tls(Box<TlsStream<TcpStream>>),
    /// A Postgres on this node.
    Unix(LocalStream),
    /// Another node.
    Peer(Box<Counted<PeerStream>>),
    /// Any of these, in a simulation.
    Memory(Box<Counted<Box<dyn MemoryStream>>>),
}

/// Counts written bytes, for comparison with what the remote gate reports as delivered.
pub struct Counted<S> {
    stream: S,
    written: u64,
}

impl<S: Into<StreamSocket>> From<S> for Stream {
    fn from(socket: S) -> Stream {
        Stream { socket: socket.into(), waker_registered: false }
    }
}

impl From<TcpStream> for StreamSocket {
    fn from(tcp: TcpStream) -> StreamSocket {
        StreamSocket::Tcp(tcp)
    }
}

impl From<TlsStream<TcpStream>> for StreamSocket {
    fn from(tls: TlsStream<TcpStream>) -> StreamSocket {
        StreamSocket::Tls(Box::new(tls))
    }
}

impl From<LocalStream> for StreamSocket {
    fn from(unix: LocalStream) -> StreamSocket {
        StreamSocket::Unix(unix)
    }
}

impl From<PeerStream> for StreamSocket {
    fn from(peer: PeerStream) -> StreamSocket {
        StreamSocket::Peer(Box::new(Counted { stream: peer, written: 0 }))
    }
}

impl From<Box<dyn MemoryStream>> for StreamSocket {
    fn from(stream: Box<dyn MemoryStream>) -> StreamSocket {
        StreamSocket::Memory(Box::new(Counted { stream, written: 0 }))
    }
}

impl Stream {
    /// Whether a read is pointless: the last one was pending, and this stream's own waker has not fired.
    #[inline]
    pub fn is_quiet(&self, waker: &SocketWaker) -> bool {
        self.waker_registered && !waker.was_woken()
    }

    /// Reads, or registers the socket's waker. Also pending once the task's budget is spent, so that a loop of
    /// reads yields: a multiplexed stream is filled by another thread, and could stay ready for ever.
    #[inline]
    pub fn poll_read_with(&mut self, waker: &SocketWaker, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let heard = waker.poll_with(|cx| {
            let budget = ready!(coop::poll_proceed(cx));
            let read = ready!(Pin::new(&mut *self).poll_read(cx, buffer));
            budget.made_progress();
            Poll::Ready(read)
        });
        self.waker_registered = heard.is_pending();
        heard
    }

    /// Whether written bytes may stay inside until they are flushed.
    pub fn buffers(&self) -> bool {
        matches!(self.socket, StreamSocket::Tls(_) | StreamSocket::Peer(_))
    }

    /// Bytes written since it was opened: only counted towards another node, and 0 elsewhere.
    pub fn written(&self) -> u64 {
        match &self.socket {
            StreamSocket::Peer(s) => s.written,
            StreamSocket::Memory(s) if s.stream.is_remote() => s.written,
            StreamSocket::Tcp(_) | StreamSocket::Tls(_) | StreamSocket::Unix(_) | StreamSocket::Memory(_) => {
                0
            }
        }
    }

    /// Whether the kernel has neither data nor EOF.
    pub fn is_silent(&self) -> bool {
        match &self.socket {
            StreamSocket::Tcp(s) => quorate_transport::is_silent(s),
            StreamSocket::Tls(s) => quorate_transport::is_silent(s.get_ref().0),
            StreamSocket::Unix(s) => s.is_silent(),
            StreamSocket::Peer(s) => s.stream.is_silent(),
            StreamSocket::Memory(s) => s.stream.is_silent(),
        }
    }

    /// Whether the peer reset the connection. The kernel reports this only once.
    pub fn is_reset(&self) -> bool {
        let has_error = |tcp: &TcpStream| !matches!(tcp.take_error(), Ok(None));
        match &self.socket {
            StreamSocket::Tcp(s) => has_error(s),
            StreamSocket::Tls(s) => has_error(s.get_ref().0),
            StreamSocket::Unix(_) => false,
            StreamSocket::Peer(s) => s.stream.is_reset(),
            StreamSocket::Memory(s) => s.stream.is_reset(),
        }
    }

    /// Reads directly from the kernel; the runtime later sees a spurious readiness. Encrypted streams are
    /// only probed.
    pub fn read_now(&self, buffer: &mut [u8]) -> ReadNow {
        match &self.socket {
            StreamSocket::Tcp(s) => ReadNow::read(s, buffer),
            StreamSocket::Unix(s) => ReadNow::read(s, buffer),
            StreamSocket::Tls(_) | StreamSocket::Peer(_) | StreamSocket::Memory(_) if self.is_silent() => {
                ReadNow::Nothing
            }
            StreamSocket::Tls(_) | StreamSocket::Peer(_) | StreamSocket::Memory(_) => ReadNow::Something,
        }
    }
}

/// The result of a read that never waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadNow {
    Nothing,
    /// Data, EOF or an error awaits a regular read.
    Something,
    /// The number of bytes read.
    Read(usize),
}

impl ReadNow {
    fn read(socket: impl AsFd, buffer: &mut [u8]) -> ReadNow {
        match recv(socket, &mut *buffer, RecvFlags::DONTWAIT) {
            Ok((bytes, _)) if bytes > 0 => ReadNow::Read(bytes),
            // The next read reports EOF again.
            Ok(_) => ReadNow::Something,
            Err(Errno::WOULDBLOCK | Errno::INTR) => ReadNow::Nothing,
            // The kernel does not repeat the error.
            Err(_) => ReadNow::Something,
        }
    }
}

macro_rules! each {
    ($stream:expr, $inner:ident => $call:expr) => {
        match &mut $stream.get_mut().socket {
            StreamSocket::Tcp($inner) => $call,
            StreamSocket::Tls($inner) => $call,
            StreamSocket::Unix($inner) => $call,
            StreamSocket::Peer(counted) => {
                let $inner = &mut counted.stream;
                $call
            }
            StreamSocket::Memory(counted) => {
                let $inner = &mut counted.stream;
                $call
            }
        }
    };
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // This read replaces the registered waker.
        self.waker_registered = false;
        each!(self, s => Pin::new(s).poll_read(cx, buf))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = each!(self.as_mut(), s => Pin::new(s).poll_write(cx, buf));
        if let Poll::Ready(Ok(bytes)) = &written {
            match &mut self.socket {
                StreamSocket::Peer(counted) => counted.written += *bytes as u64,
                StreamSocket::Memory(counted) => counted.written += *bytes as u64,
                StreamSocket::Tcp(_) | StreamSocket::Tls(_) | StreamSocket::Unix(_) => {}
            }
        }
        written
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        each!(self, s => Pin::new(s).poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        each!(self, s => Pin::new(s).poll_shutdown(cx))
    }
}

impl std::fmt::Debug for Stream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match &self.socket {
            StreamSocket::Tcp(_) => "Tcp",
            StreamSocket::Tls(_) => "Tls",
            StreamSocket::Unix(_) => "Unix",
            StreamSocket::Peer(_) => "Peer",
            StreamSocket::Memory(_) => "Memory",
        })
    }
}
