//! The test commands: the quick run, the full run, and parts of either.

mod binaries;
mod job;
mod lint;
mod memory;
mod plan;
mod progress;
mod runner;

use crate::workspace::{self, script};
use anyhow::{Context, bail, ensure};
use binaries::{BUILD_ALL, BUILD_FOR_CLUSTERS, TestBinary};
use job::{Job, log_directory};
use plan::TestSize::{Full, Quick};
use plan::TestStage;
use progress::TestProgress;
use runner::TestRunner;
use std::hash::{BuildHasher, RandomState};
use std::time::Instant;

const FIXED_SEED: u64 = 1;
const REGRESSION_SEEDS: &str = "integration/regression-seeds.txt";
const SETUP_QUICK: &[&str] = &["--quick"];
const SETUP_FULL: &[&str] =
    &["--drivers", "--majors", "--containers", "--fuzz", "--regress", "--minio", "--browser"];

/// `make test`
pub fn quick() -> anyhow::Result<()> {
    let passed = log_directory().join("passed");
    if passed.exists() {
        std::fs::remove_file(&passed)?;
    }
    let (commit, seed) = (progress::clean_commit(), chosen_seed()?.unwrap_or(FIXED_SEED));
    let runner = TestRunner::new(Quick, seed, None);
    runner.run(plan::checks());
    if !runner.is_stopped() {
        for stage in plan::tests(&prepare(BUILD_ALL, SETUP_QUICK)?, Quick, seed)? {
            runner.run(stage);
        }
    }
    runner.report()?;
    match commit.filter(|commit| progress::clean_commit().as_ref() == Some(commit)) {
        Some(_) if std::env::var_os("QUORATE_BIN").is_some() => {
            println!("{} is not written: QUORATE_BIN names another daemon", passed.display());
        }
        Some(commit) => std::fs::write(passed, commit)?,
        None => println!("{} is not written: the tree differs from the commit", passed.display()),
    }
    Ok(())
}

/// `make test-all`, or the jobs and tests that `part` names.
pub fn full(part: Option<&str>) -> anyhow::Result<()> {
    std::fs::create_dir_all(log_directory())?;
    // libFuzzer takes a seed of 32 bits, and 0 as none.
    let fresh = RandomState::new().hash_one(()) % u64::from(i32::MAX.cast_unsigned()) + 1;
    // Sources that cannot be listed count as changed.
    let sources = progress::fingerprint().unwrap_or(fresh);
    let progress = TestProgress::open(TestProgress::path(part), sources, chosen_seed()?, fresh)?;
    let seed = progress.seed;
    println!("QUORATE_SEED={seed}");
    if !progress.passed.is_empty() {
        let path = TestProgress::path(part);
        println!(
            "going on after {} jobs that passed; to start over, remove {}",
            progress.passed.len(),
            path.display()
        );
    }
    let runner = TestRunner::new(Full, seed, Some(&progress));
    for mut stage in full_stages(&prepare(BUILD_ALL, SETUP_FULL)?, seed, part)? {
        stage.retain(|job| !progress.passed.iter().any(|name| name == job.name()));
        runner.run(stage);
    }
    if let Err(failure) = runner.report() {
        bail!(
            "{failure}\nhint: QUORATE_SEED={seed} make test-all TEST='JOB' repeats a job. If the seed matters, add \
             the line \"{seed} JOB\" to {REGRESSION_SEEDS}."
        );
    }
    progress.finish()
}

fn full_stages(binaries: &[TestBinary], seed: u64, part: Option<&str>) -> anyhow::Result<Vec<TestStage>> {
    let mut stages = vec![plan::checks()];
    stages.extend(plan::tests(binaries, Full, seed)?);
    let mut regressions = Vec::new();
    for (seed, name) in progress::regression_seeds(&std::fs::read_to_string(REGRESSION_SEEDS)?)? {
        let stages = plan::tests(binaries, Full, seed)?.into_iter();
        let job =
            stages.flat_map(|stage| [stage.jobs, stage.background]).flatten().find(|job| job.name() == name);
        regressions
            .push(job.with_context(|| format!("{REGRESSION_SEEDS}: no job \"{name}\""))?.with_seed(seed));
    }
    stages.push(TestStage::new("regression seeds", 1, regressions));
    let Some(part) = part else { return Ok(stages) };
    for stage in &mut stages {
        stage.retain(|job| format!(" {} ", job.name()).contains(&format!(" {part} ")));
    }
    if stages.iter().all(TestStage::is_empty) {
        let jobs = plan::unit(binaries, part)?.into_iter().chain(plan::cluster(binaries, Full, part)?);
        return Ok(vec![selected(jobs.collect(), 1)?]);
    }
    Ok(stages)
}

/// `cargo xtask test KIND [NAME]`, or with only a part of some tests' names.
pub fn part(kind: &str, name: Option<&str>) -> anyhow::Result<()> {
    let (seed, filter) = (chosen_seed()?.unwrap_or(FIXED_SEED), name.unwrap_or_default());
    let runner = TestRunner::new(Quick, seed, None);
    let jobs = match (kind, name) {
        ("unit", _) => plan::unit(&prepare(BUILD_ALL, SETUP_QUICK)?, filter)?,
        ("cluster" | "integration", _) => {
            plan::cluster(&prepare(BUILD_FOR_CLUSTERS, SETUP_QUICK)?, Quick, filter)?
        }
        ("model", _) => {
            prepare("--bin model", &["--build-only"])?;
            vec![plan::model(&name.map_or(vec!["--quick"], |name| vec!["--only", name]))]
        }
        ("sim" | "simulation", _) => {
            prepare("--bin sim", &["--build-only"])?;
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
            lint::cheap().into_iter().chain([lint::clippy(), lint::python()]).chain(lint::slow()).collect()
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
    runner.run(selected(jobs, if kind == "unit" { 2 } else { 1 })?);
    runner.report()
}

fn selected(jobs: Vec<Job>, lanes: usize) -> anyhow::Result<TestStage> {
    ensure!(!jobs.is_empty(), "no test has that name; hint: cargo test --workspace -- --list");
    Ok(TestStage::new("selected tests", lanes, jobs))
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

fn chosen_seed() -> anyhow::Result<Option<u64>> {
    let parse = |text: String| text.parse().with_context(|| format!("QUORATE_SEED={text} is not a number"));
    std::env::var("QUORATE_SEED").ok().map(parse).transpose()
}

/// Builds `targets`, and meanwhile installs what `flags` name.
fn prepare(targets: &str, flags: &[&str]) -> anyhow::Result<Vec<TestBinary>> {
    let began = Instant::now();
    let mut installing = script("setup", flags).spawn()?;
    let binaries = binaries::build(targets);
    ensure!(installing.wait()?.success(), "scripts/setup failed");
    println!("setup and build took {} s", began.elapsed().as_secs());
    binaries
}
