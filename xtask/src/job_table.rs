//! Reads `jobs.txt`, which says how long each test job takes, whether it runs alone, and which paths it tests.

use anyhow::{Context, bail};

pub const PATH: &str = "xtask/src/jobs.txt";
/// The directory of the cluster tests.
pub const PROMISES: &str = "integration/tests/promises/";

#[derive(Debug, PartialEq, Eq)]
pub struct JobRow {
    pub job: String,
    pub quick_seconds: u64,
    pub full_seconds: u64,
    pub runs_alone: bool,
    pub path_prefixes: Vec<String>,
}

impl JobRow {
    pub fn covers(&self, path: &str) -> bool {
        self.path_prefixes.iter().any(|prefix| path.starts_with(prefix))
    }

    fn parse(line: &str) -> anyhow::Result<JobRow> {
        let [job, quick, full, mode, paths] = line.split('|').map(str::trim).collect::<Vec<_>>()[..] else {
            bail!("a row has five columns");
        };
        let runs_alone = match mode {
            "alone" => true,
            "" => false,
            _ => bail!("the fourth column is empty or \"alone\""),
        };
        Ok(JobRow {
            job: job.to_owned(),
            quick_seconds: quick.parse().context("the second column is a number")?,
            full_seconds: full.parse().context("the third column is a number")?,
            runs_alone,
            path_prefixes: paths.split_whitespace().map(str::to_owned).collect(),
        })
    }
}

#[derive(Debug, Default)]
pub struct JobTable {
    pub rows: Vec<JobRow>,
}

impl JobTable {
    pub fn read() -> anyhow::Result<JobTable> {
        JobTable::parse(&std::fs::read_to_string(crate::workspace::root().join(PATH)).context(PATH)?)
    }

    pub fn parse(text: &str) -> anyhow::Result<JobTable> {
        let lines = text.lines().filter(|line| !line.trim().is_empty() && !line.starts_with('#'));
        let rows = lines.map(|line| JobRow::parse(line).with_context(|| format!("{PATH}: \"{line}\"")));
        Ok(JobTable { rows: rows.collect::<anyhow::Result<_>>()? })
    }

    pub fn row(&self, job: &str) -> Option<&JobRow> {
        self.rows.iter().find(|row| row.job == job)
    }
}

/// The module of the cluster tests that a file belongs to.
pub fn cluster_module(path: &str) -> Option<&str> {
    path.strip_prefix(PROMISES)?.split(['/', '.']).next().filter(|module| *module != "main")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_read_and_a_bad_one_is_refused() {
        let table =
            JobTable::parse("# why\r\n\r\ncluster a | 12 | 40 | alone | ring/ README.md\r\nsim | 3 | 9 | |")
                .unwrap();
        let row = table.row("cluster a").unwrap();
        assert_eq!([row.quick_seconds, row.full_seconds], [12, 40]);
        assert!(row.runs_alone && row.covers("ring/src/lib.rs") && !row.covers("Makefile"));
        assert!(!table.row("sim").unwrap().runs_alone);
        for bad in ["sim | 3 | 9 |", "sim | soon | 9 | |", "sim | 3 | 9 | lonely |"] {
            assert!(JobTable::parse(bad).is_err(), "{bad}");
        }
    }
}
