//! The client addresses that a logical server accepts.

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;

/// The most networks in one list.
pub const MAX_NETWORKS: usize = 64;

/// The keyword that accepts every address.
const ALL: &str = "all";

/// An empty list accepts every address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllowList(Vec<IpNet>);

/// An invalid list. The text is safe to show.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AllowError {
    #[error("\"{0}\" is not an address or a network")]
    Malformed(String),
    /// Rejected as by PostgreSQL's type `cidr`: the prefix length is probably a mistake.
    #[error("\"{0}\" has bits set to the right of its mask")]
    HostBits(String),
    #[error("more than {MAX_NETWORKS} networks")]
    TooMany,
}

impl AllowList {
    /// Parses comma-separated addresses and networks, or `all`.
    pub fn parse(text: &str) -> Result<AllowList, AllowError> {
        if text.trim().eq_ignore_ascii_case(ALL) {
            return Ok(AllowList::default());
        }
        let networks: Vec<IpNet> =
            text.split(',').map(|part| network(part.trim())).collect::<Result<_, _>>()?;
        if networks.len() > MAX_NETWORKS {
            return Err(AllowError::TooMany);
        }
        Ok(AllowList(networks))
    }

    /// Whether a client may connect from `address`, which is `None` if unknown.
    pub fn admits(&self, address: Option<IpAddr>) -> bool {
        // A dual-stack socket reports an IPv4 client with an IPv4-mapped IPv6 address.
        let address = address.map(|address| address.to_canonical());
        self.0.is_empty() || address.is_some_and(|address| self.0.iter().any(|net| net.contains(&address)))
    }
}

fn network(text: &str) -> Result<IpNet, AllowError> {
    let malformed = || AllowError::Malformed(text.to_owned());
    if !text.contains('/') {
        return text.parse::<IpAddr>().map(IpNet::from).map_err(|_| malformed());
    }
    let network: IpNet = text.parse().map_err(|_| malformed())?;
    if network.trunc() != network {
        return Err(AllowError::HostBits(text.to_owned()));
    }
    Ok(network)
}

impl fmt::Display for AllowList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str(ALL);
        }
        for (i, network) in self.0.iter().enumerate() {
            let comma = if i > 0 { ", " } else { "" };
            write!(f, "{comma}{network}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn admits(list: &str, address: &str) -> bool {
        AllowList::parse(list).unwrap().admits(Some(address.parse().unwrap()))
    }

    #[test]
    fn accepts_only_listed_addresses() {
        assert!(admits("all", "192.0.2.1") && admits("ALL", "::1"));
        let list = "10.0.0.0/8, 192.0.2.7,2001:db8::/32";
        for address in ["10.255.0.1", "192.0.2.7", "2001:db8::5", "::ffff:10.1.2.3"] {
            assert!(admits(list, address), "{address}");
        }
        for address in ["11.0.0.1", "192.0.2.8", "2001:db9::5", "::1"] {
            assert!(!admits(list, address), "{address}");
        }
        assert!(!AllowList::parse(list).unwrap().admits(None) && AllowList::default().admits(None));
        let shown = AllowList::parse(list).unwrap().to_string();
        assert_eq!(shown, "10.0.0.0/8, 192.0.2.7/32, 2001:db8::/32");
        assert_eq!(AllowList::parse(&shown).unwrap().to_string(), shown);
    }

    #[test]
    fn rejects_invalid_lists() {
        for text in ["", "here", "10.0.0.0/33", "10.0.0.0/8,", "300.0.0.1"] {
            assert!(matches!(AllowList::parse(text), Err(AllowError::Malformed(_))), "{text}");
        }
        assert_eq!(AllowList::parse("10.1.0.0/8"), Err(AllowError::HostBits("10.1.0.0/8".into())));
        assert_eq!(AllowList::parse(&["::1"; MAX_NETWORKS + 1].join(",")), Err(AllowError::TooMany));
    }
}
