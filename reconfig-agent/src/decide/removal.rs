//! Whether a node may be removed.
//!
//! The replicas of a running node are moved, as by a drain. Those of a node that is down are replaced by the usual
//! maintenance, without its delay. Neither way drops a replica that a configuration counts (safety:removal-keeps-data).

use super::handover::{self, ReportsByNode, report_of};
use quorate_model::{Database, NodeId};

/// Why the database cannot do without the node's replica now. The text follows the database's name.
pub fn last_safe_copy(database: &Database, node: NodeId, reports: &ReportsByNode) -> Option<String> {
    let replica = database.replicas_on(node).next()?;
    if let Some(kept) = database.replicas_on(node).find(|id| database.is_quarantined(*id)) {
        return Some(format!("has the quarantined replica {kept} there, which DROP REPLICA deletes"));
    }
    let runs = |id| report_of(database, id, reports).is_some_and(|report| report.run.is_responsive());
    match database.primary() {
        _ if !database.is_served_here() => None,
        _ if database.is_creating() => Some("is being created".to_owned()),
        _ if database.is_asleep() => {
            // A replica that sleeps reports only faults.
            let answers = |id: &_| {
                database.node_of(*id).is_some_and(|node| reports.contains_key(&node))
                    && report_of(database, *id, reports).is_none()
            };
            (!database.is_covered_by(&database.copies().filter(answers).collect()))
                .then(|| "sleeps, and cannot wake without it".to_owned())
        }
        // A primary has every acknowledged commit.
        Some(primary) if primary != replica && runs(primary) => None,
        Some(primary) if primary == replica && runs(primary) => {
            let follows = |id: &_| handover::follows_closely(database, *id, reports);
            (!database.current.voters.iter().any(follows))
                .then(|| "has its primary there, and no secondary follows it".to_owned())
        }
        _ => Some(format!("has no running primary (phase {})", database.phase.name())),
    }
}
