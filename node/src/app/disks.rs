//! Finds the disks that this node uses.

use crate::config::Config;
use quorate_model::Kept;
use quorate_reconfig_agent::agent::Place;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// One entry per disk, named by the first configured directory on it.
pub fn places(config: &Config) -> Vec<Place> {
    let data = &config.data_dir;
    let mut uses = vec![
        (Kept::Copies, part_of(data, "replicas")),
        (Kept::Map, part_of(data, "map")),
        (Kept::Sockets, config.run_dir.clone()),
    ];
    uses.extend(log_directory().map(|directory| (Kept::Log, directory)));
    by_disk(uses, device)
}

/// The subdirectory if it is on a separate disk, otherwise the data directory.
fn part_of(data: &Path, name: &str) -> PathBuf {
    let part = data.join(name);
    if device(&part) == device(data) { data.to_owned() } else { part }
}

fn by_disk(uses: Vec<(Kept, PathBuf)>, device: impl Fn(&Path) -> Option<u64>) -> Vec<Place> {
    let mut disks: Vec<(Option<u64>, Place)> = Vec::new();
    for (kept, directory) in uses {
        let on = device(&directory);
        match disks.iter_mut().find(|(known, _)| on.is_some() && *known == on) {
            Some((_, place)) => place.keeps.push(kept),
            None => disks.push((on, Place { directory, keeps: vec![kept] })),
        }
    }
    disks.into_iter().map(|(_, place)| place).collect()
}

/// The file system of a path, or of its nearest existing ancestor.
fn device(path: &Path) -> Option<u64> {
    path.ancestors().find_map(|there| fs::metadata(there).ok()).map(|found| found.dev())
}

/// The log's directory, if stderr is a regular file.
fn log_directory() -> Option<PathBuf> {
    const STDERR: &str = "/proc/self/fd/2";
    let file =
        fs::read_link(STDERR).ok().filter(|_| fs::metadata(STDERR).is_ok_and(|found| found.is_file()))?;
    file.parent().filter(|directory| directory.is_dir()).map(Path::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_are_grouped_by_disk() {
        let uses =
            [(Kept::Copies, "/data"), (Kept::Map, "/map"), (Kept::Sockets, "/data/run"), (Kept::Log, "/x")];
        let uses = uses.map(|(kept, directory)| (kept, PathBuf::from(directory))).to_vec();
        let device = |path: &Path| match path {
            path if path.starts_with("/data") => Some(1),
            path if path.starts_with("/map") => Some(2),
            _ => None,
        };
        let reported: Vec<_> =
            by_disk(uses, device).into_iter().map(|place| (place.directory, place.keeps)).collect();
        let expected = [
            ("/data", vec![Kept::Copies, Kept::Sockets]),
            ("/map", vec![Kept::Map]),
            ("/x", vec![Kept::Log]),
        ];
        assert_eq!(reported, expected.map(|(directory, keeps)| (PathBuf::from(directory), keeps)));
    }
}
