//! Runs many sequences of the random operator, and prints how often each statement succeeded in each state.

use clap::Parser;
use quorate_operator::{Behaviour, FailedSequence, OperatorCheck, StatementCounts, run_seed, shrink};
use std::collections::BTreeMap;
use std::process::ExitCode;

const PROGRESS_EVERY: u64 = 10_000;

/// Runs random statements and faults on the maps of two regions.
#[derive(Parser)]
struct Arguments {
    /// How many sequences to run.
    #[arg(long, default_value_t = 10_000)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Behave like release 0.9, whose faults must be found.
    #[arg(long)]
    as_previous_release: bool,
}

fn main() -> ExitCode {
    let Arguments { seeds, from, as_previous_release } = Arguments::parse();
    let behaviour = if as_previous_release { Behaviour::Release09 } else { Behaviour::Current };
    let mut counts = StatementCounts::default();
    let mut first_failures = BTreeMap::<OperatorCheck, FailedSequence>::new();
    let mut failures = 0;
    for (done, seed) in (1..=seeds).zip(from..) {
        if let Err(failed) = run_seed(seed, behaviour, &mut counts) {
            failures += 1;
            first_failures.entry(failed.failure.check).or_insert(failed);
        }
        if done % PROGRESS_EVERY == 0 {
            eprintln!("{done} of {seeds} sequences, {failures} failed");
        }
    }
    println!("{counts}\n");
    first_failures.into_values().for_each(|failed| println!("{}", shrink(failed, behaviour)));
    println!("{failures} of {seeds} sequences failed.");
    if failures == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
