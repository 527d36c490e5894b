//! `make model`: checks the models, then that every mutant is caught. Exits with 1 on any failure.

use clap::Parser;
use quorate_checker::report;
use quorate_checker::suite::{self, BoundSize};
use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Model checking of the daemon's decisions.
#[derive(Parser)]
struct Args {
    /// Size of the bounds.
    #[arg(long, value_enum, default_value_t = BoundSize::Small)]
    bound: BoundSize,
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// Checks this model only, or this mutant.
    #[arg(long)]
    only: Option<String>,
    /// Checks only the smaller models, and all mutants.
    #[arg(long)]
    quick: bool,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let wanted = |name: &str| args.only.as_deref().is_none_or(|only| only == name);
    let wanted_model = |name: &str| wanted(name) && (!args.quick || suite::QUICK_MODELS.contains(&name));
    let checks =
        suite::checks(args.bound, args.threads, wanted_model, |check| println!("{}", report::line(check)));
    println!("{}\n{}", report::checks(&checks), report::properties(&checks));
    let trials = suite::check_mutants(wanted);
    println!("{}", report::mutants(&trials));
    let broken: Vec<_> = checks.iter().filter(|c| c.outcome.broken.is_some()).collect();
    for check in &broken {
        println!("{}: {}", check.name, report::counterexample(&check.outcome));
    }
    let survived: Vec<_> = trials.iter().filter(|t| t.outcome.broken.is_none()).map(|t| t.mutant).collect();
    if !survived.is_empty() {
        println!("mutants that nothing caught: {}", survived.join(", "));
    }
    let cut_short = checks.iter().filter(|c| c.outcome.broken.is_none() && !c.outcome.complete).count();
    let failed = broken.len() + cut_short + survived.len();
    let passed = checks.len() + trials.len() - failed;
    let word = if failed == 0 { "ok" } else { "FAILED" };
    // The test runner counts results by this line.
    println!("test result: {word}. {passed} passed; {failed} failed; 0 ignored");
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
