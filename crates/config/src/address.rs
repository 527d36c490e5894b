//! The address of a peer port: a host name or an IP address, and a port.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

pub const DEFAULT_PEER_PORT: u16 = 6632;
const RESOLVE_LIMIT: Duration = Duration::from_secs(5);
const MAX_HOST_BYTES: usize = 253;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPort {
    /// In lower case, without brackets.
    pub host: String,
    pub port: u16,
}

impl HostPort {
    /// Reads `host`, `host:port`, `[v6]:port` or a bare IPv6 address.
    pub fn parse(text: &str, default_port: u16) -> Result<HostPort, String> {
        let text = text.trim().to_ascii_lowercase();
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(&text);
        let (host, port) = match (text.parse::<SocketAddr>(), bare.parse::<IpAddr>(), text.rsplit_once(':')) {
            (Ok(address), ..) => (address.ip().to_string(), Some(address.port())),
            (_, Ok(ip), _) => (ip.to_string(), Some(default_port)),
            (_, _, Some((host, port))) => (host.to_owned(), port.parse().ok()),
            _ => (text.clone(), Some(default_port)),
        };
        let is_label = |label: &str| {
            !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
        };
        let is_valid = match host.parse::<IpAddr>() {
            Ok(ip) => !ip.is_unspecified() && !ip.is_multicast(),
            Err(_) => {
                let name = host.strip_suffix('.').unwrap_or(&host);
                // Digits and dots alone are a mistyped address.
                let has_letter = name.contains(|c: char| !c.is_ascii_digit() && c != '.');
                host.len() <= MAX_HOST_BYTES && has_letter && name.split('.').all(is_label)
            }
        };
        match port {
            Some(port) if is_valid && port != 0 => Ok(HostPort { host, port }),
            _ => Err(format!("\"{text}\" is not the name or address of a machine, with an optional :PORT")),
        }
    }

    pub fn with_port(&self, port: u16) -> HostPort {
        HostPort { host: self.host.clone(), port }
    }
}

impl From<SocketAddr> for HostPort {
    fn from(address: SocketAddr) -> HostPort {
        let host = match address {
            SocketAddr::V6(scoped) if scoped.scope_id() != 0 => {
                format!("{}%{}", scoped.ip(), scoped.scope_id())
            }
            _ => address.ip().to_string(),
        };
        HostPort { host, port: address.port() }
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

/// One address of `host:port`, of the same family as `own` if there is one: the ring sends from that socket. The lowest
/// is taken, so that a resolver that rotates its answers breaks no connection.
pub async fn resolve(address: &str, own: IpAddr) -> io::Result<SocketAddr> {
    let found = tokio::time::timeout(RESOLVE_LIMIT, tokio::net::lookup_host(address)).await?;
    let found = found.map_err(|error| io::Error::other(format!("the name cannot be resolved ({error})")))?;
    found
        .min_by_key(|found| (found.is_ipv4() != own.is_ipv4(), *found))
        .ok_or_else(|| io::Error::other("the name has no address"))
}

/// The address at which this machine reaches its own listener.
pub fn local(listen: SocketAddr) -> SocketAddr {
    match listen.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => (Ipv4Addr::LOCALHOST, listen.port()).into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => (Ipv6Addr::LOCALHOST, listen.port()).into(),
        _ => listen,
    }
}

/// Whether `host` is an IP address that no interface of this machine has.
pub fn is_foreign(host: &str) -> bool {
    let is_missing = |ip| if_addrs::get_if_addrs().is_ok_and(|own| own.iter().all(|own| own.ip() != ip));
    host.parse().is_ok_and(|ip: IpAddr| !ip.is_loopback() && is_missing(ip))
}

/// A socket address from which `to` can be reached, with any port.
pub fn any_like(to: SocketAddr) -> SocketAddr {
    let ip: IpAddr = if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    (ip, 0).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn addresses_are_read_as_people_type_them() {
        for (typed, meant) in [
            (" DB-1.Example.org ", "db-1.example.org:7"),
            ("192.0.2.1", "192.0.2.1:7"),
            ("n_1:80", "n_1:80"),
            ("2001:DB8::1", "[2001:db8::1]:7"),
            ("[2001:db8::1]", "[2001:db8::1]:7"),
            ("[2001:db8::1]:80", "[2001:db8::1]:80"),
        ] {
            assert_eq!(HostPort::parse(typed, 7).unwrap().to_string(), meant);
        }
        for wrong in
            ["", ":80", "a:", "a:0", "a:65536", "0.0.0.0", "[::]:80", "a b", "a,b", "10.0.1", "http://a"]
        {
            assert!(HostPort::parse(wrong, 7).is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_an_address_of_no_interface_is_foreign() {
        assert_eq!(["203.0.113.254", "127.0.0.2", "db1"].map(is_foreign), [true, false, false]);
    }

    #[test]
    fn a_link_local_address_keeps_its_interface() {
        let literal: SocketAddr = "[fe80::1%2]:80".parse().unwrap();
        assert_eq!(HostPort::from(literal).to_string().parse(), Ok(literal));
    }

    proptest! {
        #[test]
        fn what_is_accepted_survives_a_round_trip(text in "[a-fA-F0-9:.\\[\\]_% -]{0,24}|\\PC{0,12}") {
            if let Ok(address) = HostPort::parse(&text, 7) {
                prop_assert_eq!(HostPort::parse(&address.to_string(), 9), Ok(address));
            }
        }
    }
}
