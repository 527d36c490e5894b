//! A logical server that two regions hold. See docs/internals/regions.md.

use super::ownership::{RegionRole, ServerOwnership};
use crate::facts::FactKey;
use crate::facts::travel::with_rule;
use crate::{Epoch, HistoryEntry, Lsn};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A database fact: where its data began, if that is not this record. See [`crate::PartitionMap::geo_id`].
pub const ORIGIN: &str = with_rule("geo.origin");
/// A fact of a following database: the term of its owner's last promotion.
pub const OWNER_TERM: FactKey<u64> = FactKey::for_database("geo.owner_term");
/// A database fact: at its last forced failover it had every commit up to then.
pub const WHOLE_UNTIL: FactKey<u64> = FactKey::for_database("geo.whole_until");
/// A fact of a dropped database: it may have commits that the other region lacks, so only an operator purges it.
pub const IS_SURPLUS: FactKey<bool> = FactKey::for_database("geo.surplus");
/// A database fact: its template is a following database, of which it keeps everything.
pub const IS_DRILL: FactKey<bool> = FactKey::for_database("geo.drill");
/// An archive's fact: the timeline and the position at which its database went to the other region.
pub const HANDED_OVER: &str = "handed_over";
/// The value of the setting `geo` for what is not copied.
pub const OFF: &str = "off";

/// Where the WAL of a database ends when it is offered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HandoverEnd {
    pub lsn: Lsn,
    pub epoch: Epoch,
    /// Its last entries.
    pub lineage: Vec<HistoryEntry>,
}

/// By [`crate::PartitionMap::geo_id`].
pub type HandoverEnds = BTreeMap<String, HandoverEnd>;

/// The names of a server's databases that only one region has, each with whether a copy is about to follow.
pub type UncopiedNames = BTreeMap<String, bool>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GeoServer {
    /// The same in both regions. Turning the copies off and on makes another.
    pub key: String,
    pub region: String,
    pub ownership: ServerOwnership<HandoverEnds>,
    /// This region owns it because it took an offer, so the former owner's copies have nothing that it lacks.
    pub was_planned: bool,
    /// The owner has turned the copies off, and waits for the follower to confirm that.
    pub is_ending: bool,
    /// Of the owner's manifest that the follower has.
    pub digest: u64,
    /// Those of the other region.
    pub elsewhere: UncopiedNames,
    /// The [violations](crate::violations) that the other region has reported. Since 0.10.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub reported_violations: Vec<String>,
    /// The owner's databases that have no copies here yet.
    pub awaited: std::collections::BTreeSet<String>,
    /// What the follower could not do of the manifest, or why the owner has given its last switch up.
    pub trouble: Option<String>,
    /// When the role last changed.
    pub since_ms: u64,
}

impl GeoServer {
    pub fn follows(&self) -> bool {
        self.ownership.follows()
    }

    pub fn is_closed(&self) -> bool {
        matches!(self.ownership.role, RegionRole::Closed(_))
    }

    pub fn is_draining(&self) -> bool {
        self.ownership.role == RegionRole::Draining
    }

    pub fn role_name(&self) -> &'static str {
        match self.ownership.role {
            RegionRole::Owner => "owner",
            RegionRole::Draining | RegionRole::Closed(Some(_)) => "switching",
            RegionRole::Closed(None) => "closed",
            RegionRole::Superseded | RegionRole::Follower => "follower",
        }
    }
}

impl crate::tenants::DroppedDatabase {
    /// See [`IS_SURPLUS`].
    pub fn is_surplus(&self) -> bool {
        IS_SURPLUS.of(Some(&self.facts)).is_some()
    }
}
