//! `operator-clusters` runs the random operator on real clusters, and prints how often each statement succeeded in each
//! state. It exits with 1 when a check fails.

use clap::Parser;
use quorate_integration::operator::{ClusterOperatorPlan, StatementCounts, run_sequences};
use std::time::Duration;

#[derive(Debug, Parser)]
#[command(about = "Random statements and faults on two paired clusters")]
struct Args {
    /// No sequence starts after this many minutes.
    #[arg(long, default_value_t = 10)]
    minutes: u64,
    /// The first seed; random by default.
    #[arg(long)]
    from: Option<u32>,
    /// The greatest number of sequences.
    #[arg(long, default_value_t = u32::MAX)]
    seeds: u32,
    /// The length of each sequence.
    #[arg(long, default_value_t = 40)]
    steps: u32,
    /// Minutes to look for a shorter sequence that fails.
    #[arg(long, default_value_t = 20)]
    shrink: u64,
    /// Prints each step with its outcome.
    #[arg(long)]
    verbose: bool,
}

fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let from = u64::from(args.from.unwrap_or_else(rand::random));
    let plan = ClusterOperatorPlan {
        seeds: from..from + u64::from(args.seeds),
        steps: args.steps,
        limit: Duration::from_secs(60 * args.minutes),
        shrink_limit: Duration::from_secs(60 * args.shrink),
        shows_steps: args.verbose,
    };
    let mut counts = StatementCounts::default();
    let outcome = quorate_integration::harness::run_program(run_sequences(&plan, &mut counts));
    println!("\n{counts}");
    outcome
}
