//! Network partitions and delay between the nodes of a test.
//!
//! The nodes share one address, so a packet filter could not tell them apart, and it would need root.
//! Instead, each node reaches each other node through its own TCP and UDP relay. A cut affects one direction:
//! datagrams are dropped, and connections stall without closing until it heals.
//!
//! Clients are not relayed, so they still reach an isolated node.

use anyhow::{Context, ensure};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

const CHUNK_BYTES: usize = 64 * 1024;
/// Enough for a delay not to limit the throughput.
const CHUNKS_IN_FLIGHT: usize = 64;
/// More than the ring's largest datagram.
const DATAGRAM_BYTES: usize = 4 * 1024;
const PORT_TRIES: u32 = 100;

/// The far end of the links of [`Links::from_region`].
pub const OTHER_REGION: &str = "other region";

/// From one node to another, by name.
pub type DirectedLink = (String, String);

/// One direction between two nodes.
#[derive(Debug)]
struct Switch {
    is_cut: watch::Sender<bool>,
    rejects_connections: watch::Sender<bool>,
    /// Of connections.
    delay: Duration,
    datagram_delay_ms: AtomicU64,
    /// Datagrams forwarded and dropped.
    passed: AtomicU64,
    lost: AtomicU64,
}

impl Switch {
    fn new(delay: Duration) -> Arc<Switch> {
        let (is_cut, rejects_connections, datagram_delay_ms, passed, lost) = Default::default();
        Arc::new(Switch { is_cut, rejects_connections, delay, datagram_delay_ms, passed, lost })
    }

    /// Waits until the link is not cut.
    async fn wait_uncut(&self) {
        // The sender lives in `self`, so the wait cannot fail.
        let _ = self.is_cut.subscribe().wait_for(|cut| !cut).await;
    }
}

/// The datagrams of one link so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Count {
    pub passed: u64,
    pub lost: u64,
}

/// All links of a cluster. Dropping this stops the relays.
pub struct Links {
    switches: BTreeMap<DirectedLink, Arc<Switch>>,
    ports: BTreeMap<DirectedLink, u16>,
    _relays: JoinSet<()>,
}

impl Links {
    /// Relays between these nodes, given as names and peer ports.
    pub async fn start(nodes: &[(String, u16)], delay: Duration) -> anyhow::Result<Links> {
        let mut links = Links { switches: BTreeMap::new(), ports: BTreeMap::new(), _relays: JoinSet::new() };
        for (from, _) in nodes {
            for (to, _) in nodes.iter().filter(|(to, _)| to != from) {
                links.switches.insert((from.clone(), to.clone()), Switch::new(delay));
            }
        }
        for ((from, to), there) in &links.switches {
            let target = nodes.iter().find(|(name, _)| name == to).context("a node of the list")?.1;
            let target = SocketAddrV4::new(Ipv4Addr::LOCALHOST, target);
            let back = links.switches[&(to.clone(), from.clone())].clone();
            let (tcp, udp) = bind().await?;
            links.ports.insert((from.clone(), to.clone()), tcp.local_addr()?.port());
            links._relays.spawn(streams(tcp, target, there.clone(), back));
            links._relays.spawn(datagrams(udp, target, there.clone()));
        }
        Ok(links)
    }

    /// Relays by which a machine of another region reaches these nodes.
    pub async fn from_region(nodes: &[(String, u16)], delay: Duration) -> anyhow::Result<Links> {
        let mut links = Links { switches: BTreeMap::new(), ports: BTreeMap::new(), _relays: JoinSet::new() };
        for (name, port) in nodes {
            let (way, switch, (tcp, _)) =
                ((OTHER_REGION.to_owned(), name.clone()), Switch::new(delay), bind().await?);
            links.ports.insert(way.clone(), tcp.local_addr()?.port());
            links.switches.insert(way, switch.clone());
            links._relays.spawn(streams(
                tcp,
                SocketAddrV4::new(Ipv4Addr::LOCALHOST, *port),
                switch.clone(),
                switch,
            ));
        }
        Ok(links)
    }

    /// The port of a node's relay of [`Links::from_region`].
    pub fn region_port(&self, node: &str) -> Option<u16> {
        self.ports.get(&(OTHER_REGION.to_owned(), node.to_owned())).copied()
    }

