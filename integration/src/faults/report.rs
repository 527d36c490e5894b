//! The summary of a fault run.

use crate::gaps::Distribution;
use crate::ledger::LedgerVerdict;
use comfy_table::{CellAlignment, Table, presets};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

#[derive(Clone, Debug)]
pub struct FaultTiming {
    pub kind: &'static str,
    /// The longest time without an acknowledged commit.
    pub gap: Duration,
    /// From the end of the fault until the database was healthy.
    pub healed_after: Duration,
}

#[derive(Debug, Default)]
pub struct FaultReport {
    pub faults: usize,
    pub acknowledged: usize,
    pub lost: usize,
    pub stale: usize,
    pub unknown: usize,
    pub failed: usize,
    pub reads: u64,
    /// How many of `reads` ran on a secondary.
    pub secondary_reads: u64,
    /// Attempts that did not take effect and were repeated.
    pub missed: usize,
    /// How often an audit met a standby that streamed while it refused SQL.
    pub without_sql: usize,
    by_kind: BTreeMap<&'static str, (Distribution, Distribution)>,
}

impl FaultReport {
    pub fn add(&mut self, outcomes: Vec<FaultTiming>, verdict: &LedgerVerdict) {
        self.faults += outcomes.len();
        self.acknowledged += verdict.acknowledged;
        self.lost += verdict.lost.len() + verdict.failed_but_present.len() + verdict.invented.len();
        self.stale += verdict.stale.len() + verdict.vanished.len();
        self.unknown += verdict.unknown_count();
        self.failed += verdict.failed_count();
        self.reads += verdict.reads;
        if let Some(secondaries) = &verdict.secondaries {
            self.reads += secondaries.reads;
            self.secondary_reads += secondaries.reads;
            self.stale += secondaries.stale.len() + secondaries.vanished.len();
        }
        for outcome in outcomes {
            let (gaps, heals) = self.by_kind.entry(outcome.kind).or_default();
            gaps.record(outcome.gap);
            heals.record(outcome.healed_after);
        }
    }

    /// Gaps and recovery times by kind, in Markdown.
    pub fn table(&self) -> Table {
        let mut table = Table::new();
        table.load_style(presets::ASCII_MARKDOWN);
        table.set_header(["fault", "times", "gap p50", "gap p99", "gap max", "healed p50", "healed max"]);
        for column in table.column_iter_mut().skip(1) {
            column.set_cell_alignment(CellAlignment::Right);
        }
        for (kind, (gaps, heals)) in &self.by_kind {
            table.add_row([
                (*kind).to_owned(),
                gaps.count().to_string(),
                ms(gaps.quantile(0.5)),
                ms(gaps.quantile(0.99)),
                ms(gaps.max()),
                ms(heals.quantile(0.5)),
                ms(heals.max()),
            ]);
        }
        table
    }

    pub fn totals(&self) -> String {
        format!(
            "faults {}, acknowledged {}, lost {}, stale {} of {} reads ({} on secondaries), failed {}, unknown {}",
            self.faults,
            self.acknowledged,
            self.lost,
            self.stale,
            self.reads,
            self.secondary_reads,
            self.failed,
            self.unknown
        )
    }
}

impl fmt::Display for FaultReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.table())?;
        writeln!(f, "attempts repeated {}, standbys audited without SQL {}", self.missed, self.without_sql)?;
        f.write_str(&self.totals())
    }
}

fn ms(duration: Duration) -> String {
    format!("{} ms", duration.as_millis())
}
