//! What is done to a fleet, and what is measured.

use crate::filling::{FleetSize, add_node, filled};
use crate::meters::{timed, weighed};
use crate::world::{FleetWorld, Tally};
use anyhow::ensure;
use quorate_fleet::{Layout, Observations, PlanScope, plan};
use quorate_model::{Command, DatabaseChange, NodeId, PartitionMap, ReplicaState};
use quorate_reconfig_agent::decide::Timers;
use quorate_reconfig_agent::pacing::push_interval;
use quorate_transport::{decode, encode};
use std::sync::Arc;
use std::time::Duration;

/// For the lost node instead of five minutes, in which nothing would happen. The racks are not replaced.
const REPLACE_AFTER_MS: u64 = 5_000;

pub struct MapCosts {
    pub encoded_bytes: usize,
    pub memory_bytes: usize,
    pub encoding: Duration,
    pub decoding: Duration,
    pub one_entry: Duration,
}

pub struct LossCosts {
    pub primaries: usize,
    pub writable_after: Duration,
    /// Until no database counts on a lost node.
    pub failover: Tally,
}

pub struct PlanCosts {
    pub steps: usize,
    pub took: Duration,
}

pub struct FleetFigures {
    pub size: FleetSize,
    pub map: MapCosts,
    pub leader_bytes: usize,
    pub rest: Tally,
    /// A node, a rack, and the leader's rack.
    pub losses: [LossCosts; 3],
    /// From the first new copy after the loss of a node, until each database has three.
    pub rebuild: Tally,
    /// Balanced, after a rack's primaries failed over, and with a new rack.
    pub plans: [PlanCosts; 3],
}

pub fn measure(size: FleetSize, charges: bool) -> anyhow::Result<FleetFigures> {
    let (map, memory_bytes) = weighed(|| filled(size));
    let map = Arc::new(map?);
    let rack = |rack| Vec::from_iter((1..=size.nodes).filter(|id| id % size.racks == rack).map(NodeId));
    // Longer than a sweep of the coordinator, and than a report is believed.
    let quiet = Duration::from_secs((size.databases as u64 / 10_000).max(3));
    let started = |timers, after| {
        let mut world = FleetWorld::new(map.clone(), timers, charges)?;
        let (first, leader_bytes) = weighed(|| world.run_for(after));
        ensure!(first?.entries == 0, "a new leader changed a healthy map");
        anyhow::Ok((world, leader_bytes))
    };
    let (mut world, leader_bytes) =
        started(Timers { replace_after: REPLACE_AFTER_MS, ..Timers::default() }, quiet)?;
    let rest = world.run_for(quiet)?;
    let node = lose(&mut world, &[NodeId(2)])?;
    world.run_until("a copy is begun", |world| world.map().last_id > map.last_id)?;
    let rebuild = world.run_until("all have three copies", |world| world.short.is_empty())?;
    drop(world);
    let lose_rack = |number| {
        let (mut world, _) = started(Timers::default(), 2 * push_interval(&map))?;
        anyhow::Ok((lose(&mut world, &rack(number))?, world.map()))
    };
    let ((other_rack, failed_over), (leaders_rack, _)) = (lose_rack(2)?, lose_rack(1)?);
    let mut grown = PartitionMap::clone(&map);
    (1..=size.nodes / size.racks).try_for_each(|new| add_node(&mut grown, size.nodes + new, size.racks))?;
    Ok(FleetFigures {
        size,
        map: map_costs(&map, memory_bytes)?,
        leader_bytes,
        rest,
        losses: [node, other_rack, leaders_rack],
        rebuild,
        plans: [map.as_ref(), &returned(&failed_over)?, &grown].map(plan_costs),
    })
}

fn lose(world: &mut FleetWorld, nodes: &[NodeId]) -> anyhow::Result<LossCosts> {
    let lost_at = world.now;
    world.lose(nodes)?;
    let primaries = world.closed.len();
    ensure!(primaries > 0, "no primary was lost");
    let failover = world.run_until("all fail over", |w| w.closed.is_empty() && w.unsettled.is_empty())?;
    let writable_after = world.writable_at - lost_at;
    eprintln!("{} nodes lose {}: writable after {writable_after:.2?}", world.map().nodes.len(), nodes.len());
    Ok(LossCosts { primaries, writable_after, failover })
}

/// The map once the lost nodes are back, and their replicas vote again.
fn returned(failed_over: &PartitionMap) -> anyhow::Result<PartitionMap> {
    let mut map = failed_over.clone();
    for database in failed_over.databases.values() {
        for replica in database.learners() {
            let mut current = map.databases[&database.id].current.clone();
            current.voters.insert(replica);
            for change in [
                DatabaseChange::MarkReplica { replica, state: ReplicaState::Up },
                DatabaseChange::Join { current },
                DatabaseChange::Stabilize { lineage: None },
            ] {
                let version = map.databases[&database.id].version;
                map.apply(Command::Reconfigure { database: database.id, version, change })?;
            }
        }
    }
    Ok(map)
}

fn plan_costs(map: &PartitionMap) -> PlanCosts {
    let observations = Observations::all_well(map);
    let (steps, took) = timed(|| plan(&mut Layout::of(map, &observations), PlanScope::All).len());
    PlanCosts { steps, took }
}

fn map_costs(map: &PartitionMap, memory_bytes: usize) -> anyhow::Result<MapCosts> {
    // What a snapshot holds of a fleet without tokens, tiers and plans.
    let parts = (&map.nodes, &map.servers, &map.databases, &map.operations, &map.events);
    let (bytes, encoding) = timed(|| encode(&(parts, &map.database_facts, &map.node_facts)));
    let mut read = PartitionMap::default();
    let (decoded, decoding) = timed(|| decode(&bytes));
    (
        (read.nodes, read.servers, read.databases, read.operations, read.events),
        read.database_facts,
        read.node_facts,
    ) = decoded?;
    ensure!(read.databases == map.databases, "the map is read back as another");
    let samples = Vec::from_iter(map.databases.values().step_by(map.databases.len().div_ceil(100)));
    let (applied, took) = timed(|| {
        samples.iter().try_for_each(|database| {
            let change = DatabaseChange::Elect { coordinator: NodeId(1) };
            map.clone()
                .apply(Command::Reconfigure { database: database.id, version: database.version, change })
                .map(drop)
        })
    });
    applied?;
    Ok(MapCosts {
        encoded_bytes: bytes.len(),
        memory_bytes,
        encoding,
        decoding,
        one_entry: took / samples.len() as u32,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// More databases than a tick of the coordinator sweeps, so that they are found by their news.
    #[test]
    fn a_small_fleet_rests_fails_over_and_is_rebuilt() -> anyhow::Result<()> {
        let figures = measure(FleetSize { nodes: 20, racks: 5, databases: 600 }, false)?;
        assert_eq!(figures.rest.entries, 0);
        for loss in &figures.losses {
            assert!(loss.failover.entries < 3 * loss.primaries, "failovers share their entries");
        }
        let [balanced, failed_over, grown] = figures.plans.map(|plan| plan.steps);
        assert!(balanced == 0 && failed_over > 0 && grown > 0, "{balanced}, {failed_over}, {grown}");
        Ok(())
    }
}
