//! Checks before a join that the peer ports pass TCP and UDP in both directions, with every node that runs. Blocked UDP
//! would otherwise show only later, as nodes that suspect each other, and a wrong MTU as a node that fails its verdict.

use super::applicant::{JoinError, JoiningMachine, most_telling};
use super::output::say;
use crate::failure::hinted;
use anyhow::{Context, bail};
use futures::{StreamExt, TryStreamExt};
use quorate_config::Config;
use quorate_node::address;
use quorate_node::enrolment::wire::{CheckJoinPorts, MemberOutline};
use quorate_ring::port_check;
use quorate_transport::PROBE_BYTES;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const CHECKS_AT_ONCE: usize = 16;
const DATAGRAM_PAUSE: Duration = Duration::from_millis(50);
/// For what a node has sent before its response.
const ARRIVAL_LIMIT: Duration = Duration::from_secs(1);
/// The node keeps its end open for longer.
const ECHO_LIMIT: Duration = Duration::from_secs(3);
const MAX_ARRIVALS: usize = 65_536;
const MAX_CONNECTIONS: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Protocol {
    Tcp,
    /// The connection has passed only small packets.
    SmallTcp,
    Udp,
}

type Arrivals = BTreeSet<(Protocol, Vec<u8>)>;

pub async fn check_ports(
    machine: &JoiningMachine,
    config: &Config,
    members: Vec<&MemberOutline>,
) -> anyhow::Result<()> {
    let listen = config.listen.peer;
    let opened =
        async { std::io::Result::Ok((TcpListener::bind(listen).await?, UdpSocket::bind(listen).await?)) };
    let (tcp, udp) = opened.await.with_context(|| format!("the peer port {listen} cannot be opened"))?;
    let arrivals = watch::Sender::default();
    let checks = futures::stream::iter(members)
        .map(|member| check(machine, config, member, arrivals.subscribe()))
        .buffered(CHECKS_AT_ONCE)
        .try_for_each(async |line| {
            say(&line);
            Ok(())
        });
    tokio::select! {
        checked = checks => checked,
        never = receive(tcp, udp, &arrivals) => never,
    }
}

/// Other traffic arrives too if this machine has the address of the node that it replaces.
async fn receive(tcp: TcpListener, udp: UdpSocket, arrivals: &watch::Sender<Arrivals>) -> ! {
    let length = port_check::datagram(&[0; 16]).len();
    let (mut buffer, mut connections) = (vec![0; length + 1], JoinSet::new());
    loop {
        let arrival = tokio::select! {
            received = udp.recv(&mut buffer) => received.ok().map(|read| (Protocol::Udp, buffer[..read].to_vec())),
            Some(read) = connections.join_next() => read.ok().flatten(),
            accepted = tcp.accept(), if connections.len() < MAX_CONNECTIONS => {
                connections.spawn(async move {
                    let (mut stream, _) = accepted.ok()?;
                    let mut bytes = vec![0; length];
                    timeout(ARRIVAL_LIMIT, stream.read_exact(&mut bytes)).await.ok()?.ok()?;
                    if port_check::datagram(bytes.last_chunk()?) != bytes {
                        return None;
                    }
                    let passes = passes_full_packets(&mut stream, ECHO_LIMIT).await;
                    Some((if passes { Protocol::Tcp } else { Protocol::SmallTcp }, bytes))
                });
                None
            }
        };
        if let Some(arrival) = arrival.filter(|(_, bytes)| bytes.len() == length) {
            arrivals.send_if_modified(|all| all.len() < MAX_ARRIVALS && all.insert(arrival));
        }
    }
}

/// Only silence counts as a loss, because a node of release 0.9 closes the connection instead of echoing.
async fn passes_full_packets(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), limit: Duration) -> bool {
    let mut padding = vec![0; PROBE_BYTES];
    let echo = async {
        stream.write_all(&padding).await?;
        stream.read_exact(&mut padding).await
    };
    timeout(limit, echo).await.is_ok()
}

/// Returns the line that tells the result.
async fn check(
    machine: &JoiningMachine,
    config: &Config,
    member: &MemberOutline,
    mut arrivals: watch::Receiver<Arrivals>,
) -> anyhow::Result<String> {
    let (name, theirs, ours) = (&member.record.name, &member.record.peer, config.peer_address());
    if !member.answers {
        return Ok(format!("ports: {name} is not running and was not checked"));
    }
    let nonce = rand::random();
    let datagram = port_check::datagram(&nonce);
    let sending = async {
        let to = address::resolve(theirs, machine.listen).await.ok();
        loop {
            // From a port of its own: a firewall would let a reply to the node's datagram pass.
            if let Some(to) = to
                && let Ok(socket) = UdpSocket::bind(address::any_like(to)).await
            {
                let _ = socket.send_to(&datagram, to).await;
            }
            sleep(DATAGRAM_PAUSE).await;
        }
    };
    let answer = tokio::select! {
        answer = machine.ask(theirs, CheckJoinPorts { address: ours.to_string(), nonce }) => answer,
        never = sending => never,
    };
    let (tcp_error, udp_arrived) = match answer.map(|reply| reply.response) {
        Ok(found) => found,
        Err(JoinError::Call(_, error)) => {
            bail!(hinted(
                format!("this machine does not reach {name} at {theirs} by TCP: {error}"),
                "open that port for TCP and UDP"
            ))
        }
        Err(error) => return Err(most_telling(&[error])),
    };
    let mut has_arrived = async |protocol| {
        let expected = (protocol, datagram.clone());
        timeout(ARRIVAL_LIMIT, arrivals.wait_for(|all| all.contains(&expected))).await.is_ok()
    };
    if tcp_error.is_some() || !has_arrived(Protocol::Tcp).await {
        if tcp_error.is_none() && has_arrived(Protocol::SmallTcp).await {
            bail!(hinted(
                format!("full-sized packets are lost between {name} and this machine"),
                "give both an MTU that every switch and router between them carries"
            ));
        }
        bail!(hinted(
            format!(
                "{name} does not reach this machine at {ours} by TCP: {}",
                tcp_error.as_deref().unwrap_or("another machine or program answers there")
            ),
            "open that port for TCP and UDP, or give the right address with --advertise"
        ));
    }
    if !udp_arrived {
        bail!(hinted(
            format!("this machine does not reach {name} at {theirs} by UDP"),
            "open that port for UDP as well as TCP"
        ));
    }
    if !has_arrived(Protocol::Udp).await {
        bail!(hinted(
            format!("{name} does not reach this machine at {ours} by UDP"),
            "open that port for UDP as well as TCP"
        ));
    }
    Ok(format!("ports: {name} at {theirs} and this machine at {ours} reach each other by TCP and UDP"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_missing_echo_counts_as_lost_packets() {
        let (mut ours, mut theirs) = tokio::io::duplex(4 * PROBE_BYTES);
        assert!(!passes_full_packets(&mut ours, Duration::from_millis(10)).await);
        theirs.write_all(&[0; PROBE_BYTES]).await.unwrap();
        assert!(passes_full_packets(&mut ours, ECHO_LIMIT).await);
        drop(theirs);
        assert!(passes_full_packets(&mut ours, ECHO_LIMIT).await);
    }
}
