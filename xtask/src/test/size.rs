//! The three sizes of a test run.

use crate::job_table::JobTable;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TestSize {
    Quick,
    /// Every kind of test and fault, once.
    Full,
    /// The repetitions.
    Soak,
}

impl TestSize {
    pub fn pick<T>(self, quick: T, full: T) -> T {
        if self == TestSize::Quick { quick } else { full }
    }

    /// Returns 0 if the table has no time for the job.
    pub fn expected_seconds(self, table: &JobTable, job: &str) -> u64 {
        table.row(job).map_or(0, |row| self.pick(row.quick_seconds, row.full_seconds))
    }

    pub fn make_target(self) -> &'static str {
        match self {
            TestSize::Quick => "test",
            TestSize::Full => "test-all",
            TestSize::Soak => "soak",
        }
    }
}