    /// Makes a node's configuration name the relays instead of the other nodes.
    pub fn reroute(&self, node: &str, config: &Path) -> anyhow::Result<()> {
        let mut table: toml::Table = std::fs::read_to_string(config)?.parse()?;
        if let Some(port) = self.region_port(node) {
            table.insert("region_advertise".to_owned(), format!("127.0.0.1:{port}").into());
            return Ok(std::fs::write(config, toml::to_string_pretty(&table)?)?);
        }
        let peers = table.get_mut("peers").and_then(toml::Value::as_array_mut).context("no peers")?;
        for peer in peers {
            let name = peer.get("name").and_then(toml::Value::as_str).context("a peer without a name")?;
            if name == node {
                continue;
            }
            let port = self.ports.get(&(node.to_owned(), name.to_owned())).context("an unknown peer")?;
            let address = toml::Value::String(format!("127.0.0.1:{port}"));
            peer.as_table_mut().context("a peer is a table")?.insert("peer".to_owned(), address);
        }
        std::fs::write(config, toml::to_string_pretty(&table)?)?;
        Ok(())
    }

    /// Both directions between a node and every other.
    pub fn of(&self, node: &str) -> Vec<DirectedLink> {
        self.switches.keys().filter(|(from, to)| from == node || to == node).cloned().collect()
    }

    pub fn cut(&self, ways: &[DirectedLink]) -> anyhow::Result<()> {
        self.set(ways, true)
    }

    pub fn heal(&self, ways: &[DirectedLink]) -> anyhow::Result<()> {
        self.set(ways, false)
    }

    /// Closes the connections that are opened in these directions, as a firewall for TCP does. Datagrams pass.
    pub fn reject_connections(&self, ways: &[DirectedLink], rejects: bool) -> anyhow::Result<()> {
        for way in ways {
            self.switch(way)?.rejects_connections.send_replace(rejects);
        }
        Ok(())
    }

    pub fn delay_datagrams(&self, ways: &[DirectedLink], ms: u64) -> anyhow::Result<()> {
        ways.iter().try_for_each(|way| {
            self.switch(way).map(|switch| switch.datagram_delay_ms.store(ms, Ordering::SeqCst))
        })
    }

    fn set(&self, ways: &[DirectedLink], cut: bool) -> anyhow::Result<()> {
        for way in ways {
            self.switch(way)?.is_cut.send_replace(cut);
        }
        Ok(())
    }

    pub fn count(&self, way: &DirectedLink) -> anyhow::Result<Count> {
        let switch = self.switch(way)?;
        Ok(Count { passed: switch.passed.load(Ordering::SeqCst), lost: switch.lost.load(Ordering::SeqCst) })
    }

    fn switch(&self, way: &DirectedLink) -> anyhow::Result<&Arc<Switch>> {
        self.switches.get(way).with_context(|| format!("no link from {} to {}", way.0, way.1))
    }
}

/// The same free port on TCP and on UDP.
async fn bind() -> anyhow::Result<(TcpListener, UdpSocket)> {
    for _ in 0..PORT_TRIES {
        let tcp = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        if let Ok(udp) = UdpSocket::bind(tcp.local_addr()?).await {
            return Ok((tcp, udp));
        }
    }
    anyhow::bail!("no port is free on TCP and UDP after {PORT_TRIES} tries")
}

async fn datagrams(socket: UdpSocket, target: SocketAddrV4, switch: Arc<Switch>) {
    let (mut buffer, socket) = ([0; DATAGRAM_BYTES], Arc::new(socket));
    loop {
        // An error reports that an earlier datagram was refused.
        let Ok((length, _)) = socket.recv_from(&mut buffer).await else { continue };
        if *switch.is_cut.borrow() {
            switch.lost.fetch_add(1, Ordering::SeqCst);
            continue;
        }
        switch.passed.fetch_add(1, Ordering::SeqCst);
        match switch.datagram_delay_ms.load(Ordering::SeqCst) {
            0 => _ = socket.send_to(&buffer[..length], target).await,
            ms => {
                let (socket, datagram) = (socket.clone(), buffer[..length].to_vec());
                tokio::spawn(async move {
                    tokio::time::sleep(Duration::from_millis(ms)).await;
                    socket.send_to(&datagram, target).await
                });
            }
        }
    }
}

async fn streams(listener: TcpListener, target: SocketAddrV4, there: Arc<Switch>, back: Arc<Switch>) {
    let mut running = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => if let Ok((stream, _)) = accepted {
                running.spawn(stream_between(stream, target, there.clone(), back.clone()));
            },
            Some(_) = running.join_next() => {}
        }
    }
}

/// Relays one connection until an error, or until both sides have closed.
async fn stream_between(near: TcpStream, target: SocketAddrV4, there: Arc<Switch>, back: Arc<Switch>) {
    there.wait_uncut().await;
    let Ok(far) = TcpStream::connect(target).await else { return };
    let _ = near.set_nodelay(true);
    let _ = far.set_nodelay(true);
    let (near_in, near_out) = near.into_split();
    let (far_in, far_out) = far.into_split();
    let mut rejects = there.rejects_connections.subscribe();
    tokio::select! {
        biased;
        _ = rejects.wait_for(|rejects| *rejects) => {}
        _ = futures::future::try_join(pump(near_in, far_out, &there), pump(far_in, near_out, &back)) => {}
    }
}

