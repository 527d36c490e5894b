//! Choosing ports for a cluster: `base+i` for clients, and the same +100, +200, +300 for the other three.

use anyhow::{Context, bail};
use parking_lot::Mutex;
use rand::RngExt;
use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::LazyLock;

/// The first port of each range that a test process can reserve. The kernel takes ports for outgoing connections above
/// them, and the gaps have the fixed ports of `scripts/kernel-test`, `scripts/regress` and `released/open.py`.
const RANGES: [u16; 8] = [10_000, 12_000, 14_000, 16_000, 20_000, 22_000, 28_000, 30_000];
const RANGE_LENGTH: u16 = 2_000;
/// The thousands that neither a range nor a script uses, for the published ports of containers.
pub const CONTAINER_PREFIXES: [u16; 3] = [18, 25, 27];
const TRIES: u32 = 200;
const REMEMBERED: usize = 256;

/// What `quorate demo --base-port` adds for its kinds of port.
pub const OFFSETS: [u16; 4] = [0, 100, 200, 300];

/// Ports that no other test process takes, not even those of a node that is down.
struct ReservedRange {
    ports: Range<u16>,
    /// Listening on the range's first port is the reservation.
    _listener: TcpListener,
}

fn reserve_range() -> Option<ReservedRange> {
    RANGES.into_iter().find_map(|first| {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, first)).ok()?;
        Some(ReservedRange { ports: first + 1..first + RANGE_LENGTH, _listener: listener })
    })
}

/// A base port from which every port of a cluster of `nodes` is free now, on TCP and UDP.
pub fn free_base(nodes: u16) -> anyhow::Result<u16> {
    static RESERVED: LazyLock<Option<ReservedRange>> = LazyLock::new(reserve_range);
    let reserved =
        RESERVED.as_ref().context("other test processes have all port ranges; wait until one ends")?;
    let Range { start, end } = reserved.ports;
    // A cluster beside this one may not listen yet, or have a node that is down.
    static RECENT: Mutex<VecDeque<u16>> = Mutex::new(VecDeque::new());
    let (mut random, mut recent) = (rand::rng(), RECENT.lock());
    for _ in 0..TRIES {
        let base = random.random_range(start..end - 400 - nodes);
        let all = OFFSETS.iter().flat_map(|offset| (0..nodes).map(move |node| base + offset + node));
        if all.clone().all(|port| !recent.contains(&port) && is_free(port)) {
            all.for_each(|port| recent.push_front(port));
            recent.truncate(REMEMBERED);
            return Ok(base);
        }
    }
    bail!("no free range of ports between {start} and {end} after {TRIES} tries")
}

/// Any one free port.
pub fn free_one() -> anyhow::Result<u16> {
    free_base(1)
}

pub fn is_free(port: u16) -> bool {
    let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, port);
    TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_reservations_share_no_port() {
        let first = reserve_range().unwrap();
        let second = reserve_range().unwrap();
        assert!(!first.ports.clone().any(|port| second.ports.contains(&port)));
    }

    #[test]
    fn a_taken_port_is_not_free() {
        let base = free_base(4).unwrap();
        let _held = TcpListener::bind((Ipv4Addr::LOCALHOST, base + 201)).unwrap();
        assert!(!is_free(base + 201));
        assert!(is_free(base + 202));
    }
}
