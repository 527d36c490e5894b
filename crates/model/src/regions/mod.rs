//! The clusters that this one is paired with, and the servers that it shares with them. Since 0.9.

pub mod news;
pub mod ownership;
pub mod servers;

use crate::roster::Fingerprint;
use crate::{ClusterId, Extensible};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

pub const MAX_REGIONS: usize = 16;
/// Of one region's nodes. Enough that one still answers after all nodes of a fault domain were replaced.
pub const MAX_REGION_ADDRESSES: usize = 16;
/// The longest host name, and a port.
pub const MAX_ADDRESS_BYTES: usize = 261;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Regions {
    /// With which all nodes prove to other regions that they are this one. It goes with the last region.
    pub key: Option<RegionSecret>,
    /// By the name that this cluster has given each.
    pub all: BTreeMap<String, Extensible<Region>>,
    pub servers: BTreeMap<crate::ServerId, Extensible<servers::GeoServer>>,
}

/// A private key in PEM.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionSecret(pub String);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Region {
    /// At the cluster that made the token.
    pub invitation: Option<Invitation>,
    /// `None` until the two are paired.
    pub peer: Option<RegionPeer>,
    /// Counts what was recorded of its news, so that older news never follow newer ones.
    pub revision: u64,
    /// The keys of its servers that are no longer copied, until it has forgotten them.
    pub ended: std::collections::BTreeSet<String>,
    /// While the region rotates its key, the new key is accepted beside the current one. Since 0.10.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_key: Option<Fingerprint>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Invitation {
    /// Of the token's secret.
    pub token: Fingerprint,
    pub expires_ms: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RegionPeer {
    pub cluster: ClusterId,
    /// Of its public key.
    pub key: Fingerprint,
    /// Peer ports of its nodes.
    pub addresses: Vec<String>,
    /// Its name for this cluster.
    pub calls_us: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegionCommand {
    /// Reserves a name, or replaces its token. `key` counts only if the cluster has none.
    Begin {
        name: String,
        key: RegionSecret,
        invitation: Option<Extensible<Invitation>>,
    },
    /// At the cluster that made the token. The same peer may repeat it, and no other.
    Accept {
        token: Fingerprint,
        peer: Extensible<RegionPeer>,
        now_ms: u64,
    },
    /// At the cluster that was given the token.
    Complete {
        name: String,
        peer: Extensible<RegionPeer>,
    },
    SetAddresses {
        key: Fingerprint,
        addresses: Vec<String>,
    },
    Drop(String),
    /// Since 0.10.
    RotateKey(RegionKeyStep),
}

/// The steps of a rotation, in their order. The link works after each of them, and each may be repeated or arrive late.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegionKeyStep {
    /// The rotating cluster records its next key, unless it has one.
    Prepare(RegionSecret),
    /// A paired cluster accepts `next` from the region that has proved `current`.
    Accept { current: Fingerprint, next: Fingerprint },
    /// The rotating cluster changes to its next key.
    Use { key: RegionSecret, accepted_by: Vec<ClusterId> },
    /// A paired cluster forgets the key before this one.
    Confirm(Fingerprint),
}

impl fmt::Debug for RegionSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RegionSecret(…)")
    }
}

impl Regions {
    pub fn peers(&self) -> impl Iterator<Item = (&String, &RegionPeer)> {
        self.all.iter().filter_map(|(name, region)| Some((name, region.0.peer.as_ref()?)))
    }

    pub fn with_key(&self, key: &Fingerprint) -> Option<(&String, &RegionPeer)> {
        self.peers().find(|(name, peer)| peer.key == *key || self.all[*name].0.next_key == Some(*key))
    }

    /// The new key of a region that is rotating its key.
    pub fn next_key_of(&self, peer: &RegionPeer) -> Option<Fingerprint> {
        self.all.get(self.with_key(&peer.key)?.0)?.0.next_key
    }

    /// The region that this token is for, if that peer may use it now.
    pub fn invited(
        &self,
        token: &Fingerprint,
        key: &Fingerprint,
        now_ms: u64,
    ) -> Result<&String, &'static str> {
        let mut all =
            self.all.iter().filter_map(|(name, region)| Some((name, region.0.invitation?, &region.0.peer)));
        match all.find(|(_, invitation, _)| invitation.token == *token) {
            None => Err("the token is unknown: it was replaced or dropped"),
            Some((name, _, Some(peer))) if peer.key == *key => Ok(name),
            Some((_, _, Some(_))) => Err("the token has been used"),
            Some((_, invitation, None)) if invitation.expires_ms.is_some_and(|end| end <= now_ms) => {
                Err("the token has expired")
            }
            Some((name, ..)) => Ok(name),
        }
    }
}
