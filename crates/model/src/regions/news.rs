//! What a region tells the other of their servers, and the commands that change who owns one.

use super::ownership::ServerOwnership;
use super::servers::{HandoverEnds, UncopiedNames};
use crate::access::{FormerPassword, Verifier};
use crate::roles::ServerRoles;
use crate::{
    AllowList, ClientAuth, Configuration, DatabaseId, DatabaseOptions, Extensible, Facts, Lsn, NodeId,
    ServerId, TlsRule,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RegionNews {
    pub servers: Vec<ServerNews>,
    /// See [`super::Region::ended`].
    pub ended: BTreeSet<String>,
}

/// Its fields are those of [`super::servers::GeoServer`] at the sender.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServerNews {
    pub key: String,
    pub name: String,
    pub ownership: ServerOwnership<HandoverEnds>,
    pub was_planned: bool,
    pub is_ending: bool,
    pub uncopied: UncopiedNames,
    /// The sender's [violations](crate::violations) of limits, in words. Since 0.10.
    pub violations: Vec<String>,
    /// From the last forced failover, by database.
    pub whole_until: BTreeMap<String, u64>,
    /// Where the commits of the sender's dropped databases end. Since 0.10, like the next.
    pub commit_ends: BTreeMap<String, Lsn>,
    /// Where the sender's dropped copies end.
    pub copy_ends: BTreeMap<String, Lsn>,
    pub digest: u64,
    /// From the owner, unless the follower has it.
    pub manifest: Option<ServerManifest>,
}

/// All of a server that is not in its WAL. Backups are each region's own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServerManifest {
    pub admin: String,
    pub verifier: Verifier,
    pub allow: AllowList,
    pub client_auth: ClientAuth,
    pub client_ca: String,
    pub tls: Option<TlsRule>,
    pub max_databases: Option<u32>,
    pub settings: Facts,
    pub roles: ServerRoles,
    /// By [`crate::PartitionMap::geo_id`], like the next.
    pub databases: BTreeMap<String, DatabaseManifest>,
    /// Their copies are deleted. Those of any other database that is gone are kept as dropped ones.
    pub turned_off: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DatabaseManifest {
    pub name: String,
    /// Of its last promotion.
    pub term: u64,
    pub options: DatabaseOptions,
    pub facts: Facts,
    pub password: Option<FormerPassword>,
}

/// News, with what the leader has found out for them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HeardNews {
    pub region: String,
    /// The region's revision before the news were asked for.
    pub revision: u64,
    /// Only the servers with a change.
    pub news: RegionNews,
    /// The keys of all servers that the region ends.
    pub ending: BTreeSet<String>,
    /// For each new database its nodes, or why there are none.
    pub placements: BTreeMap<String, Result<Vec<NodeId>, String>>,
    /// For each offered database the replicas that have all its WAL.
    pub holders: BTreeMap<String, Configuration>,
    /// For each database that the owner no longer has, how far its copies are. Since 0.10.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub copy_ends: BTreeMap<String, Lsn>,
    pub coordinator: NodeId,
    pub now_ms: u64,
}

/// How a following database opens in a forced failover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForcedCopy {
    /// `None` if no replica has data. The database is then given up.
    pub configuration: Option<Configuration>,
    pub whole_until_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GeoCommand {
    /// `None` turns the copies off.
    Set {
        server: String,
        region: Option<String>,
        now_ms: u64,
    },
    Hear(Box<Extensible<HeardNews>>),
    /// Begins a planned switch.
    Drain {
        server: ServerId,
        now_ms: u64,
    },
    /// Once all its databases have stopped.
    Offer {
        server: ServerId,
        now_ms: u64,
    },
    Cancel {
        server: ServerId,
        why: String,
        coordinator: NodeId,
        now_ms: u64,
    },
    Force {
        server: ServerId,
        copies: BTreeMap<DatabaseId, ForcedCopy>,
        coordinator: NodeId,
        now_ms: u64,
    },
    /// The map had no majority for a while.
    AfterOutage {
        now_ms: u64,
    },
    /// From the primary of a dropped database, once it can acknowledge no commit. Since 0.10.
    RecordEnd {
        database: DatabaseId,
        /// See [`crate::tenants::DroppedDatabase::number`].
        drop: u64,
        end: Lsn,
    },
}
