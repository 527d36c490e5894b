//! What outlives a run: the commit that passed `make test`, and how far `make test-all` has come.

use super::job::log_directory;
use crate::workspace::command;
use anyhow::ensure;
use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Write;
use std::path::PathBuf;

/// None outside a clone, as in a source archive.
fn git(arguments: &[&str]) -> Option<String> {
    let output = command("git", arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The commit's id, if the working tree does not differ from it.
pub fn clean_commit() -> Option<String> {
    git(&["status", "--porcelain", "--untracked-files=normal"]).filter(String::is_empty)?;
    git(&["rev-parse", "HEAD"])
}

/// A hash of the contents of the working tree, whether committed or not. None outside a clone.
pub fn fingerprint() -> Option<u64> {
    let files = git(&["ls-files", "-z", "--cached", "--others", "--exclude-standard"])?;
    let mut files: Vec<&str> = files.split('\0').collect();
    files.sort_unstable();
    let mut hasher = DefaultHasher::new();
    for file in files {
        std::fs::read(file).ok().map(|contents| (file, contents)).inspect(|file| file.hash(&mut hasher));
    }
    Some(hasher.finish())
}

/// The jobs that an unfinished run has passed. The file has the sources' fingerprint, the seed, and a job per line.
pub struct TestProgress {
    path: PathBuf,
    file: File,
    pub seed: u64,
    pub passed: Vec<String>,
}

impl TestProgress {
    pub fn path(part: Option<&str>) -> PathBuf {
        let part = part.map(|part| format!("-{}", part.replace(|c: char| !c.is_alphanumeric(), "-")));
        log_directory().join(format!("test-all{}.progress", part.unwrap_or_default()))
    }

    /// Goes on with the run recorded in `path` if it had these sources and, where one is `chosen`, this seed. Keeping
    /// the seed makes a job that failed meet the same cases again.
    pub fn open(
        path: PathBuf,
        sources: u64,
        chosen: Option<u64>,
        fresh: u64,
    ) -> anyhow::Result<TestProgress> {
        let recorded = std::fs::read_to_string(&path).unwrap_or_default();
        let mut lines = recorded.lines();
        let mut number = || lines.next().and_then(|line| line.parse::<u64>().ok());
        let (seed, passed) = match (number(), number()) {
            (Some(then), Some(seed)) if then == sources && chosen.is_none_or(|chosen| chosen == seed) => {
                (seed, lines.map(str::to_owned).collect())
            }
            _ => {
                let seed = chosen.unwrap_or(fresh);
                std::fs::write(&path, format!("{sources}\n{seed}\n"))?;
                (seed, Vec::new())
            }
        };
        Ok(TestProgress { file: File::options().append(true).open(&path)?, path, seed, passed })
    }

    pub fn record(&self, job: &str) {
        // A job that could not be recorded only runs again.
        let _ = (&self.file).write_all(format!("{job}\n").as_bytes());
    }

    /// The next run starts from the beginning.
    pub fn finish(self) -> anyhow::Result<()> {
        Ok(std::fs::remove_file(self.path)?)
    }
}

/// The seeds with which jobs once failed, from lines `SEED JOB`.
pub fn regression_seeds(text: &str) -> anyhow::Result<Vec<(u64, &str)>> {
    let mut seeds = Vec::new();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let case = line.split_once(' ').and_then(|(seed, job)| Some((seed.parse().ok()?, job.trim())));
        ensure!(case.is_some(), "\"{line}\" is not a seed and a job");
        seeds.extend(case);
    }
    Ok(seeds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_goes_on_only_with_its_sources_and_its_seed() {
        let path = std::env::temp_dir().join(format!("quorate-progress-{}", std::process::id()));
        let open = |sources, chosen, fresh| TestProgress::open(path.clone(), sources, chosen, fresh).unwrap();
        let state = |progress: TestProgress| (progress.seed, progress.passed.len());
        open(1, None, 10).record("unit proxy");
        assert_eq!(open(1, None, 11).passed, ["unit proxy"]);
        assert_eq!(state(open(1, None, 11)), (10, 1));
        assert_eq!(state(open(1, Some(10), 11)), (10, 1));
        assert_eq!(state(open(1, Some(7), 11)), (7, 0));
        open(1, None, 11).record("sim");
        assert_eq!(state(open(2, None, 12)), (12, 0));
        open(2, None, 13).finish().unwrap();
        assert!(!path.exists());
    }

    #[test]
    fn regression_seeds_are_read_and_a_bad_line_is_refused() {
        assert_eq!(regression_seeds("# why\n\n17 cluster faults\r\n").unwrap(), [(17, "cluster faults")]);
        assert!(regression_seeds("cluster faults 17").is_err());
    }
}
