//! What the map does not know: which nodes answer, how full their disks are, and how the copies are doing.

use quorate_model::{
    Database, DatabaseId, DiskReport, DiskState, InstanceRole, NodeId, PartitionMap, ReplicaId,
    ReplicaReport, RunState,
};
use std::collections::BTreeMap;

/// A standby that is further behind would make a switchover long.
const MAX_LAG_BYTES: u64 = 16 << 20;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observations {
    /// The nodes that answer.
    pub nodes: BTreeMap<NodeId, NodeObservation>,
    /// A database that is not here counts as empty, idle and well.
    pub databases: BTreeMap<DatabaseId, DatabaseObservation>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeObservation {
    /// Of the replicas' disk. Zero if it is not known.
    pub total_bytes: u64,
    pub free_bytes: u64,
    pub is_nearly_full: bool,
    /// Its disk is full or failing, or a replica there is impaired.
    pub is_impaired: bool,
    /// The node fails its verdict.
    pub is_faulty: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DatabaseObservation {
    pub bytes: u64,
    /// What its primary uses.
    pub millicores: u64,
    /// The copies that could not take over now.
    pub unready: Vec<(NodeId, CopyCondition)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyCondition {
    /// It is being copied from the primary, or is about to be.
    Building,
    /// It is down, behind, or does not count yet.
    Unwell,
}

impl Observations {
    pub fn all_well(map: &PartitionMap) -> Observations {
        let nodes = map.nodes.keys().map(|node| (*node, NodeObservation::default())).collect();
        Observations { nodes, databases: BTreeMap::new() }
    }

    /// From the nodes that answer, each with the disk of its replicas, and from the report of each replica.
    pub fn gather<'r>(
        map: &PartitionMap,
        nodes: impl IntoIterator<Item = (NodeId, Option<&'r DiskReport>)>,
        report_of: impl Fn(ReplicaId) -> Option<&'r ReplicaReport>,
    ) -> Observations {
        let mut nodes: BTreeMap<NodeId, NodeObservation> =
            nodes.into_iter().map(|(node, disk)| (node, disk.map(of_disk).unwrap_or_default())).collect();
        let of_database = |database: &Database| {
            let mut seen =
                DatabaseObservation { bytes: map.slept_bytes(database).unwrap_or(0), ..Default::default() };
            for (id, replica) in database.replicas.iter().filter(|(id, _)| !database.is_quarantined(**id)) {
                let Some(node) = nodes.get_mut(&replica.node) else {
                    seen.unready.push((replica.node, CopyCondition::Unwell));
                    continue;
                };
                let report = report_of(*id);
                node.is_impaired |= report.is_some_and(|report| matches!(report.run, RunState::Impaired(_)));
                seen.bytes = seen.bytes.max(report.map_or(0, |report| report.size_bytes));
                seen.unready
                    .extend(condition(database, *id, report).map(|condition| (replica.node, condition)));
            }
            (database.id, seen)
        };
        let databases = map.databases.values().map(of_database).collect();
        Observations { nodes, databases }
    }
}

fn of_disk(disk: &DiskReport) -> NodeObservation {
    NodeObservation {
        total_bytes: disk.total_bytes,
        free_bytes: disk.free_bytes,
        is_nearly_full: disk.state == DiskState::NearlyFull,
        is_impaired: disk.state.is_unwritable(),
        is_faulty: false,
    }
}

/// `None` for a copy that is ready.
fn condition(database: &Database, id: ReplicaId, report: Option<&ReplicaReport>) -> Option<CopyCondition> {
    let is_member = database.current.contains(id);
    if database.is_asleep() {
        return (!is_member || report.is_some_and(|report| matches!(report.run, RunState::Failed(_))))
            .then_some(CopyCondition::Unwell);
    }
    let is_ready = report.is_some_and(|report| match id == database.current.primary {
        true => report.run.is_responsive() && report.role == InstanceRole::Primary,
        false => (is_member || database.is_following()) && follows(database, report),
    });
    let has_no_data = report.is_none_or(|report| matches!(report.run, RunState::Absent | RunState::Building));
    match has_no_data && !is_member && !database.is_dropping() {
        true => Some(CopyCondition::Building),
        false => (!is_ready).then_some(CopyCondition::Unwell),
    }
}

/// Whether a standby follows this term's primary closely enough to take over.
pub fn follows(database: &Database, report: &ReplicaReport) -> bool {
    !database.is_barred(report.replica)
        && report.is_healthy()
        && report.streaming.is_some_and(|term| term.same_term(database.epoch))
        && report.lag_bytes <= MAX_LAG_BYTES
}
