//! The evidence of a chaos run, as `report.json` and as the page `report.html`.

mod page;
mod plot;
#[cfg(test)]
mod tests;

use super::checks::finding::{ChaosCheck, CheckFinding};
use super::checks::footprint::DaemonFootprint;
use crate::faults::{FaultReport, FaultTiming};
use crate::gaps::Micros;
use crate::ledger::LedgerVerdict;
use anyhow::{Context, ensure};
use serde::Serialize;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const SECOND: Micros = 1_000_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ChaosVerdict {
    /// The run goes on, or was killed.
    #[default]
    Unfinished,
    Passed,
    Failed,
    Interrupted,
}

impl ChaosVerdict {
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// Times count from the run's start.
#[derive(Debug, Default, Serialize)]
pub struct ChaosReport {
    pub verdict: ChaosVerdict,
    pub error: Option<String>,
    /// As text, because many readers of JSON round large numbers.
    pub seed: String,
    pub command: String,
    /// The commit, the build, the machine and the like.
    pub setup: BTreeMap<&'static str, String>,
    pub checks: BTreeMap<ChaosCheck, CheckFinding>,
    pub controls: Vec<ControlOutcome>,
    pub faults: Vec<HealedFault>,
    pub rests: Vec<RestSample>,
    pub load: Vec<LoadSecond>,
    /// The faults before the soak, once they are over.
    #[serde(skip)]
    pub planned_faults: Option<usize>,
    #[serde(skip)]
    pub totals: FaultReport,
    /// Without one, nothing is saved.
    #[serde(skip)]
    pub directory: Option<PathBuf>,
    #[serde(skip)]
    began: Began,
}

#[derive(Debug)]
struct Began(Instant);

impl Default for Began {
    fn default() -> Began {
        Began(Instant::now())
    }
}

#[derive(Debug, Serialize)]
pub struct HealedFault {
    pub kind: &'static str,
    pub at_s: f64,
    /// The longest time without a commit. `None` until the history around the fault has been checked.
    pub gap_ms: Option<u128>,
    pub healed_ms: u128,
    pub told: String,
}

/// The daemons between two batches of faults.
#[derive(Debug, Serialize)]
pub struct RestSample {
    pub at_s: f64,
    pub daemons: Vec<DaemonFootprint>,
}

/// The ledger's commits that were acknowledged in one second.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct LoadSecond {
    pub at_s: u64,
    pub commits: u64,
    pub latency_sum_us: Micros,
    pub latency_max_us: Micros,
}

#[derive(Debug, Serialize)]
pub struct ControlOutcome {
    pub without: &'static str,
    pub change: &'static str,
    pub is_caught: bool,
    pub faults: Vec<String>,
    /// Those with violations.
    pub checks: BTreeMap<ChaosCheck, CheckFinding>,
    pub error: Option<String>,
}

impl ChaosReport {
    /// The plots begin with the faults' cluster, after the controls.
    pub fn restart_clock(&mut self) {
        self.began = Began::default();
    }

    pub fn now(&self) -> Micros {
        self.began.0.elapsed().as_micros() as Micros
    }

    pub fn add(&mut self, findings: impl IntoIterator<Item = (ChaosCheck, CheckFinding)>) {
        findings
            .into_iter()
            .for_each(|(check, finding)| self.checks.entry(check).or_default().merge(finding));
    }

    pub fn add_fault(&mut self, kind: &'static str, at: Micros, healed_after: Duration, told: String) {
        let healed_ms = healed_after.as_millis();
        self.faults.push(HealedFault { kind, at_s: seconds(at), gap_ms: None, healed_ms, told });
    }

    /// Of the latest faults.
    pub fn add_timings(&mut self, timings: Vec<FaultTiming>, verdict: &LedgerVerdict) {
        for (fault, timing) in self.faults.iter_mut().rev().zip(timings.iter().rev()) {
            fault.gap_ms = Some(timing.gap.as_millis());
        }
        self.totals.add(timings, verdict);
    }

    /// Adds the whole seconds of a ledger that began at `origin`. The other times are on its own clock.
    pub fn add_load<'a>(
        &mut self,
        origin: Micros,
        ended: Micros,
        commits: impl Iterator<Item = &'a RangeInclusive<Micros>>,
    ) {
        let whole = origin.div_ceil(SECOND)..(origin + ended) / SECOND;
        let mut load =
            BTreeMap::from_iter(whole.map(|at_s| (at_s, LoadSecond { at_s, ..LoadSecond::default() })));
        for time in commits {
            if let Some(second) = load.get_mut(&((origin + time.end()) / SECOND)) {
                second.commits += 1;
                second.latency_sum_us += time.end() - time.start();
                second.latency_max_us = second.latency_max_us.max(time.end() - time.start());
            }
        }
        self.load.extend(load.into_values());
    }

    pub fn add_rest(&mut self, daemons: Vec<DaemonFootprint>) {
        self.rests.push(RestSample { at_s: seconds(self.now()), daemons });
    }

    /// Fails if a check has found a violation, or a control was not caught.
    pub fn verify(&self) -> anyhow::Result<()> {
        let mut broken = Vec::from_iter(self.checks.values().flat_map(|finding| finding.examples.clone()));
        for control in self.controls.iter().filter(|control| !control.is_caught) {
            let why = control.error.as_deref().unwrap_or("no check found a violation");
            broken.push(format!("the control without the {} was not caught: {why}", control.without));
        }
        ensure!(broken.is_empty(), "{}", broken.join("\n"));
        Ok(())
    }

    /// Replaces both files, so that a run that is killed leaves its last whole report.
    pub fn save(&self) -> anyhow::Result<()> {
        let Some(directory) = &self.directory else { return Ok(()) };
        let write = |name: &str, text: String| {
            std::fs::create_dir_all(directory)?;
            std::fs::write(directory.join("report.new"), text)?;
            std::fs::rename(directory.join("report.new"), directory.join(name))
        };
        write("report.json", serde_json::to_string(self)?)
            .and_then(|()| write("report.html", page::render(self).into_string()))
            .with_context(|| format!("writing the report to {}", directory.display()))
    }
}

fn seconds(time: Micros) -> f64 {
    (time / 1_000) as f64 / 1e3
}
