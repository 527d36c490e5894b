//! Runs the sequences of some seeds, each on a new pair of clusters, and shrinks one that fails.

use super::ClusterPair;
use crate::regions::RegionSide::{East, West};
use anyhow::{bail, ensure};
use quorate_operator::{
    OperatorCheck, OperatorFailure, OperatorStep, OperatorTarget, StatementCounts, draw, setup,
};
use std::ops::Range;
use std::time::{Duration, Instant};

pub struct ClusterOperatorPlan {
    pub seeds: Range<u64>,
    pub steps: u32,
    /// No sequence starts after this time.
    pub limit: Duration,
    /// The same for the attempts with fewer steps after a failure.
    pub shrink_limit: Duration,
    pub shows_steps: bool,
}

struct FailedRun {
    check: OperatorCheck,
    /// The steps up to the failure, without those that were refused.
    accepted: Vec<OperatorStep>,
    report: String,
}

/// Goes on after a failure, and prints it. The clusters of its first run are kept.
pub async fn run_sequences(plan: &ClusterOperatorPlan, counts: &mut StatementCounts) -> anyhow::Result<()> {
    let began = Instant::now();
    let mut failed = Vec::new();
    for seed in plan.seeds.clone().take_while(|_| began.elapsed() < plan.limit) {
        let steps = draw(seed, plan.steps, OperatorTarget::Clusters);
        let Some(run) = run(plan, seed, &steps, Some(counts)).await? else {
            println!("Seed {seed} passes, {:.0} s after the start.", began.elapsed().as_secs_f64());
            continue;
        };
        println!("With seed {seed}, {}", run.report);
        if let Some(shorter) = shrink(plan, seed, run).await? {
            println!("With fewer steps, {}", shorter.report);
        }
        failed.push(seed);
    }
    ensure!(failed.is_empty(), "the seeds {failed:?} fail");
    Ok(())
}

/// Leaves out ever shorter parts, while the sequence still fails the same check. `None` if no attempt does.
async fn shrink(
    plan: &ClusterOperatorPlan,
    seed: u64,
    failed: FailedRun,
) -> anyhow::Result<Option<FailedRun>> {
    let began = Instant::now();
    let mut steps = failed.accepted;
    let mut shortest = None;
    let mut start = 0;
    let mut length = steps.len() / 2;
    while length > 0 && began.elapsed() < plan.shrink_limit {
        let fewer = [&steps[..start], &steps[steps.len().min(start + length)..]].concat();
        println!("Trying {} of {} steps.", fewer.len(), steps.len());
        match run(plan, seed, &fewer, None).await?.filter(|run| run.check == failed.check) {
            Some(run) => (steps, shortest) = (run.accepted.clone(), Some(run)),
            None => start += length,
        }
        if start >= steps.len() {
            (start, length) = (0, length / 2);
        }
    }
    Ok(shortest)
}

/// Only the first run of a seed has `counts`.
async fn run(
    plan: &ClusterOperatorPlan,
    seed: u64,
    steps: &[OperatorStep],
    counts: Option<&mut StatementCounts>,
) -> anyhow::Result<Option<FailedRun>> {
    let mut pair = ClusterPair::start(seed % 4 == 3, plan.shows_steps).await?;
    let is_first = counts.is_some();
    let mut uncounted = StatementCounts::default();
    let mut accepted = Vec::new();
    let outcome = async {
        pair.set_up().await?;
        pair.run(steps, counts.unwrap_or(&mut uncounted), &mut accepted).await?;
        pair.recover().await?;
        println!("{} reads ran on secondaries.", pair.count_secondary_reads()?);
        anyhow::Ok(())
    };
    let Err(error) = outcome.await else { return pair.regions.stop().await.map(|()| None) };
    let check = error.downcast_ref::<OperatorFailure>().map_or(OperatorCheck::Progress, |of| of.check);
    Ok(Some(FailedRun { check, accepted, report: pair.report(&error, is_first) }))
}

impl ClusterPair {
    /// Describes a failure with the steps before it.
    pub(super) fn report(&mut self, error: &anyhow::Error, keeps_logs: bool) -> String {
        let mut report = format!("{error:#}\n  {}", self.transcript.join("\n  "));
        for side in [East, West].into_iter().filter(|_| keeps_logs) {
            let cluster = self.regions.cluster_mut(side);
            cluster.keep_directory();
            report += &format!("\nThe logs of {} are in {}.", side.name(), cluster.directory().display());
        }
        report
    }

    pub async fn set_up(&mut self) -> anyhow::Result<()> {
        self.read_views().await?;
        for step in setup() {
            if !self.run_in(East, &step).await? {
                bail!("a step of the setup is refused");
            }
            self.finish_operations().await?;
        }
        self.transcript.clear();
        self.settle().await?;
        self.check(None, true).await
    }
}
