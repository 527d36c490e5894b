//! A stage of a test run: its jobs, their order, and which of them may run side by side.

use super::job::Job;
use super::size::TestSize;
use crate::job_table::JobTable;
use std::cmp::Reverse;
use std::collections::BTreeSet;

#[derive(Default)]
pub struct TestStage {
    pub name: &'static str,
    /// These jobs run first, one in each lane.
    pub parallel: Vec<Job>,
    /// These jobs follow one at a time, because another job's load would change what they measure.
    pub alone: Vec<Job>,
    /// These jobs run one at a time beside all others, at idle priority.
    pub background: Vec<Job>,
}

impl TestStage {
    /// Starts the longest jobs first, so that the lanes end together.
    pub fn new(name: &'static str, mut jobs: Vec<Job>, table: &JobTable, size: TestSize) -> TestStage {
        jobs.sort_by_key(|job| Reverse(size.expected_seconds(table, job.name())));
        let (alone, parallel) =
            jobs.into_iter().partition(|job| table.row(job.name()).is_some_and(|row| row.runs_alone));
        TestStage { name, parallel, alone, background: Vec::new() }
    }

    pub fn serial(name: &'static str, jobs: Vec<Job>) -> TestStage {
        TestStage { name, alone: jobs, ..TestStage::default() }
    }

    pub fn move_to_front(&mut self, names: &BTreeSet<String>) {
        for queue in self.queues() {
            queue.sort_by_key(|job| !names.contains(job.name()));
        }
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&Job) -> bool) {
        for queue in self.queues() {
            queue.retain(&mut keep);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.parallel.is_empty() && self.alone.is_empty() && self.background.is_empty()
    }

    pub fn into_jobs(self) -> impl Iterator<Item = Job> {
        self.parallel.into_iter().chain(self.alone).chain(self.background)
    }

    fn queues(&mut self) -> [&mut Vec<Job>; 3] {
        [&mut self.parallel, &mut self.alone, &mut self.background]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::command;

    #[test]
    fn a_failed_job_goes_first_then_the_longest_and_last_those_that_run_alone() {
        let table =
            JobTable::parse("short | 2 | 90 | |\nlong | 9 | 9 | |\ntimed | 50 | 50 | alone |").unwrap();
        let jobs = ["timed", "short", "failed", "long"].map(|name| Job::step(name, command("true", &[])));
        let mut stage = TestStage::new("stage", jobs.into(), &table, TestSize::Quick);
        stage.move_to_front(&["failed".to_owned()].into());
        assert_eq!(stage.parallel.iter().map(Job::name).collect::<Vec<_>>(), ["failed", "long", "short"]);
        assert_eq!(stage.alone.iter().map(Job::name).collect::<Vec<_>>(), ["timed"]);
    }
}
