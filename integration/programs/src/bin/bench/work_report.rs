//! Throughput, processor time and counted events, beside the peer's.

use crate::chart::{Axis, BarChart};
use crate::event_counter::EventCounts;
use crate::kinds::{BenchWorkKind, EntryNode, PoolingMode, name_of};
use crate::table::{distinct, table};
use comfy_table::Table;
use quorate_integration::ratio::Ratio;
use serde::Serialize;
use std::fmt;

const MEAN: &str = "geometric mean";

/// All but `tps` is for each transaction.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct WorkRun {
    pub tps: f64,
    /// Of the proxies on the way. A daemon's includes its other work, such as shipping WAL.
    pub cpu_us: f64,
    /// The CPU time of all the side's processes, PostgreSQL's among them.
    pub stack_cpu_us: f64,
    pub wake_ups: f64,
}

type Measure = fn(&WorkRun) -> f64;
const THROUGHPUT: Measure = |run| run.tps;
const CPU: Measure = |run| run.cpu_us;
const STACK_CPU: Measure = |run| run.stack_cpu_us;
const WAKE_UPS: Measure = |run| run.wake_ups;

#[derive(Debug, Serialize)]
pub struct SideSamples {
    pub name: String,
    pub runs: Vec<WorkRun>,
    /// For each transaction of one further run.
    pub counts: Option<EventCounts>,
}

impl SideSamples {
    pub fn named(name: &str) -> SideSamples {
        SideSamples { name: name.to_owned(), runs: Vec::new(), counts: None }
    }

    fn median(&self, of: Measure) -> f64 {
        median(self.runs.iter().map(of).collect())
    }
}

#[derive(Debug, Serialize)]
pub struct WorkSamples {
    pub kind: BenchWorkKind,
    pub mode: PoolingMode,
    pub entry: EntryNode,
    /// The peer, Quorate, and perhaps an earlier one.
    pub sides: Vec<SideSamples>,
}

impl WorkSamples {
    /// A side's ratio to the peer.
    fn ratio(&self, side: usize, of: Measure) -> Ratio {
        let turns = self.sides[side].runs.iter().zip(&self.sides[0].runs);
        Ratio::of_turns(turns.map(|(ours, peers)| of(ours) / of(peers)))
    }

    /// One cell with a value of each side. Quorate's is first, and the peer's last.
    fn of_each_side(&self, show: impl Fn(&SideSamples) -> String) -> String {
        Vec::from_iter(self.sides[1..].iter().chain(&self.sides[..1]).map(show)).join("; ")
    }

    fn setup(&self) -> String {
        let entry = if self.entry == EntryNode::Primary { "primary's node" } else { "another node" };
        format!("{}, {entry}", name_of(&self.mode))
    }
}

impl fmt::Display for WorkSamples {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, {}", name_of(&self.kind), self.setup())?;
        self.sides.iter().try_for_each(|side| {
            write!(f, "; {}", side.name)?;
            side.runs.iter().try_for_each(|run| write!(f, " {:.0}", run.tps))
        })
    }
}

#[derive(Debug, Default, Serialize)]
pub struct WorkReport {
    pub tls: bool,
    pub samples: Vec<WorkSamples>,
}

impl WorkReport {
    fn setups(&self) -> Vec<String> {
        distinct(self.samples.iter().map(WorkSamples::setup))
    }

    /// For each kind of work and for their mean: the ratio in each setup.
    fn ratios(&self, side: usize, of: Measure) -> Vec<(String, Vec<Ratio>)> {
        let of_kind = |kind| {
            let samples = self.samples.iter().filter(|samples| samples.kind == kind);
            (name_of(&kind), Vec::from_iter(samples.map(|samples| samples.ratio(side, of))))
        };
        let mut rows = Vec::from_iter(
            distinct(self.samples.iter().map(|samples| samples.kind)).into_iter().map(of_kind),
        );
        let mean = |setup: usize| Ratio::geometric_mean(&Vec::from_iter(rows.iter().map(|row| row.1[setup])));
        rows.push((MEAN.to_owned(), (0..self.setups().len()).map(mean).collect()));
        rows
    }

    fn summary(&self, side: usize, title: String, of: Measure) -> Table {
        let mut table = table([vec![title], self.setups()].concat(), 1);
        for (kind, ratios) in self.ratios(side, of) {
            table.add_row([kind].into_iter().chain(ratios.iter().map(Ratio::to_string)));
        }
        table
    }

    fn details(&self) -> Table {
        let header = [
            "work",
            "setup",
            "a second",
            "proxy CPU, µs",
            "all CPU, µs",
            "wake-ups",
            "system calls",
            "allocations",
        ];
        let mut table = table(header, 2);
        for samples in &self.samples {
            let timed = |of, digits| samples.of_each_side(|side| format!("{:.digits$}", side.median(of)));
            let counted = |of: fn(EventCounts) -> f64| {
                samples
                    .of_each_side(|side| side.counts.map_or("-".to_owned(), |all| format!("{:.1}", of(all))))
            };
            table.add_row([
                name_of(&samples.kind),
                samples.setup(),
                timed(THROUGHPUT, 0),
                timed(CPU, 0),
                timed(STACK_CPU, 0),
                timed(WAKE_UPS, 2),
                counted(|counts| counts.system_calls),
                counted(|counts| counts.allocations),
            ]);
        }
        table
    }

    /// Of an earlier Quorate it shows only the mean.
    pub fn chart(&self) -> BarChart {
        let mut rows = self.ratios(1, THROUGHPUT);
        if let Some(base) = self.samples.first().and_then(|samples| samples.sides.get(2)) {
            let means = self.ratios(2, THROUGHPUT).pop();
            rows.extend(means.map(|(_, means)| (format!("mean of {}", base.name), means)));
        }
        let values = |ratios: Vec<Ratio>| ratios.iter().map(Ratio::value).collect();
        BarChart {
            title: "Throughput as a share of Patroni's with PgBouncer and HAProxy (more is better)",
            axis: Axis::Ratio,
            series: self.setups(),
            groups: rows.into_iter().map(|(kind, ratios)| (kind, values(ratios))).collect(),
        }
    }
}

impl fmt::Display for WorkReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(first) = self.samples.first() else { return Ok(()) };
        let runs = first.sides[0].runs.len();
        let tls = if self.tls { "with" } else { "without" };
        writeln!(
            f,
            "Clients {tls} TLS, {runs} runs in turns. Ratios to Patroni have their 95 % intervals.\n"
        )?;
        for (side, SideSamples { name, .. }) in first.sides.iter().enumerate().skip(1) {
            writeln!(f, "{}\n", self.summary(side, format!("Throughput of {name}"), THROUGHPUT))?;
            writeln!(f, "{}\n", self.summary(side, format!("All CPU of {name}"), STACK_CPU))?;
        }
        let order = first.of_each_side(|side| side.name.clone());
        writeln!(f, "Medians, and all but the first for each transaction. A cell has: {order}.\n")?;
        writeln!(f, "{}", self.details())
    }
}

pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let at = |index: usize| values.get(index).copied().unwrap_or(f64::NAN);
    f64::midpoint(at(values.len().saturating_sub(1) / 2), at(values.len() / 2))
}
