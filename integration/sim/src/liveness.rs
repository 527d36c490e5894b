//! Judges a cluster in which one node stays faulty (safety:eventual-recovery).
//!
//! Every database whose other replicas cover its commits must commit, through every node that says `serving`. The
//! sound nodes must say so, and must reach the map's leader. All of that must hold for some time without a break.

use crate::client::CommitOutcomes;
use crate::faults::SimMachineFault;
use crate::trace;
use crate::world::SimWorld;
use quorate_model::{Database, NodeId, ReplicaId};
use std::collections::BTreeSet;

/// The bound for a cluster that was healthy. It is below PostgreSQL's own timeouts, which must not be what helps.
pub const LIMIT_MS: u64 = 15_000;
/// The bound after other faults, which leave replicas to rebuild and nodes that stay out for a while.
pub const LIMIT_AFTER_FAULTS_MS: u64 = 60_000;
/// This exceeds the deadlines of a commit and of a health check, so that one that hangs is seen.
const STEADY_MS: u64 = 4_000;
/// A fault gets this long to do harm.
const SHORTEST_MS: u64 = 8_000;
const CHECK_INTERVAL_MS: u64 = 100;

/// Runs the world under a fault that has begun, and reports a violation if the rule is broken after `limit_ms`.
pub fn judge(world: &mut SimWorld, fault: SimMachineFault, limit_ms: u64) -> std::io::Result<()> {
    let began = world.now_ms;
    world.conditions.judges_liveness.send_replace(true);
    let outcomes = world.probe_commits();
    let mut last_broken = began;
    let mut known = Vec::new();
    while world.has_no_failure() && world.now_ms < (last_broken + STEADY_MS).max(began + SHORTEST_MS) {
        world.step()?;
        if !world.now_ms.is_multiple_of(CHECK_INTERVAL_MS) {
            continue;
        }
        let found = shortcomings(world, fault, &outcomes);
        if !found.is_empty() {
            last_broken = world.now_ms;
        }
        if found != known {
            trace::note(&format!("LIVENESS lacks {found:?}"));
            known = found;
        }
        if last_broken > began + limit_ms {
            let nodes = world.ids().len();
            let lacks = known.join("; ");
            fail(
                world,
                &format!("{fault} of {nodes} nodes, from {began} ms on; {limit_ms} ms later {lacks}"),
            );
        }
    }
    world.conditions.judges_liveness.send_replace(false);
    world.resume_ms = last_broken - began;
    let map = world.map();
    let uncovered = map.databases.values().filter(|record| !must_commit(world, record, fault)).count();
    world.uncovered = uncovered as u64;
    Ok(())
}

/// Reports a violation, after the state that explains it.
pub fn fail(world: &SimWorld, text: &str) {
    world.trace_state();
    world.oracle.fail(format!("liveness: {text}"));
}

fn shortcomings(world: &SimWorld, fault: SimMachineFault, outcomes: &CommitOutcomes) -> Vec<String> {
    let faulty = fault.nodes();
    let mut found = Vec::new();
    let mut serving = Vec::new();
    for node in &world.nodes {
        let health = node.health();
        if health.is_serving {
            serving.push(node.id);
        }
        if faulty.contains(&node.id) {
            continue;
        }
        if !health.is_serving {
            found.push(format!("the sound {} does not serve", node.id));
        } else if !health.reaches_leader {
            found.push(format!("the sound {} reaches no leader", node.id));
        }
    }
    if fault.peer.is_some() && !faulty.iter().any(|end| serving.contains(end)) {
        found.push("neither end of the cut serves".to_owned());
    }
    let map = world.map();
    let outcomes = outcomes.lock();
    for record in map.databases.values().filter(|record| must_commit(world, record, fault)) {
        let failing = serving.iter().filter(|node| outcomes.get(&(record.id, **node)) != Some(&true));
        let names: Vec<String> = failing.map(ToString::to_string).collect();
        if !names.is_empty() {
            let phase = record.phase.name();
            found.push(format!("{} ({phase}) does not commit through {}", record.id, names.join(", ")));
        }
    }
    found
}

/// Either end of a cut pair may be the one that stands back.
fn must_commit(world: &SimWorld, record: &Database, fault: SimMachineFault) -> bool {
    fault.nodes().into_iter().all(|node| is_covered_without(world, record, node))
}

fn is_covered_without(world: &SimWorld, record: &Database, faulty: NodeId) -> bool {
    let others = record.replicas.iter().filter(|(id, replica)| {
        replica.node != faulty && !record.is_barred(**id) && world.disks.is_intact(replica.node, **id)
    });
    let others: BTreeSet<ReplicaId> = others.map(|(id, _)| *id).collect();
    // A lone primary has acknowledged nothing, so even the empty set covers it. Yet it holds the only data.
    record.is_covered_by(&others) && !record.members().is_disjoint(&others)
}
