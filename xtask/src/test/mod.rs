//! The test runner.
//!
//! Cluster tests run one at a time, because two clusters on a small machine miss each other's deadlines. They mostly
//! wait, so work without deadlines (other builds, lints, model, fuzzing, simulation) runs beside them at idle priority.
//! Every job runs, also after a failure.

mod binaries;
mod job;

use crate::lint;
use crate::workspace::{self, cargo, command, script, target};
use anyhow::{anyhow, bail, ensure};
use binaries::{BUILD_ALL, BUILD_FOR_CLUSTERS, TestBinary};
use job::{Job, JobResult};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Instant;

const FUZZ_SECONDS: &str = "30";
const SIM_SECONDS: &str = "150";
const SETUP_FOR_CLUSTERS: [&str; 3] = ["--drivers", "--majors", "--containers"];

pub fn run(selection: &[&str]) -> anyhow::Result<()> {
    let began = Instant::now();
    let name = selection.get(1).copied();
    let results = match selection.first().copied() {
        None | Some("all") => everything()?,
        Some("unit") => in_pairs(unit(&prepare(&[])?, name.unwrap_or_default())?),
        Some("cluster" | "integration") => in_order(cluster(
            &prepare_with(BUILD_FOR_CLUSTERS, &SETUP_FOR_CLUSTERS)?,
            name.unwrap_or_default(),
        )?),
        Some("model") => prepare(&["--build-only"]).map(|_| in_order([model(name)]))?,
        Some("sim" | "simulation") => prepare(&["--build-only"]).map(|_| in_order([sim(name)]))?,
        Some("fuzz") => setup(&["--build-only", "--fuzz"]).map(|()| in_order([fuzz(name)]))?,
        Some("lint") => setup(&["--build-only"]).map(|()| in_order(lints()))?,
        Some(kind) if name.is_some() => bail!("\"{kind}\" is no kind of test; hint: cargo xtask help"),
        Some(filter) => {
            let binaries = prepare(&[])?;
            let clusters = cluster(&binaries, filter)?;
            if !clusters.is_empty() {
                setup(&SETUP_FOR_CLUSTERS)?;
            }
            in_order(unit(&binaries, filter)?.into_iter().chain(clusters))
        }
    };
    report(results, began)
}

/// The tests named `generated_docs` compare pages with their sources. With this variable they write the pages instead.
pub fn regenerate_docs() -> anyhow::Result<()> {
    const FILTER: &str = "generated_docs";
    for binary in prepare(&["--build-only"])? {
        if !binary.list(FILTER)?.is_empty() {
            let mut write = binary.command(&[FILTER]);
            write.env("QUORATE_WRITE_DOCS", "1");
            workspace::run(write)?;
        }
    }
    Ok(())
}

fn everything() -> anyhow::Result<Vec<JobResult>> {
    let flags = [&SETUP_FOR_CLUSTERS[..], &["--fuzz"]].concat();
    let clusters = cluster(&prepare_with(BUILD_FOR_CLUSTERS, &flags)?, "")?;
    // Two cluster tests need these programs, and would otherwise wait for their builds.
    let mut drivers =
        cargo("build --locked --manifest-path integration/drivers/rust/Cargo.toml --target-dir");
    drivers.arg(target().join("drivers"));
    let mut idle = vec![
        Job::step("build of the Rust drivers", drivers),
        Job::step("build of the previous release", script("previous-release", &["--if-possible"])),
        Job::step("build of the unit tests", binaries::build_command(BUILD_ALL)),
        model(None),
        fuzz(None),
        sim(None),
    ];
    idle.extend(lints());
    std::thread::scope(|scope| {
        let idle = scope.spawn(|| in_order(idle.into_iter().map(Job::when_idle)));
        let mut results = in_order(clusters);
        // These have deadlines too, and wait for their builds if need be.
        match binaries::build(BUILD_ALL).and_then(|binaries| unit(&binaries, "")) {
            Ok(units) => results.extend(in_pairs(units)),
            Err(error) => results.push(JobResult::not_run("unit tests", &error)),
        }
        results.extend(idle.join().map_err(|_| anyhow!("the runner panicked"))?);
        Ok(results)
    })
}

fn setup(flags: &[&str]) -> anyhow::Result<()> {
    workspace::run(script("setup", flags))
}

fn prepare(flags: &[&str]) -> anyhow::Result<Vec<TestBinary>> {
    prepare_with(BUILD_ALL, flags)
}

