//! Runs stages of jobs and reports their results.

use super::job::{self, Job, JobResult};
use super::results::KeptResults;
use super::size::TestSize;
use super::stage::TestStage;
use super::tree::SourceTree;
use crate::job_table::{self, JobTable};
use anyhow::ensure;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Instant;

/// How a test says that this machine lacks what it needs.
const LEFT_OUT: &str = "left out";

/// How many jobs run side by side.
fn lane_count() -> usize {
    let has_two_cpus = std::thread::available_parallelism().is_ok_and(|cpus| cpus.get() >= 2);
    if has_two_cpus && std::env::var_os("QUORATE_TEST_ONE_LANE").is_none() { 2 } else { 1 }
}

fn failures_file() -> PathBuf {
    job::log_directory().join("failed")
}

/// The jobs that failed in the last run.
pub fn last_failures() -> BTreeSet<String> {
    std::fs::read_to_string(failures_file()).unwrap_or_default().lines().map(str::to_owned).collect()
}

/// Whether a job took clearly longer than the table says.
fn is_overrun(seconds: u64, expected: u64) -> bool {
    seconds > expected + expected / 2 + 10
}

pub struct TestRunner<'a> {
    size: TestSize,
    seed: u64,
    table: &'a JobTable,
    kept: Option<&'a KeptResults<'a>>,
    began: Instant,
    results: Mutex<Vec<JobResult>>,
}

impl<'a> TestRunner<'a> {
    pub fn new(
        size: TestSize,
        seed: u64,
        table: &'a JobTable,
        kept: Option<&'a KeptResults<'a>>,
    ) -> TestRunner<'a> {
        TestRunner { size, seed, table, kept, began: Instant::now(), results: Mutex::default() }
    }

    /// The quick run starts no job after a failure. The full run takes too long to learn of one failure at a time.
    pub fn is_stopped(&self) -> bool {
        self.size == TestSize::Quick && self.results.lock().iter().any(|result| result.counts.failed > 0)
    }

    pub fn run(&self, stage: TestStage) {
        if self.is_stopped() || stage.is_empty() {
            return;
        }
        println!("\n== {}, after {} s", stage.name, self.began.elapsed().as_secs());
        let queue = |jobs: Vec<Job>, flags: &'static [&str]| {
            Mutex::new(jobs.into_iter().map(move |job| job.in_cpu_group(flags)))
        };
        let parallel = queue(stage.parallel, &[]);
        let alone = queue(stage.alone, &[]);
        let background = queue(stage.background, &["--idle"]);
        std::thread::scope(|scope| {
            scope.spawn(|| self.run_lane(&background));
            std::thread::scope(|lanes| {
                for _ in 0..lane_count() {
                    lanes.spawn(|| self.run_lane(&parallel));
                }
            });
            self.run_lane(&alone);
            // The other jobs have ended, so a second CPU is free for what is left of the background.
            self.run_lane(&background);
        });
    }

    fn run_lane(&self, queue: &Mutex<impl Iterator<Item = Job>>) {
        for job in std::iter::from_fn(|| queue.lock().next()).take_while(|_| !self.is_stopped()) {
            let mut result = job.run(self.size.pick("quick", "full"), self.seed);
            if self.size != TestSize::Quick && result.output.contains(LEFT_OUT) {
                result.counts.failed = result.counts.failed.max(1);
            }
            result.print();
            if let Some(kept) = self.kept {
                kept.record(&result.name, result.counts.failed == 0, SourceTree::current().as_ref());
            }
            self.results.lock().push(result);
        }
    }

    /// An error if a job has failed.
    pub fn report(self) -> anyhow::Result<()> {
        let mut results = self.results.into_inner();
        for result in &results {
            let is_notable = |line: &&str| line.contains(LEFT_OUT) || line.contains("not checked");
            for line in result.output.lines().filter(is_notable) {
                println!("{}: {line}", result.name);
            }
        }
        results.sort_by_key(|result| std::cmp::Reverse(result.seconds));
        println!(
            "\n{} s in all; output is in {}. The longest jobs:",
            self.began.elapsed().as_secs(),
            job::log_directory().display()
        );
        for result in results.iter().take(10) {
            println!("{:>6} s {:>4} s busy  {}", result.seconds, result.processor_seconds, result.name);
        }
        for result in &results {
            let expected = self.size.expected_seconds(self.table, &result.name);
            if expected > 0 && is_overrun(result.seconds, expected) {
                println!(
                    "{} took {} s; {} expects {expected} s",
                    result.name,
                    result.seconds,
                    job_table::PATH
                );
            }
        }
        // Failures come last, because a CI system may keep only the end of the output.
        for result in results.iter().filter(|result| result.counts.failed > 0 || results.len() == 1) {
            println!("\n== {}\n{}", result.name, result.output.trim_end());
        }
        let sum = |of: fn(&JobResult) -> u32| results.iter().map(of).sum::<u32>();
        println!(
            "\n{} passed, {} failed, {} skipped, with seed {}",
            sum(|r| r.counts.passed),
            sum(|r| r.counts.failed),
            sum(|r| r.counts.skipped),
            self.seed
        );
        let failed: Vec<&str> =
            results.iter().filter(|r| r.counts.failed > 0).map(|r| r.name.as_str()).collect();
        std::fs::write(failures_file(), failed.join("\n"))?;
        ensure!(failed.is_empty(), "FAILED: {}", failed.join(", "));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::command;

    /// Runs each script as a stage of its own, and returns the number of failures of each that ran.
    fn failures(test: &str, size: TestSize, scripts: &[&str]) -> Vec<u32> {
        let table = JobTable::default();
        let runner = TestRunner::new(size, 7, &table, None);
        for script in scripts {
            let job = Job::step(format!("test of the runner {test}"), command("sh", &["-c", script]));
            runner.run(TestStage::new("stage", vec![job], &table, size));
        }
        runner.results.into_inner().iter().map(|result| result.counts.failed).collect()
    }

    #[test]
    fn a_failed_stage_ends_only_the_quick_run() {
        assert_eq!(failures("stop", TestSize::Quick, &["true", "false", "true"]), [0, 1]);
        assert_eq!(failures("stop", TestSize::Full, &["true", "false", "true"]), [0, 1, 0]);
    }

    #[test]
    fn the_full_run_gives_size_and_seed_and_fails_if_a_test_is_omitted() {
        // The numbers keep the words out of the lines that are shown of a failure, and so out of this test's output.
        let scripts =
            ["[ $QUORATE_TEST_SIZE-$QUORATE_SEED-$PROPTEST_RNG_SEED = full-7-7 ]", "echo left out; seq 20"];
        assert_eq!(failures("size", TestSize::Full, &scripts), [0, 1]);
        assert_eq!(failures("size", TestSize::Quick, &scripts[1..]), [0]);
    }
}
