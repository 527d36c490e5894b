//! The times without commits, and the steps that they consist of.

use crate::chart::{Axis, BarChart};
use crate::rounds::{Round, RoundKind};
use crate::table::{distinct, table};
use comfy_table::Table;
use quorate_integration::gaps::Distribution;
use serde::Serialize;
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

/// In the order in which they happen; others follow by name.
const STEPS: [&str; 9] =
    ["detect", "retire", "record", "fence", "promote", "attach", "barrier", "lease", "open"];

/// The rounds of one kind on one side.
#[derive(Debug, Serialize)]
pub struct Series {
    pub side: String,
    pub kind: RoundKind,
    pub rounds: Vec<Round>,
}

impl Series {
    fn gaps(&self) -> Distribution {
        distribution(self.rounds.iter().map(|r| r.gap_ms))
    }
}

#[derive(Debug, Default, Serialize)]
pub struct FailoverReport {
    pub series: Vec<Series>,
}

impl FailoverReport {
    pub fn add(&mut self, side: &str, kind: RoundKind, round: Round) {
        match self.series.iter_mut().find(|series| series.side == side && series.kind == kind) {
            Some(series) => series.rounds.push(round),
            None => self.series.push(Series { side: side.to_owned(), kind, rounds: vec![round] }),
        }
    }

    pub fn lost_by(&self, side: &str) -> usize {
        self.series.iter().filter(|s| s.side == side).flat_map(|s| &s.rounds).map(|round| round.lost).sum()
    }

    pub fn chart(&self) -> BarChart {
        let sides = distinct(self.series.iter().map(|series| series.side.clone()));
        let median = |kind, side: &String| {
            let series = self.series.iter().find(|series| series.kind == kind && series.side == *side);
            series.map_or(f64::NAN, |series| series.gaps().quantile(0.5).as_secs_f64())
        };
        let group =
            |kind: RoundKind| (kind.name().to_owned(), sides.iter().map(|side| median(kind, side)).collect());
        BarChart {
            title: "Median time without commits (less is better; the scale is logarithmic)",
            axis: Axis::Seconds,
            groups: RoundKind::OF_PATRONI.map(group).into(),
            series: sides,
        }
    }

    fn gaps(&self) -> Table {
        let mut table = table(
            [
                "longest gap between acknowledged commits",
                "system",
                "rounds",
                "p50",
                "p99",
                "max",
                "errors per round",
                "acknowledged",
                "unknown",
                "lost",
            ],
            2,
        );
        for kind in RoundKind::ALL {
            for series in self.series.iter().filter(|s| s.kind == kind) {
                let (gaps, count) = (series.gaps(), series.rounds.len());
                let sum = |of: fn(&Round) -> usize| series.rounds.iter().map(of).sum::<usize>().to_string();
                let errors: u64 = series.rounds.iter().map(|r| r.errors).sum();
                table.add_row([
                    kind.name().to_owned(),
                    series.side.clone(),
                    count.to_string(),
                    ms(gaps.quantile(0.5)),
                    ms(gaps.quantile(0.99)),
                    ms(gaps.max()),
                    format!("{:.1}", errors as f64 / count.max(1) as f64),
                    sum(|r| r.acknowledged),
                    sum(|r| r.unknown),
                    sum(|r| r.lost),
                ]);
            }
        }
        table
    }

    fn split(&self) -> Table {
        let mut table = table(["steps", "system", "step", "rounds", "p50", "p99", "max"], 3);
        for series in self.series.iter().filter(|s| s.rounds.iter().any(|round| !round.steps.is_empty())) {
            let named: BTreeSet<&str> =
                series.rounds.iter().flat_map(|r| r.steps.keys().map(String::as_str)).collect();
            let known = STEPS.into_iter().filter(|s| named.contains(s));
            let order: Vec<&str> =
                known.chain(named.iter().copied().filter(|s| !STEPS.contains(s))).collect();
            for step in order {
                let times = series.rounds.iter().filter_map(|r| r.steps.get(step).copied());
                table.add_row(line(series, step, distribution(times)));
            }
            // From the fault to the first sign of it, and from the opening to the first commit.
            let rest = series.rounds.iter().map(|r| (r.gap_ms - r.steps.values().sum::<f64>()).max(0.0));
            table.add_row(line(series, "(not in the steps)", distribution(rest)));
        }
        table
    }
}

impl fmt::Display for FailoverReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}\n\n{}", self.gaps(), self.split())
    }
}

fn line(series: &Series, step: &str, times: Distribution) -> [String; 7] {
    [
        series.kind.name().to_owned(),
        series.side.clone(),
        step.to_owned(),
        times.count().to_string(),
        ms(times.quantile(0.5)),
        ms(times.quantile(0.99)),
        ms(times.max()),
    ]
}

fn distribution(milliseconds: impl IntoIterator<Item = f64>) -> Distribution {
    Distribution::of(milliseconds.into_iter().map(|ms| Duration::from_secs_f64(ms.max(0.0) / 1000.0)))
}

fn ms(duration: Duration) -> String {
    format!("{:.1} ms", duration.as_secs_f64() * 1000.0)
}
