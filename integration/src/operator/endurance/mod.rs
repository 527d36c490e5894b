//! One long run of many features together. Each round has a sequence of the random operator and a partial fault, while other
//! tenants write, read, stream and sleep. It ends by erasing what the operator has made, so that rounds can be compared.

mod footprint;
mod residents;
mod sleepers;
mod status;

use super::ClusterPair;
use super::expected::ExpectedPair;
use crate::cluster::Node;
use crate::namespaces::NetworkNamespace;
use crate::partial_faults::{LOOPBACK_FAULTS, begin_on_loopback};
use crate::regions::RegionPair;
use crate::regions::RegionSide::{self, East, West};
use crate::{ClusterOptions, harness};
use anyhow::{Context, anyhow, ensure};
use footprint::RegionFootprint;
use quorate_operator::OperatorAction::{Erase, LoseNode, LoseRegion, Purge};
use quorate_operator::{OperatorStep, OperatorTarget, StatementCounts, draw};
use residents::ResidentTenants;
use status::HealthPoller;
use std::time::{Duration, Instant};

const DISK_BYTES: u64 = 8 << 30;
/// Longer than the nodes need to react to a partial fault.
const FAULT_DURATION: Duration = Duration::from_secs(25);
/// Enough for each partial fault, and for three samples in each third of the run.
const FEWEST_ROUNDS: u64 = 9;
/// The busy tenants would need hours to write the 256 MB of WAL that a replica keeps by default.
const LESS_KEPT_WAL: &str = "ALTER CLUSTER SET (wal_keep_size = '16MB', min_wal_size = '16MB')";
const NODES: u32 = 3;
/// More than the servers and dropped databases that a round can leave.
const MAX_ERASURES: u32 = 100;

pub struct EndurancePlan {
    /// Each round has the next seed.
    pub first_seed: u64,
    /// In each round.
    pub steps: u32,
    /// No round starts after this time, unless there have been too few.
    pub limit: Duration,
    pub shows_steps: bool,
}

/// Moves the calling thread into a new network namespace, so that the firewall rules affect nothing else.
pub fn run_endurance(plan: &EndurancePlan, counts: &mut StatementCounts) -> anyhow::Result<()> {
    let namespace = NetworkNamespace::create()?;
    namespace.run("ip", "link set lo up")?;
    namespace.enter()?;
    harness::run_program(async {
        let options = ClusterOptions { disks: true, disk_bytes: DISK_BYTES, ..ClusterOptions::default() };
        let mut pair = ClusterPair::start_with(options, plan.shows_steps).await?;
        match run_rounds(&mut pair, plan, &namespace, counts).await {
            Ok(()) => pair.regions.stop().await,
            Err(error) => Err(anyhow!(pair.report(&error, true))),
        }
    })
}

async fn run_rounds(
    pair: &mut ClusterPair,
    plan: &EndurancePlan,
    namespace: &NetworkNamespace,
    counts: &mut StatementCounts,
) -> anyhow::Result<()> {
    for side in [East, West] {
        pair.regions.admin(side).await?.rows(LESS_KEPT_WAL).await?;
    }
    let mut residents = ResidentTenants::create(&pair.regions).await.context("creating the tenants")?;
    let began = Instant::now();
    let mut footprints = [Vec::new(), Vec::new()];
    let mut rounds = 0;
    while began.elapsed() < plan.limit || rounds < FEWEST_ROUNDS {
        let seed = plan.first_seed + rounds;
        rounds += 1;
        println!("Round {rounds} with seed {seed}, after {} s:", began.elapsed().as_secs());
        let steps = draw(seed, plan.steps, OperatorTarget::Clusters);
        let steps = Vec::from_iter(steps.into_iter().filter(spares_first_nodes));
        let ledgers = residents.begin_ledgers().await?;
        let poller = HealthPoller::begin(pair.first_node(East).clone());
        pair.set_up().await?;
        pair.run(&steps, counts, &mut Vec::new()).await?;
        pair.recover().await?;
        pair.run_partial_fault(seed, namespace).await?;
        pair.recover().await?;
        pair.erase_servers().await?;
        residents.verify(ledgers, &poller.end()).await?;
        for side in [East, West] {
            let footprint = RegionFootprint::measure(pair, side).context(side.name())?;
            println!("  {}: {footprint}", side.name());
            footprints[side as usize].push(footprint);
        }
    }
    residents.finish(&pair.regions).await?;
    for side in [East, West] {
        footprint::require_level(&footprints[side as usize]).context(side.name())?;
    }
    println!("All {rounds} rounds pass, after {} s.", began.elapsed().as_secs());
    Ok(())
}

/// A restart would hide a leak.
fn spares_first_nodes(step: &OperatorStep) -> bool {
    step.action != LoseRegion && !(step.action == LoseNode && step.serial.is_multiple_of(NODES))
}

impl ClusterPair {
    /// Its daemon is never restarted. It is measured, and asked for the status.
    fn first_node(&self, side: RegionSide) -> &Node {
        &self.regions.cluster(side).nodes()[0]
    }

    /// Consecutive seeds strike east's two other nodes with every fault.
    async fn run_partial_fault(&mut self, seed: u64, namespace: &NetworkNamespace) -> anyhow::Result<()> {
        let turn = usize::try_from(seed)?;
        let fault = LOOPBACK_FAULTS[turn % LOOPBACK_FAULTS.len()];
        let victim = &self.regions.cluster(East).nodes()[1 + (turn + turn / LOOPBACK_FAULTS.len()) % 2];
        let name = format!("{} at {}", fault.name(), victim.name);
        self.transcript.push(format!("east: {name}"));
        let active = begin_on_loopback(fault, namespace, victim).await?;
        tokio::time::sleep(FAULT_DURATION).await;
        println!("  {name}: {}", active.end()?);
        Ok(())
    }

    /// Erasing a server at its owner can leave databases of its own in the other region, and dropped copies.
    async fn erase_servers(&mut self) -> anyhow::Result<()> {
        let mut erasures = 0;
        while let Some((side, step)) = self.next_erasure() {
            erasures += 1;
            ensure!(erasures <= MAX_ERASURES, "what is erased stays listed");
            ensure!(self.run_in(side, &step).await?, "the operator's servers cannot be erased");
            self.settle().await?;
        }
        self.expected = ExpectedPair::default();
        self.raced_names.clear();
        Ok(())
    }

    fn next_erasure(&self) -> Option<(RegionSide, OperatorStep)> {
        let erase = |side| {
            let server = self.view(side).servers.keys().next()?;
            Some((self.owner_of(server), OperatorStep::new(Erase, server, "")))
        };
        let purge = |side| {
            let ((server, database), _) = self.view(side).dropped.first()?;
            Some((side, OperatorStep::new(Purge, server, &format!("\"{database}\""))))
        };
        [East, West].into_iter().find_map(erase).or_else(|| [East, West].into_iter().find_map(purge))
    }
}
