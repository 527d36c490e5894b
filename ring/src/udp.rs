//! The ring's socket. Sending never blocks: a datagram that cannot be sent at once is dropped.
//!
//! The driver is generic over [`Datagrams`], so that the simulator can substitute its network.

use crate::metric;
use crate::packet::MAX_DATAGRAM;
use socket2::{Domain, Protocol, Socket, Type};
use std::io;
use std::net::{SocketAddr, UdpSocket};

/// Requested size of the kernel's send and receive buffers.
const SOCKET_BUFFER: usize = 1 << 20;
/// Limit of one drain; more datagrams than the receive buffer holds.
const MAX_DRAINED: usize = 1 << 16;

/// The ring's datagram transport.
pub trait Datagrams: Send + Sync + 'static {
    /// Completes when a datagram may be available.
    fn readable(&self) -> impl Future<Output = ()> + Send;
    /// Reads the next queued datagram into `buffer`, which has `MAX_DATAGRAM + 1` bytes so that an oversized
    /// one can be recognised.
    fn receive<'a>(&self, buffer: &'a mut [u8]) -> Option<&'a [u8]>;
    fn send(&self, to: SocketAddr, bytes: &[u8]);
    /// Discards queued datagrams.
    fn drain(&self);
}

pub struct Udp {
    /// Reads through the runtime.
    incoming: tokio::net::UdpSocket,
    /// Writes directly, bypassing the runtime's readiness tracking.
    outgoing: UdpSocket,
}

/// Binds the port exclusively, so that a second ring on it fails to start.
pub fn bind(listen: SocketAddr) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(listen), Type::DGRAM, Some(Protocol::UDP))?;
    // Smaller buffers are acceptable.
    let _ = socket.set_recv_buffer_size(SOCKET_BUFFER);
    let _ = socket.set_send_buffer_size(SOCKET_BUFFER);
    socket.set_nonblocking(true)?;
    socket.bind(&listen.into())?;
    Ok(socket.into())
}

impl Udp {
    /// Must be called on the runtime that will poll the socket.
    pub fn attach(socket: UdpSocket) -> io::Result<Udp> {
        let outgoing = socket.try_clone()?;
        Ok(Udp { incoming: tokio::net::UdpSocket::from_std(socket)?, outgoing })
    }
}

impl Datagrams for Udp {
    async fn readable(&self) {
        // The next read reports any error.
        let _ = self.incoming.readable().await;
    }

    fn receive<'a>(&self, buffer: &'a mut [u8]) -> Option<&'a [u8]> {
        match self.incoming.try_recv_from(buffer) {
            Ok((len, _)) => Some(&buffer[..len]),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => None,
            Err(error) => {
                tracing::debug!(%error, "cannot read from the ring's socket");
                None
            }
        }
    }

    fn send(&self, to: SocketAddr, bytes: &[u8]) {
        if self.outgoing.send_to(bytes, to).is_err() {
            metric::unsent();
        }
    }

    fn drain(&self) {
        let mut buffer = [0; MAX_DATAGRAM + 1];
        for _ in 0..MAX_DRAINED {
            if self.receive(&mut buffer).is_none() {
                return;
            }
        }
    }
}
