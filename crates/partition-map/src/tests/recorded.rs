//! The map's messages, log and snapshots, as released.

use crate::entry::{LogEntry, Membership};
use crate::format::{current, legacy};
use crate::snapshot::SnapshotMeta;
use crate::state::{MapState, Recent};
use crate::store::{PublishedMap, Store, StoreLocation};
use crate::types::{LogId, ProposalResult, Vote};
use crate::wire::{AppendReply, MapRequest, MapResponse, RaftRequest, SnapshotReply, VoteReply};
use quorate_model::access::AccessState;
use quorate_model::availability::Availability;
use quorate_model::backups::BackupState;
use quorate_model::shared::{ChunkedMap, CopyOnWrite};
use quorate_model::tenants::TenantState;
use quorate_model::{
    ClusterId, Command, Database, DatabaseId, DatabaseTable, Event, Facts, Fleet, NodeId, NodeRecord,
    Objectives, Operation, OperationId, PartitionMap, Roster, Server, ServerId,
};
use quorate_recorded::records;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The shape in which the samples describe a state. A later section needs a struct around this one, so that they keep
/// their meaning.
#[derive(Serialize, Deserialize)]
struct Snapshot {
    state: FirstState,
    cluster: Option<ClusterId>,
    cluster_settings: Facts,
    node_facts: CopyOnWrite<BTreeMap<NodeId, Facts>>,
    database_facts: ChunkedMap<DatabaseId, Facts>,
    roster: Roster,
    objectives: Objectives,
    fleet: Fleet,
    availability: Availability,
    access: CopyOnWrite<AccessState>,
    tenants: TenantState,
    backups: BackupState,
}

#[derive(Serialize, Deserialize)]
struct FirstState {
    map: FirstMap,
    recent: Recent,
    last_applied: Option<LogId>,
    membership: Membership,
}

#[derive(Serialize, Deserialize)]
struct FirstMap {
    nodes: CopyOnWrite<BTreeMap<NodeId, NodeRecord>>,
    servers: CopyOnWrite<BTreeMap<ServerId, Server>>,
    databases: DatabaseTable,
    operations: BTreeMap<OperationId, Operation>,
    events: VecDeque<Event>,
    last_id: u64,
    last_event: u64,
}

macro_rules! conversions {
    ($($first:ident),*; $($later:ident),*) => {
        fn state_of(Snapshot { state, $($later),* }: Snapshot) -> MapState {
            let FirstState { map: FirstMap { $($first),* }, recent, last_applied, membership } = state;
            MapState { map: Arc::new(PartitionMap { $($first,)* $($later,)* ..Default::default() }), recent, last_applied, membership }
        }

        fn decoded(bytes: &[u8]) -> Option<Snapshot> {
            let MapState { map, recent, last_applied, membership } = MapState::decode(bytes).ok()?;
            let PartitionMap { $($first,)* $($later,)* .. } = Arc::unwrap_or_clone(map);
            let state = FirstState { map: FirstMap { $($first),* }, recent, last_applied, membership };
            Some(Snapshot { state, $($later),* })
        }
    };
}

conversions!(
    nodes, servers, databases, operations, events, last_id, last_event;
    cluster, cluster_settings, node_facts, database_facts, roster, objectives, fleet, availability, access, tenants,
    backups
);

#[test]
fn recorded_log_and_messages() {
    records!("log-and-messages")
        .postcard::<Command>("command")
        .postcard::<ProposalResult>("result")
        .postcard::<LogEntry>("log entry")
        .postcard::<Vote>("stored vote")
        .postcard::<LogId>("stored log id")
        .postcard::<SnapshotMeta>("stored snapshot-meta")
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
        .postcard::<Server>("server")
        .postcard::<Fleet>("fleet")
        .postcard::<Availability>("availability")
        .postcard::<AccessState>("access")
        .postcard::<TenantState>("tenants")
        .postcard::<BackupState>("backups")
        .postcard::<quorate_model::usage::UsageHistory>("usage")
        .postcard::<quorate_model::regions::Regions>("regions")
        .postcard::<BTreeMap<String, quorate_model::Extensible<quorate_model::access::ApiToken>>>(
            "api tokens",
        )
        .postcard::<BTreeMap<String, quorate_model::Extensible<quorate_model::access::GrantRecord>>>("grants")
        .postcard::<Option<quorate_model::regions::RegionSecret>>("next region key")
        .postcard::<quorate_model::jobs::JobRecords>("jobs")
        .postcard::<BTreeMap<String, quorate_model::Extensible<quorate_model::login_scope::LoginScope>>>(
            "login scopes",
        );
    for format in legacy::FIRST..=legacy::LAST {
        records = records.decoder(&format!("snapshot of format {format}"), decoded);
    }
    records =
        records.codec("snapshot of format 10", |snapshot| current::encode(&state_of(snapshot)).ok(), decoded);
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
