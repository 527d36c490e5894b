//! Limits on http connections. The port has no authentication and shares its descriptors with the client port.

use axum::serve::Listener;
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::time::{Instant, Sleep, sleep};

pub struct LimitedListener {
    listener: TcpListener,
    max_connections: usize,
    idle_limit: Duration,
    /// Oldest first. Dropping a sender closes its connection.
    open: VecDeque<oneshot::Sender<()>>,
}

impl LimitedListener {
    pub fn new(listener: TcpListener, max_connections: usize, idle_limit: Duration) -> Self {
        LimitedListener { listener, max_connections, idle_limit, open: VecDeque::new() }
    }
}

impl Listener for LimitedListener {
    type Io = LimitedConnection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (LimitedConnection, SocketAddr) {
        let (stream, address) = Listener::accept(&mut self.listener).await;
        self.open.retain(|connection| !connection.is_closed());
        // Refusing the newest instead would let silent connections fail every health check.
        if self.open.len() >= self.max_connections {
            self.open.pop_front();
            tokio::task::yield_now().await;
        }
        let (keep, evicted) = oneshot::channel();
        self.open.push_back(keep);
        let idle_limit = self.idle_limit;
        (LimitedConnection { stream, evicted, idle_limit, idle: Box::pin(sleep(idle_limit)) }, address)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

pub struct LimitedConnection {
    stream: TcpStream,
    evicted: oneshot::Receiver<()>,
    idle_limit: Duration,
    /// Only a response restarts it, so a request that trickles in times out too.
    idle: Pin<Box<Sleep>>,
}

impl LimitedConnection {
    fn usable(&mut self, cx: &mut Context<'_>) -> io::Result<Pin<&mut TcpStream>> {
        let evicted = self.evicted.is_terminated() || Pin::new(&mut self.evicted).poll(cx).is_ready();
        if evicted || self.idle.as_mut().poll(cx).is_ready() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        Ok(Pin::new(&mut self.stream))
    }
}

impl AsyncRead for LimitedConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.usable(cx)?.poll_read(cx, buffer)
    }
}

impl AsyncWrite for LimitedConnection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(self.usable(cx)?.poll_write(cx, bytes));
        let deadline = Instant::now() + self.idle_limit;
        self.idle.as_mut().reset(deadline);
        Poll::Ready(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    async fn serve(idle_limit: Duration) -> SocketAddr {
        let listener = LimitedListener::new(TcpListener::bind("127.0.0.1:0").await.unwrap(), 2, idle_limit);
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
}
