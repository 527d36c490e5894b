//! Measures the daemon's map, coordinator and planner in a fleet of modelled nodes. See docs/benchmarks.md.

mod assumed;
mod filling;
mod leader;
mod machine;
mod meters;
// Shared as a file: the crate of the other simulator would bring the whole daemon into an optimised build.
#[path = "../../sim/src/runtime.rs"]
mod runtime;
mod scenarios;
mod table;
mod world;

use anyhow::{Context, anyhow, ensure};
use clap::Parser;
use filling::FleetSize;
use std::path::PathBuf;

/// Simulates a large fleet at rest and in failures, and prints a table.
#[derive(Parser)]
struct Arguments {
    /// The sizes to compare, each on a thread.
    #[arg(long, value_delimiter = ',', default_value = "250,1000")]
    nodes: Vec<u64>,
    #[arg(long, default_value_t = 25)]
    racks: u64,
    #[arg(long, default_value_t = 100_000)]
    databases: usize,
    /// Also write the table to this file.
    #[arg(long)]
    document: Option<PathBuf>,
}

fn main() -> anyhow::Result<()> {
    let Arguments { nodes, racks, databases, document } = Arguments::parse();
    let fits = |nodes: &u64| (racks..=databases as u64).contains(nodes);
    ensure!(racks >= 4 && nodes.iter().all(fits), "it takes four racks, a node a rack and a database a node");
    let begin =
        |nodes| std::thread::spawn(move || scenarios::measure(FleetSize { nodes, racks, databases }, true));
    let mut fleets = Vec::new();
    for run in Vec::from_iter(nodes.into_iter().map(begin)) {
        fleets.push(run.join().map_err(|_| anyhow!("a run panicked"))??);
    }
    let text = format!("{}\n\n{}", machine()?, table::markdown(&fleets));
    print!("{text}");
    document.map_or(Ok(()), |path| {
        std::fs::write(&path, text).with_context(|| format!("writing {}", path.display()))
    })
}

fn machine() -> anyhow::Result<String> {
    let date = std::process::Command::new("date").arg("+%Y-%m-%d").output()?.stdout;
    let processors = std::fs::read_to_string("/proc/cpuinfo")?;
    let model =
        processors.lines().find(|line| line.starts_with("model name")).and_then(|line| line.split_once(": "));
    Ok(format!(
        "{}; {}; a build {} debug assertions.",
        String::from_utf8_lossy(&date).trim(),
        model.map_or("unknown", |(_, model)| model),
        if cfg!(debug_assertions) { "with" } else { "without" },
    ))
}
