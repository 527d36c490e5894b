//! Finds the disks that this node uses.

use crate::config::Config;
use quorate_model::DiskContent;
use quorate_reconfig_agent::agent::MonitoredDirectory;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// One entry per disk, named by the first configured directory on it.
pub fn places(config: &Config) -> Vec<MonitoredDirectory> {
    let data = &config.data_dir;
    let mut uses = vec![
        (DiskContent::Copies, part_of(data, "replicas")),
        (DiskContent::Map, part_of(data, "map")),
        (DiskContent::Sockets, config.run_dir.clone()),
    ];
    uses.extend(config.wal_dir.clone().map(|directory| (DiskContent::Copies, directory)));
    uses.extend(log_directory().map(|directory| (DiskContent::Log, directory)));
    by_disk(uses, device)
}

/// The subdirectory if it is on a separate disk, otherwise the data directory.
fn part_of(data: &Path, name: &str) -> PathBuf {
    let part = data.join(name);
    if device(&part) == device(data) { data.to_owned() } else { part }
}

fn by_disk(
    uses: Vec<(DiskContent, PathBuf)>,
    device: impl Fn(&Path) -> Option<u64>,
) -> Vec<MonitoredDirectory> {
    let mut disks: Vec<(Option<u64>, MonitoredDirectory)> = Vec::new();
    for (kept, directory) in uses {
        let on = device(&directory);
        match disks.iter_mut().find(|(known, _)| on.is_some() && *known == on) {
            Some((_, place)) if place.keeps.contains(&kept) => {}
            Some((_, place)) => place.keeps.push(kept),
            None => disks.push((on, MonitoredDirectory { directory, keeps: vec![kept] })),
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
        let uses = [
            (DiskContent::Copies, "/data"),
            (DiskContent::Map, "/map"),
            (DiskContent::Sockets, "/data/run"),
            (DiskContent::Log, "/x"),
        ];
        let uses = uses.map(|(kept, directory)| (kept, PathBuf::from(directory))).to_vec();
        let device = |path: &Path| match path {
            path if path.starts_with("/data") => Some(1),
            path if path.starts_with("/map") => Some(2),
            _ => None,
        };
        let reported: Vec<_> =
            by_disk(uses, device).into_iter().map(|place| (place.directory, place.keeps)).collect();
        let expected = [
            ("/data", vec![DiskContent::Copies, DiskContent::Sockets]),
            ("/map", vec![DiskContent::Map]),
            ("/x", vec![DiskContent::Log]),
        ];
        assert_eq!(reported, expected.map(|(directory, keeps)| (PathBuf::from(directory), keeps)));
    }
}