/// Builds, and meanwhile installs what `flags` name.
fn prepare_with(build: &str, flags: &[&str]) -> anyhow::Result<Vec<TestBinary>> {
    let began = Instant::now();
    let mut installing = script("setup", flags).spawn()?;
    let binaries = binaries::build(build);
    ensure!(installing.wait()?.success(), "scripts/setup failed");
    println!("setup and build took {} s", began.elapsed().as_secs());
    binaries
}

fn unit(binaries: &[TestBinary], filter: &str) -> anyhow::Result<Vec<Job>> {
    let mut jobs = Vec::new();
    for binary in binaries.iter().filter(|binary| !binary.starts_clusters()) {
        if !binary.list(filter)?.is_empty() {
            jobs.push(Job::tests(format!("unit {}", binary.name), binary.command(&[filter])));
        }
    }
    Ok(jobs)
}

/// One job for each module. A filter that is a module's name selects that module alone.
fn cluster(binaries: &[TestBinary], filter: &str) -> anyhow::Result<Vec<Job>> {
    let Some(binary) = binaries.iter().find(|binary| binary.starts_clusters()) else {
        bail!("the cluster tests were not built")
    };
    let mut modules: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for test in binary.list(filter)? {
        modules.entry(test.split("::").next().unwrap_or_default().to_owned()).or_default().push(test);
    }
    if modules.contains_key(filter) {
        modules.retain(|module, _| module == filter);
    }
    let job = |(module, tests)| {
        // The tests of backups mostly wait, and have no short deadlines.
        let threads = if module == "backups" { "--test-threads=2" } else { "--test-threads=1" };
        let mut command = binary.command(&[threads, "--nocapture", "--exact"]);
        command.args(tests);
        Job::tests(format!("cluster {module}"), command)
    };
    Ok(modules.into_iter().map(job).collect())
}

fn model(only: Option<&str>) -> Job {
    let arguments = only.map_or(vec![], |name| vec!["--only", name]);
    Job::tests("model", command(target().join("debug/model"), &arguments))
}

fn sim(seed: Option<&str>) -> Job {
    let arguments =
        seed.map_or(vec!["--fresh-for", SIM_SECONDS], |seed| vec!["--seeds", "1", "--from", seed]);
    Job::tests("sim", command(target().join("debug/sim"), &arguments))
}

fn fuzz(only: Option<&str>) -> Job {
    let mut command = script("fuzz", &[FUZZ_SECONDS]);
    command.args(only);
    Job::tests("fuzz", command)
}

fn lints() -> impl Iterator<Item = Job> {
    lint::commands().into_iter().map(|(name, command)| Job::step(format!("lint {name}"), command))
}

fn in_order(jobs: impl IntoIterator<Item = Job>) -> Vec<JobResult> {
    jobs.into_iter().map(Job::run).collect()
}

/// Two at a time: unit tests mostly wait for PostgreSQL or for timers.
fn in_pairs(jobs: Vec<Job>) -> Vec<JobResult> {
    let (queue, results) = (Mutex::new(jobs.into_iter()), Mutex::new(Vec::new()));
    let work = || {
        let done = in_order(std::iter::from_fn(|| queue.lock().next()));
        results.lock().extend(done);
    };
    std::thread::scope(|scope| {
        scope.spawn(work);
        work();
    });
    results.into_inner()
}

fn report(mut results: Vec<JobResult>, began: Instant) -> anyhow::Result<()> {
    ensure!(!results.is_empty(), "no test has that name; hint: cargo test --workspace -- --list");
    for result in results.iter().filter(|result| result.counts.failed > 0 || results.len() == 1) {
        println!("\n== {}\n{}", result.name, result.output);
    }
    for result in &results {
        for line in
            result.output.lines().filter(|line| line.contains("left out") || line.contains("not checked"))
        {
            println!("{}: {line}", result.name);
        }
    }
    results.sort_by_key(|result| std::cmp::Reverse(result.seconds));
    println!(
        "\n{} s in all; output is in {}. The longest jobs:",
        began.elapsed().as_secs(),
        job::log_directory().display()
    );
    for result in results.iter().take(10) {
        println!("{:>6} s {:>4} s busy  {}", result.seconds, result.processor_seconds, result.name);
    }
    let sum = |of: fn(&JobResult) -> u32| results.iter().map(of).sum::<u32>();
    println!(
        "\n{} passed, {} failed, {} skipped",
        sum(|r| r.counts.passed),
        sum(|r| r.counts.failed),
        sum(|r| r.counts.skipped)
    );
    let failed: Vec<&str> = results.iter().filter(|r| r.counts.failed > 0).map(|r| r.name.as_str()).collect();
    ensure!(failed.is_empty(), "FAILED: {}", failed.join(", "));
    Ok(())
}
