//! The results of `make test-all` and `make soak`, which are kept in the cache until an edit can affect them.
//!
//! A job that has passed has a file with its key: a hash of its inputs and of the tools and variables of the run.

use super::impact::ChangeImpact;
use super::job::file_name;
use super::tree::SourceTree;
use crate::workspace::{self, command};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};

pub struct KeptResults<'a> {
    directory: PathBuf,
    impact: &'a ChangeImpact,
    /// The sources before the build.
    tree: SourceTree,
    environment: String,
}

impl<'a> KeptResults<'a> {
    /// None if the sources do not tell what is tested: outside a clone, or with a daemon from `QUORATE_BIN`.
    pub fn open(impact: &'a ChangeImpact, tree: Option<SourceTree>) -> Option<KeptResults<'a>> {
        let tree = tree.filter(|_| std::env::var_os("QUORATE_BIN").is_none())?;
        let cache = workspace::cache()?;
        Some(KeptResults { directory: cache.join("results"), impact, tree, environment: environment(&cache) })
    }

    pub fn has_passed(&self, job: &str) -> bool {
        let stored = std::fs::read_to_string(self.directory.join(file_name(job))).ok();
        stored.is_some() && stored == self.key(job, &self.tree)
    }

    /// `tree` has the sources at the job's end. If its inputs were edited during the run, the result is of neither version.
    pub fn record(&self, job: &str, has_passed: bool, tree: Option<&SourceTree>) {
        let file = self.directory.join(file_name(job));
        let key = self.key(job, &self.tree);
        let is_unchanged = key == tree.and_then(|tree| self.key(job, tree));
        // A job whose result cannot be stored only runs again.
        let _ = match key.filter(|_| has_passed && is_unchanged) {
            Some(key) => std::fs::create_dir_all(&self.directory).and_then(|()| std::fs::write(file, key)),
            None => std::fs::remove_file(file),
        };
    }

    fn key(&self, job: &str, tree: &SourceTree) -> Option<String> {
        let is_input = self.impact.inputs(job)?;
        let inputs: Vec<_> = tree.hashes.iter().filter(|(path, _)| is_input(path)).collect();
        let mut hasher = DefaultHasher::new();
        (job, &self.environment, inputs).hash(&mut hasher);
        Some(format!("{:016x}", hasher.finish()))
    }
}

/// What affects results besides the sources: the compiler, PostgreSQL, the kernel, the user and some variables.
fn environment(cache: &Path) -> String {
    let tools = [("rustc", "-V"), ("psql", "-V"), ("uname", "-rm"), ("id", "-u")];
    let versions = tools.map(|(program, flag)| command(program, &[flag]).output().ok());
    let roots = ["/usr/lib/postgresql".into(), "/opt/quorate-postgres".into(), cache.join("postgres")];
    let majors = roots.iter().flat_map(std::fs::read_dir).flatten().flatten();
    let servers = majors.flat_map(|major| command(major.path().join("bin/postgres"), &["-V"]).output());
    let servers: BTreeSet<_> = servers.map(|output| output.stdout).collect();
    let prefixes = ["QUORATE_", "CARGO_PROFILE_", "RUSTFLAGS", "SEED"];
    let variables: BTreeMap<_, _> = std::env::vars_os()
        .filter(|(name, _)| prefixes.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)))
        .collect();
    format!("{versions:?} {servers:?} {variables:?}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_is_kept_until_an_input_changes_or_the_job_fails() {
        let directory = tempfile::tempdir().unwrap();
        let impact = ChangeImpact::read().unwrap();
        let tree = |code: &str, page: &str| SourceTree {
            hashes: [("ring/src/lib.rs".into(), code.into()), ("README.md".into(), page.into())].into(),
        };
        let open = |tree, environment: &str| KeptResults {
            directory: directory.path().to_owned(),
            impact: &impact,
            tree,
            environment: environment.to_owned(),
        };
        let results = open(tree("1", "1"), "");
        let pass = |job| results.record(job, true, Some(&results.tree));
        assert!(!results.has_passed("model"));
        pass("model");
        assert!(open(tree("1", "2"), "").has_passed("model"));
        assert!(!open(tree("2", "1"), "").has_passed("model"));
        assert!(!open(tree("1", "1"), "another compiler").has_passed("model"));

        results.record("model", false, Some(&results.tree));
        assert!(!results.has_passed("model"));
        results.record("model", true, Some(&tree("edited during the run", "1")));
        assert!(!results.has_passed("model"));
        pass("model");
        std::fs::write(directory.path().join("model"), "").unwrap();
        assert!(!results.has_passed("model"));
        pass("lint clippy");
        assert!(!results.has_passed("lint clippy"));
    }
}
