//! Builds the map of a healthy fleet with the daemon's commands and placement.

use anyhow::{Context, bail};
use quorate_fleet::{Layout, Observations};
use quorate_model::{
    Command, CommandResult, DatabaseChange, Epoch, HistoryEntry, Lsn, NodeId, NodeRecord, OperationState,
    PartitionMap, Timeline, postgres,
};

const DATABASES_A_SERVER: usize = 100;
const MAJOR: u32 = 17;

#[derive(Clone, Copy)]
pub struct FleetSize {
    pub nodes: u64,
    pub racks: u64,
    pub databases: usize,
}

pub fn add_node(map: &mut PartitionMap, id: u64, rack: u64) -> anyhow::Result<()> {
    let (node, address) = (NodeId(id), |port| format!("10.0.{rack}.{}:{port}", id % 250));
    map.apply(Command::RegisterNode(NodeRecord {
        fault_domain: format!("rack{rack}"),
        update_domain: format!("rack{rack}"),
        peer: address(7000),
        client: address(5432),
        admin: address(6432),
        http: address(8080),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        ..NodeRecord::sample(node)
    }))?;
    let facts = postgres::node_facts(&[(MAJOR, "glibc 2.36, ICU 153.120".to_owned())], &[MAJOR]);
    map.apply(Command::SetNodeFacts { node, facts })?;
    Ok(())
}

/// Node `n` is in rack `n % racks`.
pub fn filled(size: FleetSize) -> anyhow::Result<PartitionMap> {
    let mut map = PartitionMap::default();
    (1..=size.nodes).try_for_each(|id| add_node(&mut map, id, id % size.racks))?;
    let empty = map.clone();
    let observations = Observations::all_well(&empty);
    let mut layout = Layout::of(&empty, &observations);
    for number in 0..size.databases {
        let server = format!("tenant{}", number / DATABASES_A_SERVER);
        if number % DATABASES_A_SERVER == 0 {
            // As long as a SCRAM verifier.
            let (admin, verifier) = ("owner".to_owned(), "v".repeat(133));
            map.apply(Command::CreateServer { name: server.clone(), admin, verifier })?;
        }
        let placement = layout.place_new(3).context("no place for a database")?;
        create(&mut map, server, format!("shop{}", number % DATABASES_A_SERVER), placement)?;
    }
    Ok(map)
}

fn create(
    map: &mut PartitionMap,
    server: String,
    name: String,
    placement: Vec<NodeId>,
) -> anyhow::Result<()> {
    let facts = map.facts_of_database_on(placement[0], MAJOR).context("a node lacks the major")?;
    let created =
        map.apply(Command::CreateDatabaseWithFacts { server, name, placement, now_ms: 0, facts })?;
    let CommandResult::Operation { id: operation, database } = created else {
        bail!("created as {created:?}")
    };
    let (epoch, uuid) = (Epoch::new(0, 1, 0), Default::default());
    let lineage = Some(HistoryEntry { epoch, timeline: Timeline(1), start_lsn: Lsn(0), uuid });
    let version = map.databases[&database].version;
    map.apply(Command::Reconfigure { database, version, change: DatabaseChange::Stabilize { lineage } })?;
    map.apply(Command::EndOperation { operation, attempt: 0, state: OperationState::Done, now_ms: 0 })?;
    Ok(())
}
