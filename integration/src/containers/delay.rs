//! Lengthens the round trip between one container and the others.
//!
//! Small kernels lack `tc netem`. So the packets wait in a [queue](super::packet_queue) until this process lets them pass.
//! Only arriving packets wait. A queued outgoing packet still counts against its socket's limit (TCP small queues), which
//! would cut each connection down to about two packets per delay.

use super::{ContainerState, namespace, packet_queue};
use crate::wait;
use anyhow::{Context, ensure};
use rustix::net::{self, AddressFamily, SocketFlags, SocketType};
use std::collections::VecDeque;
use std::io::ErrorKind;
use std::os::fd::OwnedFd;
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::net::TcpSocket;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

/// Nothing listens there, so the peer's kernel answers, and its daemon is not involved.
const CLOSED_PORT: u16 = 9;
const ANSWER_LIMIT: Duration = Duration::from_secs(30);

pub struct NetworkDelay {
    container: ContainerState,
    peers: String,
    stop: oneshot::Sender<()>,
    relay: JoinHandle<anyhow::Result<u64>>,
}

impl NetworkDelay {
    /// Also returns a measured round trip, which has taken the delay or more.
    pub async fn make(
        container: &ContainerState,
        peers: &[ContainerState],
        delay: Duration,
    ) -> anyhow::Result<(NetworkDelay, Duration)> {
        let queue = namespace::socket(container, packet_queue::bind).context("a queue for packets")?;
        // SAFETY: the descriptor is owned, and never replaced.
        let queue = unsafe { AsyncFd::register_with_interest(queue, Interest::READABLE) }
            .map_err(std::io::Error::from)?;
        let (stop, stopped) = oneshot::channel();
        let relay = tokio::spawn(relay(queue, delay, stopped));
        let made =
            NetworkDelay { container: container.clone(), peers: namespace::addresses(peers), stop, relay };
        made.rule("--append").await?;
        let peer = peers.first().context("no peer")?;
        let taken =
            wait::until("a round trip", ANSWER_LIMIT, async || Ok(round_trip(container, peer).await)).await?;
        ensure!(taken >= delay, "with a delay of {delay:?}, a round trip took {taken:?}");
        Ok((made, taken))
    }

    /// Returns the number of packets that were delayed.
    pub async fn end(self) -> anyhow::Result<u64> {
        if namespace::process(&self.container).is_ok() {
            self.rule("--delete").await?;
        }
        drop(self.stop);
        self.relay.await?
    }

    async fn rule(&self, change: &str) -> anyhow::Result<()> {
        let rule =
            ["--wait", change, "INPUT", "--source", &self.peers, "--jump", "NFQUEUE", "--queue-bypass"];
        namespace::run(&self.container, "iptables", &rule).await.map(drop)
    }
}

async fn relay(
    queue: AsyncFd<OwnedFd>,
    delay: Duration,
    mut stopped: oneshot::Receiver<()>,
) -> anyhow::Result<u64> {
    // No longer than the kernel's queue.
    let mut waiting: VecDeque<(Instant, u32)> = VecDeque::new();
    let mut count = 0;
    loop {
        let next = waiting.front().map(|(due, _)| *due);
        let until = tokio::select! {
            id = queue.async_io(Interest::READABLE, packet_queue::receive) => {
                if let Some(id) = id? {
                    waiting.push_back((Instant::now() + delay, id));
                    count += 1;
                }
                continue;
            }
            () = sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => Some(Instant::now()),
            _ = &mut stopped => None,
        };
        let due = waiting.partition_point(|(due, _)| until.is_none_or(|now| *due <= now));
        if let Some((_, id)) = waiting.drain(..due).next_back() {
            packet_queue::accept(queue.get_ref(), id)?;
        }
        if until.is_none() {
            return Ok(count);
        }
    }
}

async fn round_trip(from: &ContainerState, to: &ContainerState) -> anyhow::Result<Duration> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = namespace::socket(from, || {
        Ok(net::socket_with(AddressFamily::INET, SocketType::STREAM, flags, None)?)
    })?;
    let (socket, began) = (TcpSocket::from_std_stream(socket.into()), Instant::now());
    let answer = socket.connect(std::net::SocketAddr::new(to.address.parse()?, CLOSED_PORT)).await;
    ensure!(answer.as_ref().is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused), "{answer:?}");
    Ok(began.elapsed())
}
