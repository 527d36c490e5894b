//! The seeds of test runs. `QUORATE_SEED` overrides all but the regression seeds.

use super::job::{file_name, log_directory};
use anyhow::{Context, ensure};
use std::hash::{BuildHasher, RandomState};
use std::path::PathBuf;

pub const REGRESSION_SEEDS: &str = "integration/regression-seeds.txt";
const FIXED_SEED: u64 = 1;

fn chosen() -> anyhow::Result<Option<u64>> {
    let parse = |text: String| text.parse().with_context(|| format!("QUORATE_SEED={text} is not a number"));
    std::env::var("QUORATE_SEED").ok().map(parse).transpose()
}

/// The seed of a quick run.
pub fn fixed() -> anyhow::Result<u64> {
    Ok(chosen()?.unwrap_or(FIXED_SEED))
}

/// The seed of a long run. It is stored until the run passes, so that a job that failed meets the same cases again.
pub struct FreshSeed {
    pub value: u64,
    file: PathBuf,
}

impl FreshSeed {
    pub fn open(run: &str) -> anyhow::Result<FreshSeed> {
        std::fs::create_dir_all(log_directory())?;
        // libFuzzer takes a seed of 32 bits, and 0 as none.
        let random = RandomState::new().hash_one(()) % u64::from(i32::MAX.cast_unsigned()) + 1;
        FreshSeed::open_file(log_directory().join(file_name(run) + ".seed"), chosen()?, random)
    }

    fn open_file(file: PathBuf, chosen: Option<u64>, random: u64) -> anyhow::Result<FreshSeed> {
        let stored = std::fs::read_to_string(&file).ok().and_then(|text| text.parse().ok());
        let value = chosen.or(stored).unwrap_or(random);
        std::fs::write(&file, value.to_string())?;
        Ok(FreshSeed { value, file })
    }

    /// The next run draws a new seed.
    pub fn discard(self) -> anyhow::Result<()> {
        Ok(std::fs::remove_file(self.file)?)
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
    fn a_seed_stays_until_its_run_has_passed() {
        let directory = tempfile::tempdir().unwrap();
        let open =
            |chosen, random| FreshSeed::open_file(directory.path().join("seed"), chosen, random).unwrap();
        assert_eq!(open(None, 10).value, 10);
        assert_eq!(open(None, 11).value, 10);
        assert_eq!(open(Some(7), 11).value, 7);
        open(None, 12).discard().unwrap();
        assert_eq!(open(None, 13).value, 13);
    }

    #[test]
    fn regression_seeds_are_read_and_a_bad_line_is_refused() {
        assert_eq!(regression_seeds("# why\n\n17 cluster faults\r\n").unwrap(), [(17, "cluster faults")]);
        assert!(regression_seeds("cluster faults 17").is_err());
    }
}
