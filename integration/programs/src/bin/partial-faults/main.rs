//! `partial-faults`: the tables of Guarantees about machines that half work. Ends with 1 if a promise was broken.

mod overload;
mod patroni;
mod table;

use anyhow::{Context, ensure};
use clap::{Parser, ValueEnum};
use quorate_integration::namespaces::NetworkNamespace;
use quorate_integration::partial_faults::{PartialFault, TrialTarget, WatchTimes};
use quorate_integration::{binaries, document, scratch};
use std::path::PathBuf;
use std::time::{Duration, Instant};

const TARGETS: [TrialTarget; 3] = [TrialTarget::Primary, TrialTarget::Secondary, TrialTarget::Leader];
const OVERLOAD_S: u64 = 600;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    Faults,
    Patroni,
    Overload,
}

#[derive(Debug, Parser)]
#[command(
    about = "Lasting partial faults of one of three nodes. It needs root; QUORATE_BIN selects the daemon."
)]
struct Args {
    /// Only these parts. The default is all, or `faults` if faults or targets are chosen.
    #[arg(long = "part", value_delimiter = ',')]
    parts: Vec<Part>,
    /// Only these faults.
    #[arg(long = "fault", value_delimiter = ',')]
    faults: Vec<PartialFault>,
    /// The nodes to strike. The default is primary, secondary and leader.
    #[arg(long = "target", value_delimiter = ',')]
    targets: Vec<TrialTarget>,
    /// Seconds after which a trial without a lasting recovery is given up.
    #[arg(long, default_value_t = WatchTimes::DEFAULT.limit.as_secs(), value_parser = clap::value_parser!(u64).range(1..600))]
    limit: u64,
    /// Seconds for which a recovery must last.
    #[arg(long, default_value_t = WatchTimes::DEFAULT.lasting.as_secs(), value_parser = clap::value_parser!(u64).range(2..600))]
    lasting: u64,
    /// Seconds of the overload.
    #[arg(long, default_value_t = OVERLOAD_S)]
    overload_seconds: u64,
    /// Trials that run at once.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=4))]
    jobs: u8,
    /// Each run keeps its tables and logs in a new directory below this one.
    #[arg(long, default_value = "target/partial-faults")]
    logs: PathBuf,
    /// Each part that ran whole replaces its section of this page.
    #[arg(long)]
    document: Option<PathBuf>,
}

/// What a part has found.
struct Section {
    text: String,
    /// The versions and conditions, for the line about the machine.
    conditions: String,
    failures: usize,
}

impl Args {
    fn times(&self) -> WatchTimes {
        WatchTimes {
            limit: Duration::from_secs(self.limit),
            lasting: Duration::from_secs(self.lasting),
            ..WatchTimes::DEFAULT
        }
    }

    fn has_all_trials(&self) -> bool {
        self.faults.is_empty() && self.targets.is_empty()
    }

    fn is_whole(&self, part: Part) -> bool {
        match part {
            Part::Faults | Part::Patroni => {
                self.has_all_trials() && self.times().lasting >= WatchTimes::DEFAULT.lasting
            }
            Part::Overload => self.overload_seconds >= OVERLOAD_S,
        }
    }
}

fn chosen<'a, T>(given: &'a [T], default: &'a [T]) -> &'a [T] {
    if given.is_empty() { default } else { given }
}

fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    NetworkNamespace::create()?;
    let daemon = binaries::quorate()?;
    let is_debug = daemon.parent().is_some_and(|directory| directory.ends_with("debug"));
    let build = if is_debug { "a debug build; " } else { "" };
    std::fs::create_dir_all(&args.logs)?;
    let logs = scratch::create_in(&args.logs)?;
    eprintln!("the daemon is {}; logs are kept in {}", daemon.display(), logs.display());

    let default_parts: &[Part] = if args.has_all_trials() { Part::value_variants() } else { &[Part::Faults] };
    let mut failures = 0;
    for part in chosen(&args.parts, default_parts) {
        let began = Instant::now();
        let section = match part {
            Part::Faults => {
                let faults = chosen(&args.faults, PartialFault::all());
                table::run(faults, chosen(&args.targets, &TARGETS), args.times(), args.jobs, &logs)?
            }
            Part::Patroni => {
                patroni::run(chosen(&args.faults, &patroni::FAULTS), args.times(), args.jobs, &logs)?
            }
            Part::Overload => overload::run(Duration::from_secs(args.overload_seconds), &logs)?,
        };
        let value = part.to_possible_value().context("the part has no name")?;
        let file = logs.join(value.get_name()).with_extension("md");
        document::write(&file, &section.text, &format!("{build}{}", section.conditions), began.elapsed())?;
        if let Some(page) = args.document.as_ref().filter(|_| args.is_whole(*part)) {
            let marker = format!("make partial-faults: {}", value.get_name());
            document::replace_section(page, &marker, &std::fs::read_to_string(&file)?)?;
            eprintln!("written to {}", page.display());
        }
        failures += section.failures;
    }
    ensure!(failures == 0, "{failures} trials have failed; see {}", logs.display());
    Ok(())
}
