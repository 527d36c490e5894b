//! `operator-clusters` runs the random operator on real clusters, and prints how often each statement succeeded in each
//! state. It exits with 1 when a check fails.

use clap::Parser;
use quorate_integration::operator::{
    ClusterOperatorPlan, EndurancePlan, StatementCounts, run_endurance, run_sequences,
};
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
    /// Runs all sequences on one pair of clusters, beside 20 tenants and with partial faults. Needs root.
    #[arg(long, conflicts_with_all = ["seeds", "shrink"])]
    endurance: bool,
    /// Prints each step with its outcome.
    #[arg(long)]
    verbose: bool,
}

fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let from = u64::from(args.from.unwrap_or_else(rand::random));
    let limit = Duration::from_secs(60 * args.minutes);
    let mut counts = StatementCounts::default();
    let outcome = if args.endurance {
        let plan = EndurancePlan { first_seed: from, steps: args.steps, limit, shows_steps: args.verbose };
        run_endurance(&plan, &mut counts)
    } else {
        let plan = ClusterOperatorPlan {
            seeds: from..from + u64::from(args.seeds),
            steps: args.steps,
            limit,
            shrink_limit: Duration::from_secs(60 * args.shrink),
            shows_steps: args.verbose,
        };
        quorate_integration::harness::run_program(run_sequences(&plan, &mut counts))
    };
    println!("\n{counts}");
    outcome
}
