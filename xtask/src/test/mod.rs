//! The test commands: the [`quick`] run, the [`long`] runs, and single tests.

mod binaries;
mod impact;
mod job;
mod lint;
pub mod long;
mod memory;
mod plan;
pub mod quick;
mod results;
mod runner;
mod seeds;
mod size;
mod stage;
mod tree;

use crate::job_table::JobTable;
use crate::workspace::{self, script};
use anyhow::{Context, bail};
use binaries::{BUILD_ALL, BUILD_FOR_CLUSTERS, SETUP_QUICK, prepare};
use runner::TestRunner;
pub use size::TestSize;
use size::TestSize::Quick;

/// `cargo xtask test KIND [NAME]`, or with only a part of some tests' names.
pub fn part(kind: &str, name: Option<&str>) -> anyhow::Result<()> {
    let seed = seeds::fixed()?;
    let filter = name.unwrap_or_default();
    let table = JobTable::read()?;
    let runner = TestRunner::new(Quick, seed, &table, None);
    let jobs = match (kind, name) {
        ("unit", _) => plan::unit(&prepare(BUILD_ALL, SETUP_QUICK)?, filter)?,
        ("cluster" | "integration", _) => {
            plan::cluster(&prepare(BUILD_FOR_CLUSTERS, SETUP_QUICK)?, Quick, filter)?
        }
        ("model", _) => {
            prepare("--workspace --bin model", &["--build-only"])?;
            vec![plan::model(&name.map_or(vec!["--quick"], |name| vec!["--only", name]))]
        }
        ("sim" | "simulation", _) => {
            prepare("--workspace --bin sim", &["--build-only"])?;
            match name {
                Some(seed) => vec![plan::sim(seed.parse().context("a seed is a number")?, 1)],
                None => vec![plan::sim(seed, plan::QUICK_SIM_SEEDS)],
            }
        }
        ("fuzz", _) => {
            workspace::run(script("setup", &["--build-only", "--fuzz"]))?;
            vec![plan::fuzz(name)]
        }
        ("lint", None) => {
            workspace::run(script("setup", &["--build-only"]))?;
            lint::cheap()
                .into_iter()
                .chain([lint::clippy("--workspace"), lint::python()])
                .chain(lint::slow())
                .collect()
        }
        (filter, None) => {
            let binaries = prepare(BUILD_ALL, SETUP_QUICK)?;
            plan::unit(&binaries, filter)?
                .into_iter()
                .chain(plan::cluster(&binaries, Quick, filter)?)
                .collect()
        }
        (_, Some(_)) => bail!("\"{kind}\" is no kind of test; hint: cargo xtask help"),
    };
    runner.run(plan::selected(jobs, &table, Quick)?);
    runner.report()
}

/// The tests named `generated_docs` compare pages with their sources. With this variable they write the pages instead.
pub fn regenerate_docs() -> anyhow::Result<()> {
    const FILTER: &str = "generated_docs";
    for binary in prepare(BUILD_ALL, &["--build-only"])? {
        if !binary.list(&[FILTER])?.is_empty() {
            let mut write = binary.command(&[FILTER]);
            write.env("QUORATE_WRITE_DOCS", "1");
            workspace::run(write)?;
        }
    }
    Ok(())
}
