//! `make test-all` and `make soak`.

use super::binaries::{BUILD_ALL, SETUP_FULL, TestBinary, prepare};
use super::impact::ChangeImpact;
use super::job::Job;
use super::plan;
use super::results::KeptResults;
use super::runner::TestRunner;
use super::seeds::{self, FreshSeed, REGRESSION_SEEDS};
use super::size::TestSize;
use super::stage::TestStage;
use super::tree::SourceTree;
use crate::job_table::JobTable;
use anyhow::{Context, bail};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RunScope<'a> {
    /// The jobs that have no kept result.
    Outdated,
    Everything,
    /// The jobs with this word in their name, or else the tests with it as a part of theirs.
    Part(&'a str),
}

pub fn run(size: TestSize, scope: RunScope) -> anyhow::Result<()> {
    let target = size.make_target();
    let fresh = FreshSeed::open(&match scope {
        RunScope::Part(part) => format!("{target} {part}"),
        RunScope::Outdated | RunScope::Everything => target.to_owned(),
    })?;
    let seed = fresh.value;
    println!("QUORATE_SEED={seed}");
    let impact = ChangeImpact::read()?;
    let tree = SourceTree::current();
    let binaries = prepare(BUILD_ALL, SETUP_FULL)?;
    let mut results = KeptResults::open(&impact, tree);
    let mut stages = stages(&binaries, &impact.table, size, seed)?;
    match scope {
        RunScope::Everything => {}
        RunScope::Outdated => results.iter().for_each(|results| skip_kept(&mut stages, results, target)),
        RunScope::Part(part) => {
            for stage in &mut stages {
                stage.retain(|job| format!(" {} ", job.name()).contains(&format!(" {part} ")));
            }
            if stages.iter().all(TestStage::is_empty) {
                let jobs =
                    plan::unit(&binaries, part)?.into_iter().chain(plan::cluster(&binaries, size, part)?);
                stages = vec![plan::selected(jobs.collect(), &impact.table, size)?];
                // These jobs have only some of their tests, so their results must not be kept.
                results = None;
            }
        }
    }
    let runner = TestRunner::new(size, seed, &impact.table, results.as_ref());
    stages.into_iter().for_each(|stage| runner.run(stage));
    if let Err(failure) = runner.report() {
        bail!(
            "{failure}\nhint: QUORATE_SEED={seed} make {target} TEST='JOB' repeats a job. If the seed matters, add \
             the line \"{seed} JOB\" to {REGRESSION_SEEDS}."
        );
    }
    fresh.discard()
}

fn skip_kept(stages: &mut [TestStage], results: &KeptResults, target: &str) {
    let mut kept = 0;
    for stage in stages {
        stage.retain(|job| {
            let has_passed = results.has_passed(job.name());
            if has_passed {
                println!("{:>6}  {}", "kept", job.name());
                kept += 1;
            }
            !has_passed
        });
    }
    if kept > 0 {
        println!(
            "{kept} jobs have passed with the same inputs and do not run; make {target} AGAIN=1 runs them too"
        );
    }
}

fn stages(
    binaries: &[TestBinary],
    table: &JobTable,
    size: TestSize,
    seed: u64,
) -> anyhow::Result<Vec<TestStage>> {
    let mut stages = plan::long(binaries, table, size, seed)?;
    let mut regressions = Vec::new();
    for (seed, name) in seeds::regression_seeds(&std::fs::read_to_string(REGRESSION_SEEDS)?)? {
        if name.starts_with("soak ") != (size == TestSize::Soak) {
            continue;
        }
        let mut jobs = plan::long(binaries, table, size, seed)?.into_iter().flat_map(TestStage::into_jobs);
        let job: Job = jobs
            .find(|job| job.name() == name)
            .with_context(|| format!("{REGRESSION_SEEDS}: no job \"{name}\""))?;
        regressions.push(job.with_seed(seed));
    }
    stages.push(TestStage::serial("regression seeds", regressions));
    Ok(stages)
}
