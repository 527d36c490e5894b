//! The map's messages, log and snapshots, as released.

use crate::state::MapState;
use crate::store::{PublishedMap, Store, StoreLocation};
use crate::types::{LogId, ProposalResult, RaftEntry, Vote};
use crate::wire::{AppendReply, MapRequest, MapResponse, RaftRequest, SnapshotReply, VoteReply};
use openraft::{EmptyNode, SnapshotMeta};
use quorate_model::access::AccessBook;
use quorate_model::availability::Availability;
use quorate_model::backups::BackupBook;
use quorate_model::shared::{ChunkedMap, CopyOnWrite};
use quorate_model::tenants::TenantBook;
use quorate_model::{
    ClusterId, Command, Database, DatabaseId, Event, Facts, Fleet, NodeId, Objectives, Operation,
    PartitionMap, Roster,
};
use quorate_recorded::records;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::mem::swap;
use std::sync::Arc;

/// A state, and the parts of its map that serde skips because snapshots hold them beside it. Formats after 9
/// need a struct around this one, so that the earlier samples keep their meaning.
#[derive(Default, Serialize, Deserialize)]
struct Snapshot {
    state: MapState,
    cluster: Option<ClusterId>,
    cluster_settings: Facts,
    node_facts: CopyOnWrite<BTreeMap<NodeId, Facts>>,
    database_facts: ChunkedMap<DatabaseId, Facts>,
    roster: Roster,
    objectives: Objectives,
    fleet: Fleet,
    availability: Availability,
    access: CopyOnWrite<AccessBook>,
    tenants: TenantBook,
    backups: BackupBook,
}

impl Snapshot {
    /// Exchanges the parts that `format` holds with those of the state's map.
    fn exchanged(mut self, format: u8) -> Snapshot {
        // Without `..`, so that a new part does not compile until it is recorded.
        let PartitionMap {
            nodes: _,
            servers: _,
            databases: _,
            operations: _,
            events: _,
            last_id: _,
            last_event: _,
            cluster,
            cluster_settings,
            node_facts,
            database_facts,
            roster,
            objectives,
            fleet,
            availability,
            access,
            tenants,
            backups,
        } = Arc::make_mut(&mut self.state.map);
        macro_rules! since {
            ($($first:literal: $($part:ident),*;)*) => {
                $(if format >= $first { $(swap($part, &mut self.$part);)* })*
            };
        }
        since! {
            3: cluster;
            4: cluster_settings, node_facts, database_facts;
            5: roster;
            6: objectives;
            7: fleet, availability;
            8: access, tenants;
            9: backups;
        }
        self
    }
}

#[test]
fn recorded_log_and_messages() {
    records!("log-and-messages")
        .postcard::<Command>("command")
        .postcard::<ProposalResult>("result")
        .postcard::<RaftEntry>("log entry")
        .postcard::<Vote>("stored vote")
        .postcard::<LogId>("stored log id")
        .postcard::<SnapshotMeta<u64, EmptyNode>>("stored snapshot-meta")
        .postcard::<BTreeMap<NodeId, u64>>("stored incarnations")
        .postcard::<ClusterId>("stored cluster")
        .postcard::<RaftRequest>("raft request")
        .postcard::<AppendReply>("append reply")
        .postcard::<VoteReply>("vote reply")
        .postcard::<SnapshotReply>("snapshot reply")
        .postcard::<MapRequest>("map request")
        .postcard::<MapResponse>("map response")
        .check();
}

#[test]
fn recorded_snapshots() {
    let mut records = records!("snapshots")
        .postcard::<ProposalResult>("result")
        .postcard::<Event>("event")
        .postcard::<Operation>("operation")
        .postcard::<Database>("database")
        .postcard::<quorate_model::Server>("server")
        .postcard::<Fleet>("fleet")
        .postcard::<Availability>("availability")
        .postcard::<AccessBook>("access")
        .postcard::<TenantBook>("tenants")
        .postcard::<BackupBook>("backups");
    for format in 2..=9 {
        records = records.codec(
            &format!("snapshot of format {format}"),
            |snapshot: Snapshot| {
                snapshot.exchanged(format).state.encode().ok().filter(|bytes| bytes[0] == format)
            },
            |bytes| {
                Some(
                    Snapshot { state: MapState::decode(bytes).ok()?, ..Snapshot::default() }
                        .exchanged(format),
                )
            },
        );
    }
    records.check();
}

/// Unpacking the released clusters takes gigabytes, so each has a copy of its first node's map beside it.
#[tokio::test]
async fn recorded_maps_of_released_clusters() {
    let released = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../integration/released");
    let mut records = records!("released-maps");
    for format in (1..).take_while(|format| released.join(format!("format-{format}.tar.xz")).exists()) {
        let packed = released.join(format!("format-{format}.redb.xz"));
        let unpacked = std::process::Command::new("xz").arg("-dc").arg(packed).output().expect("running xz");
        assert!(unpacked.status.success(), "{}", String::from_utf8_lossy(&unpacked.stderr));
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("map.redb");
        std::fs::write(&path, unpacked.stdout).unwrap();
        let (store, _) =
            Store::open(StoreLocation::File(path), NodeId(1), PublishedMap::new()).await.unwrap();
        let map = store.stored_map().await;
        let databases = map.databases.values().map(|database| {
            format!("{}.{} at {}", map.servers[&database.server].name, database.name, database.epoch)
        });
        let databases = Vec::from_iter(databases).join(", ");
        let summary = format!("{} nodes, last id {}, {databases}", map.nodes.len(), map.last_id);
        records = records.fixed(&format!("format {format}"), summary);
    }
    records.check();
}
