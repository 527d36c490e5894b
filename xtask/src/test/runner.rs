//! Runs stages of jobs and reports their results.

use super::job::{self, Job, JobResult};
use super::plan::{TestSize, TestStage};
use super::progress::TestProgress;
use anyhow::ensure;
use parking_lot::Mutex;
use std::time::Instant;

/// How a test says that this machine lacks what it needs.
const LEFT_OUT: &str = "left out";

pub struct TestRunner<'a> {
    size: TestSize,
    seed: u64,
    progress: Option<&'a TestProgress>,
    began: Instant,
    results: Mutex<Vec<JobResult>>,
}

impl<'a> TestRunner<'a> {
    pub fn new(size: TestSize, seed: u64, progress: Option<&'a TestProgress>) -> TestRunner<'a> {
        TestRunner { size, seed, progress, began: Instant::now(), results: Mutex::default() }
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
        let jobs = Mutex::new(stage.jobs.into_iter());
        let background = Mutex::new(stage.background.into_iter().map(Job::when_idle));
        std::thread::scope(|scope| {
            for _ in 0..stage.lanes {
                scope.spawn(|| self.run_lane(&jobs));
            }
            self.run_lane(&background);
        });
    }

    fn run_lane(&self, queue: &Mutex<impl Iterator<Item = Job>>) {
        for job in std::iter::from_fn(|| queue.lock().next()).take_while(|_| !self.is_stopped()) {
            let mut result = job.run(self.size.pick("quick", "full"), self.seed);
            if self.size == TestSize::Full && result.output.contains(LEFT_OUT) {
                result.counts.failed = result.counts.failed.max(1);
            }
            result.print();
            if let Some(progress) = self.progress.filter(|_| result.counts.failed == 0) {
                progress.record(&result.name);
            }
            self.results.lock().push(result);
        }
    }

    /// An error if a job has failed.
    pub fn report(self) -> anyhow::Result<()> {
        let mut results = self.results.into_inner();
        for result in results.iter().filter(|result| result.counts.failed > 0 || results.len() == 1) {
            println!("\n== {}\n{}", result.name, result.output);
        }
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
        let runner = TestRunner::new(size, 7, None);
        for script in scripts {
            let job = Job::step(format!("test of the runner {test}"), command("sh", &["-c", script]));
            runner.run(TestStage::new("stage", 2, vec![job]));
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