async fn pump(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, switch: &Switch) -> std::io::Result<()> {
    let (sender, mut in_flight) = mpsc::channel(if switch.delay.is_zero() { 1 } else { CHUNKS_IN_FLIGHT });
    let read = async move {
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            let chunk = from.read(&mut buffer).await.map(|length| buffer[..length].to_vec());
            let is_last = !chunk.as_ref().is_ok_and(|bytes| !bytes.is_empty());
            if sender.send((Instant::now() + switch.delay, chunk)).await.is_err() || is_last {
                return Ok(());
            }
        }
    };
    let write = async move {
        while let Some((due, chunk)) = in_flight.recv().await {
            if due > Instant::now() {
                sleep_until(due).await;
            }
            let chunk: Vec<u8> = chunk?;
            // A cut delays the FIN too.
            switch.wait_uncut().await;
            to.write_all(&chunk).await?;
        }
        to.shutdown().await
    };
    tokio::try_join!(read, write).map(drop)
}

/// Links that are cut, with their counters at the start.
pub struct Cut {
    before: Vec<(DirectedLink, Count)>,
}

impl Cut {
    pub fn begin(links: &Links, ways: &[DirectedLink]) -> anyhow::Result<Cut> {
        links.cut(ways)?;
        let before = ways.iter().map(|way| Ok((way.clone(), links.count(way)?)));
        Ok(Cut { before: before.collect::<anyhow::Result<_>>()? })
    }

    /// Heals the links. Fails if a datagram passed or none was dropped.
    pub fn end(self, links: &Links) -> anyhow::Result<()> {
        let after: Vec<Count> =
            self.before.iter().map(|(way, _)| links.count(way)).collect::<anyhow::Result<_>>()?;
        let ways: Vec<DirectedLink> = self.before.iter().map(|(way, _)| way.clone()).collect();
        links.heal(&ways)?;
        let lost: u64 = self.before.iter().zip(&after).map(|((_, b), a)| a.lost - b.lost).sum();
        ensure!(lost > 0, "no datagram was lost: the nodes do not use {ways:?}");
        for ((way, before), after) in self.before.iter().zip(&after) {
            ensure!(
                before.passed == after.passed,
                "datagrams passed a cut link: {way:?} {before:?} {after:?}"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::timeout;

    const SILENCE: Duration = Duration::from_millis(200);
    const LIMIT: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn a_cut_holds_bytes_and_loses_datagrams_one_way() {
        let (server, receiver) = bind().await.unwrap();
        let at = server.local_addr().unwrap();
        let links = Links::start(&[("a".into(), 1), ("b".into(), at.port())], Duration::ZERO).await.unwrap();
        let there = ("a".to_owned(), "b".to_owned());
        let port = links.ports[&there];
        let mut near = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let (mut far, _) = server.accept().await.unwrap();
        let sender = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let mut buffer = [0; 8];

        let cut = Cut::begin(&links, std::slice::from_ref(&there)).unwrap();
        near.write_all(b"there").await.unwrap();
        far.write_all(b"back").await.unwrap();
        sender.send_to(b"x", ("127.0.0.1", port)).await.unwrap();
        assert_eq!(near.read(&mut buffer).await.unwrap(), 4, "the other direction is whole");
        assert!(timeout(SILENCE, far.read(&mut buffer)).await.is_err(), "bytes passed a cut");
        assert!(timeout(SILENCE, receiver.recv(&mut buffer)).await.is_err(), "a datagram passed a cut");

        let is_dropped = || links.count(&there).unwrap().lost > 0;
        crate::wait::until_true("the datagram is dropped", LIMIT, is_dropped).await.unwrap();
        cut.end(&links).unwrap();
        assert_eq!(timeout(LIMIT, far.read(&mut buffer)).await.unwrap().unwrap(), 5, "bytes were lost");
        sender.send_to(b"x", ("127.0.0.1", port)).await.unwrap();
        assert_eq!(timeout(LIMIT, receiver.recv(&mut buffer)).await.unwrap().unwrap(), 1);
        drop(near);
        assert_eq!(timeout(LIMIT, far.read(&mut buffer)).await.unwrap().unwrap(), 0, "the end is relayed");
    }

    #[tokio::test]
    async fn a_cut_without_traffic_is_an_error() {
        let links = Links::start(&[("a".into(), 1), ("b".into(), 2)], Duration::ZERO).await.unwrap();
        let cut = Cut::begin(&links, &links.of("a")).unwrap();
        assert!(cut.end(&links).is_err());
    }
}
