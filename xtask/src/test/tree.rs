//! The files of the working tree or of a commit, each with Git's hash of its contents.

use crate::workspace::{command, root};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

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

#[derive(Debug, PartialEq, Eq)]
pub struct SourceTree {
    pub hashes: BTreeMap<String, String>,
}

impl SourceTree {
    /// The working tree, with files that are not committed. None outside a clone.
    pub fn current() -> Option<SourceTree> {
        let listing = git(&["ls-files", "-z", "--cached", "--others", "--exclude-standard"])?;
        let root = root();
        let paths: Vec<&str> = listing.split('\0').filter(|path| root.join(path).is_file()).collect();
        let hashes = git(&[&["hash-object", "--"], &paths[..]].concat())?;
        let files = paths.into_iter().map(str::to_owned).zip(hashes.lines().map(str::to_owned));
        Some(SourceTree { hashes: files.collect() })
    }

    pub fn of_commit(commit: &str) -> Option<SourceTree> {
        let listing = git(&["ls-tree", "-r", "-z", commit.trim()])?;
        // An entry is "MODE TYPE HASH\tPATH".
        let parse = |entry: &str| {
            let (object, path) = entry.split_once('\t')?;
            Some((path.to_owned(), object.rsplit(' ').next()?.to_owned()))
        };
        Some(SourceTree { hashes: listing.split_terminator('\0').map(parse).collect::<Option<_>>()? })
    }

    pub fn load(file: &Path) -> Option<SourceTree> {
        Some(SourceTree { hashes: serde_json::from_slice(&std::fs::read(file).ok()?).ok()? })
    }

    pub fn save(&self, file: &Path) -> anyhow::Result<()> {
        Ok(std::fs::write(file, serde_json::to_vec(&self.hashes)?)?)
    }

    /// The paths that were added, changed or removed.
    pub fn changed_since(&self, earlier: &SourceTree) -> BTreeSet<String> {
        let paths = self.hashes.keys().chain(earlier.hashes.keys());
        paths.filter(|path| self.hashes.get(*path) != earlier.hashes.get(*path)).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn added_changed_and_removed_files_count_as_changes() {
        let tree = |files: [(&str, &str); 3]| SourceTree {
            hashes: files.map(|(path, hash)| (path.to_owned(), hash.to_owned())).into(),
        };
        let earlier = tree([("same", "1"), ("changed", "2"), ("removed", "3")]);
        let later = tree([("same", "1"), ("changed", "4"), ("added", "3")]);
        assert_eq!(Vec::from_iter(later.changed_since(&earlier)), ["added", "changed", "removed"]);
    }
}
