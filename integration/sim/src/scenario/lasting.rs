//! Schedules with a fault that does not end. Each is played to its end only if its fault took effect.

use super::Played;
use super::stage::{Interrupted, Stage};
use crate::faults::{SimFaultKind, SimMachineFault};
use crate::{liveness, trace};
use quorate_model::{NodeId, Phase, ReplicaId};

/// A replica that is repaired or kept out votes again within this time.
const RETURN_LIMIT_MS: u64 = 90_000;

pub(super) fn large_packets(s: &mut Stage) -> Played {
    let fault = SimMachineFault::new(SimFaultKind::LargePackets, s.primary);
    fault.begin(s.world);
    judge(s, fault, liveness::LIMIT_MS)
}

pub(super) fn failover_loses_voter(s: &mut Stage) -> Played {
    // Without a tunnel the failover stops before its barrier.
    s.world.net.link_faults(|faults| faults.refuses_tunnels = true);
    isolate_with_surplus(s)?;
    s.until(|s| s.record().is_some_and(|record| matches!(record.phase, Phase::Promoting { .. })))?;
    s.pass(500, 1_500)?;
    let (_, voter) = successor_and_voter(s)?;
    let fault = SimMachineFault::new(SimFaultKind::PowerOff, voter);
    fault.begin(s.world);
    s.world.net.link_faults(|faults| faults.refuses_tunnels = false);
    s.reconnect();
    judge(s, fault, 2 * liveness::LIMIT_MS)
}

pub(super) fn two_of_three_return(s: &mut Stage) -> Played {
    isolate_with_surplus(s)?;
    s.crash(s.primary);
    s.until_primary_moved()?;
    // By then the WAL that waited on the cut links is lost.
    s.pass(4_000, 4_500)?;
    s.reconnect();
    let (successor, voter) = successor_and_voter(s)?;
    let fault = SimMachineFault::new(SimFaultKind::PowerOff, successor);
    fault.begin(s.world);
    s.crash(voter);
    s.restart(voter);
    s.restart(s.primary);
    judge(s, fault, 2 * liveness::LIMIT_MS)
}

pub(super) fn unreachable_leader(s: &mut Stage) -> Played {
    let leader = s.world.leader().ok_or(Interrupted::Missed)?;
    let fault = SimMachineFault::new(SimFaultKind::NoInbound, leader);
    fault.begin(s.world);
    judge(s, fault, liveness::LIMIT_MS)
}

pub(super) fn unfenceable_voter(s: &mut Stage) -> Played {
    let leader = s.world.leader();
    let voter = if leader == Some(s.voters[0]) { s.voters[1] } else { s.voters[0] };
    let fault = SimMachineFault::new(SimFaultKind::NoInbound, voter);
    fault.begin(s.world);
    // The hang comes before the voter loses its vote in some seeds, and afterwards in others.
    s.pass(0, 8_000)?;
    s.hang_postmaster(s.primary)?;
    judge(s, fault, 2 * liveness::LIMIT_MS)
}

pub(super) fn cut_pair(s: &mut Stage) -> Played {
    let before = replicas(s);
    let node = if s.world.dice.chance(700) { s.primary } else { s.voters[1] };
    let fault = SimMachineFault { kind: SimFaultKind::CutPair, node, peer: Some(s.voters[0]) };
    fault.begin(s.world);
    liveness::judge(s.world, fault, liveness::LIMIT_MS).map_err(Interrupted::Io)?;
    // A lost replica would have been replaced by then.
    s.pass(8_000, 9_000)?;
    let is_same = replicas(s) == before;
    require(s, is_same, &format!("{fault} led to a rebuild"))?;
    end(s, fault)
}

pub(super) fn all_slow(s: &mut Stage) -> Played {
    let before = replicas(s);
    let up_to = s.world.dice.between(1_000, 3_000);
    trace::note(&format!("FAULT all flushes take up to {up_to} ms"));
    s.world.ids().iter().for_each(|node| s.world.conditions.slow_disk(*node, Some(up_to)));
    for _ in 0..200 {
        s.pass(100, 100)?;
        let stays = primary_node(s) == Some(s.primary) && replicas(s) == before;
        require(s, stays, &format!("a replica moved, although all flushes take up to {up_to} ms"))?;
    }
    Ok(())
}

pub(super) fn flapping(s: &mut Stage) -> Played {
    let fault = SimMachineFault::new(SimFaultKind::NoInbound, s.primary);
    let mut absences = Vec::new();
    for _ in 0..3 {
        fault.begin(s.world);
        s.pass(6_000, 6_500)?;
        end(s, fault)?;
        let mended = s.world.now_ms;
        let waited = s.within(RETURN_LIMIT_MS, |s| {
            s.world.all_healthy() && s.world.nodes.iter().all(|node| node.health().is_serving)
        });
        require(s, waited.is_ok(), &format!("the node did not return after {fault}"))?;
        absences.push(s.world.now_ms - mended);
    }
    // The first return may include a rewind, so only the later ones compare.
    let grows = absences[2] > absences[1] + 1_000;
    require(s, grows, &format!("after each {fault}, the node stayed out for {absences:?} ms"))
}

pub(super) fn stalled_primary(s: &mut Stage) -> Played {
    let fault = SimMachineFault::new(SimFaultKind::NoWal, s.primary);
    fault.begin(s.world);
    judge(s, fault, liveness::LIMIT_MS)
}

pub(super) fn stalled_standby(s: &mut Stage) -> Played {
    let before = replicas(s);
    let server = s.hang_walreceiver(s.voters[0]).ok_or(Interrupted::Missed)?;
    let waited = s.within(RETURN_LIMIT_MS, |s| server.has_exited() && s.world.all_healthy());
    require(s, waited.is_ok(), "a standby whose walreceiver hangs was not repaired")?;
    let stays = primary_node(s) == Some(s.primary) && replicas(s) == before;
    require(s, stays, "a replica moved, although one standby only needed a restart")
}

/// Cuts the primary off while it writes, so that it has WAL that no other replica gets.
fn isolate_with_surplus(s: &mut Stage) -> Played {
    s.world.add_writers(s.database, s.primary, 2);
    s.isolate(&[s.primary]);
    s.pass(150, 250)
}

fn primary_node(s: &Stage) -> Option<NodeId> {
    s.record().and_then(|record| record.node_of(record.current.primary))
}

fn successor_and_voter(s: &Stage) -> Result<(NodeId, NodeId), Interrupted> {
    let successor = primary_node(s);
    let at = s.voters.iter().position(|node| Some(*node) == successor).ok_or(Interrupted::Missed)?;
    Ok((s.voters[at], s.voters[1 - at]))
}

fn replicas(s: &Stage) -> Vec<ReplicaId> {
    s.record().map(|record| record.replicas.into_keys().collect()).unwrap_or_default()
}

fn require(s: &Stage, holds: bool, otherwise: &str) -> Played {
    if holds {
        return Ok(());
    }
    if s.world.has_no_failure() {
        liveness::fail(s.world, otherwise);
    }
    Err(Interrupted::Missed)
}

fn judge(s: &mut Stage, fault: SimMachineFault, limit_ms: u64) -> Played {
    liveness::judge(s.world, fault, limit_ms).map_err(Interrupted::Io)?;
    require(s, s.world.uncovered == 0, "the sound replicas no longer cover, although none lost its data")?;
    end(s, fault)
}

fn end(s: &mut Stage, fault: SimMachineFault) -> Played {
    if fault.end(s.world) { Ok(()) } else { Err(Interrupted::Missed) }
}
