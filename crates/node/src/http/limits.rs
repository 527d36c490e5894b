//! Limits on http connections. Anybody may open them, and they share their descriptors with the client port.
//!
//! A connection on which an operator's statement runs is exempt. The console bounds how many those are.

use super::tls::{CertificateSlot, HttpStream, negotiate};
use axum::extract::connect_info::Connected;
use axum::extract::{ConnectInfo, Request};
use axum::serve::{IncomingStream, Listener};
use futures::future::{BoxFuture, MaybeDone};
use quorate_console::HttpPeer;
use quorate_transport::places::{Party, Place, Places};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::sync::WaitForCancellationFutureOwned;

pub struct LimitedListener {
    listener: TcpListener,
    places: Arc<Places>,
    idle_limit: Duration,
    certificate: CertificateSlot,
}

impl LimitedListener {
    pub fn new(
        listener: TcpListener,
        max_connections: usize,
        idle_limit: Duration,
        certificate: CertificateSlot,
    ) -> Self {
        // With a grace, silent connections would fail the health checks from their own address.
        let places = Places::with_grace(max_connections, Duration::ZERO);
        LimitedListener { listener, places, idle_limit, certificate }
    }
}

impl Listener for LimitedListener {
    type Io = LimitedConnection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (LimitedConnection, SocketAddr) {
        loop {
            // This lets an evicted connection close before the next takes a descriptor.
            tokio::task::yield_now().await;
            let (tcp, address) = Listener::accept(&mut self.listener).await;
            let _ = tcp.set_nodelay(true);
            let peer = HttpPeer::new(address);
            let party = Party::at(Some(address.ip()));
            let Some(place) = self.places.take_for(party, Some(Arc::new(peer.clone())), Instant::now())
            else {
                continue;
            };
            let connection = LimitedConnection {
                stream: MaybeDone::Future(
                    Box::pin(negotiate(tcp, self.certificate.clone(), peer.clone())) as _
                ),
                peer,
                evicted: Box::pin(place.lost.clone().cancelled_owned()),
                _place: place,
                idle_limit: self.idle_limit,
                idle: Box::pin(sleep(self.idle_limit)),
            };
            return (connection, address);
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// Carries a connection's [`HttpPeer`] to its requests.
#[derive(Clone)]
pub struct PeerInfo(HttpPeer);

impl Connected<IncomingStream<'_, LimitedListener>> for PeerInfo {
    fn connect_info(stream: IncomingStream<'_, LimitedListener>) -> PeerInfo {
        PeerInfo(stream.io().peer.clone())
    }
}

impl PeerInfo {
    pub async fn pass_on(
        ConnectInfo(PeerInfo(peer)): ConnectInfo<PeerInfo>,
        mut request: Request,
    ) -> Request {
        request.extensions_mut().insert(peer);
        request
    }
}

pub struct LimitedConnection {
    stream: MaybeDone<BoxFuture<'static, io::Result<Box<dyn HttpStream>>>>,
    peer: HttpPeer,
    _place: Place,
    evicted: Pin<Box<WaitForCancellationFutureOwned>>,
    idle_limit: Duration,
    /// Only a response restarts it, so a request that trickles in times out too.
    idle: Pin<Box<Sleep>>,
}

impl LimitedConnection {
    fn poll_stream(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut Box<dyn HttpStream>>>> {
        if self.peer.take_work() {
            self.idle.as_mut().reset(Instant::now() + self.idle_limit);
        }
        let evicted = self.evicted.as_mut().poll(cx).is_ready();
        if evicted || self.idle.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        ready!(Pin::new(&mut self.stream).poll(cx));
        Poll::Ready(match &mut self.stream {
            MaybeDone::Done(Ok(stream)) => Ok(Pin::new(stream)),
            _ => Err(io::ErrorKind::ConnectionAborted.into()),
        })
    }
}

impl AsyncRead for LimitedConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_stream(cx))?.poll_read(cx, buffer)
    }
}

impl AsyncWrite for LimitedConnection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(ready!(self.poll_stream(cx))?.poll_write(cx, bytes));
        let deadline = Instant::now() + self.idle_limit;
        self.idle.as_mut().reset(deadline);
        Poll::Ready(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_stream(cx))?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_stream(cx))?.poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    async fn serve(idle_limit: Duration) -> SocketAddr {
        let listener = LimitedListener::new(
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
            2,
            idle_limit,
            Default::default(),
        );
        let address = listener.local_addr().unwrap();
        tokio::spawn(axum::serve(listener, axum::Router::new()).into_future());
        address
    }

    /// Sends the request and reads until the server closes or resets the connection.
    async fn exchange(mut stream: TcpStream, request: &str) -> String {
        let mut response = String::new();
        let _ = stream.write_all(request.as_bytes()).await;
        let _ = tokio::time::timeout(Duration::from_secs(60), stream.read_to_string(&mut response))
            .await
            .unwrap();
        response
    }

    #[tokio::test]
    async fn silent_connections_are_closed() {
        let address = serve(Duration::from_millis(50)).await;
        for request in ["", "GET / HT", "GET / HTTP/1.1\r\n\r\n"] {
            exchange(TcpStream::connect(address).await.unwrap(), request).await;
        }
    }

    #[tokio::test]
    async fn the_oldest_connection_makes_room() {
        let address = serve(Duration::from_secs(3600)).await;
        let connect = async || TcpStream::connect(address).await.unwrap();
        let (oldest, others) = (connect().await, [connect().await, connect().await]);
        assert_eq!(exchange(oldest, "").await, "");
        for stream in others {
            assert!(exchange(stream, "GET / HTTP/1.0\r\n\r\n").await.contains("404"));
        }
    }

    #[tokio::test]
    async fn a_statement_outlasts_the_idle_limit_and_a_crowd() {
        let idle_limit = Duration::from_millis(500);
        let listener = LimitedListener::new(
            TcpListener::bind("127.0.0.1:0").await.unwrap(),
            2,
            idle_limit,
            Default::default(),
        );
        let (address, (began, mut has_begun)) =
            (listener.local_addr().unwrap(), tokio::sync::mpsc::channel(1));
        let work = move |ConnectInfo(PeerInfo(peer)): ConnectInfo<PeerInfo>| async move {
            let _working = peer.work();
            began.send(()).await.unwrap();
            sleep(3 * idle_limit).await;
            "done"
        };
        let router = axum::Router::new().fallback(work).into_make_service_with_connect_info::<PeerInfo>();
        tokio::spawn(axum::serve(listener, router).into_future());
        let connect = async || TcpStream::connect(address).await.unwrap();
        let crowd = async {
            has_begun.recv().await;
            [connect().await, connect().await, connect().await]
        };
        assert!(tokio::join!(exchange(connect().await, "GET / HTTP/1.0\r\n\r\n"), crowd).0.ends_with("done"));
    }
}
