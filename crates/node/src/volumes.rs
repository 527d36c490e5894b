//! Keeps a volume that is not mounted from being taken for an empty one. The mount points of the last start are recorded
//! beside the node's keys, which outlive a data disk.

use crate::config::Config;
use quorate_transport::files::{self, Secrecy};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

const FILE: &str = "volumes.json";

/// For each directory.
type MountPoints = BTreeMap<PathBuf, PathBuf>;

/// Call this before a directory is created.
pub fn check(config: &Config) -> anyhow::Result<()> {
    let Ok(mountinfo) = std::fs::read("/proc/self/mountinfo") else { return Ok(()) };
    let directories = [&config.data_dir].into_iter().chain(&config.wal_dir);
    check_against(
        directories,
        &mount_points(&String::from_utf8_lossy(&mountinfo)),
        &config.tls_dir.join(FILE),
    )
}

fn check_against<'a>(
    directories: impl Iterator<Item = &'a PathBuf>,
    mounted: &[PathBuf],
    record: &Path,
) -> anyhow::Result<()> {
    let before: MountPoints =
        serde_json::from_slice(&std::fs::read(record).unwrap_or_default()).unwrap_or_default();
    let mut now = MountPoints::new();
    for directory in directories {
        if let Some(missing) =
            before.get(directory).filter(|point| !mounted.contains(point) && is_empty(directory))
        {
            anyhow::bail!(
                "{} is empty, and the volume {} that it was on is not mounted; hint: mount it. To go on without it, delete {}",
                directory.display(),
                missing.display(),
                record.display()
            );
        }
        let real = directory.ancestors().find_map(|path| path.canonicalize().ok()).unwrap_or_default();
        let point = real.ancestors().find(|path| mounted.iter().any(|point| point == path));
        now.extend(
            point.filter(|point| point.parent().is_some()).map(|point| (directory.clone(), point.to_owned())),
        );
    }
    if now != before
        && let Err(error) = files::replace(record, &serde_json::to_vec_pretty(&now)?, Secrecy::Public)
    {
        tracing::warn!(%error, "{} cannot be written, so a volume that is not mounted would count as empty", record.display());
    }
    Ok(())
}

fn is_empty(directory: &Path) -> bool {
    std::fs::read_dir(directory).into_iter().flatten().next().is_none()
}

fn mount_points(mountinfo: &str) -> Vec<PathBuf> {
    let unescape = |path: &str| {
        path.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\")
    };
    mountinfo.lines().filter_map(|line| line.split(' ').nth(4)).map(|path| unescape(path).into()).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn an_empty_directory_is_refused_only_while_its_volume_is_missing() {
        let home = tempfile::tempdir().unwrap();
        let volume = home.path().canonicalize().unwrap().join("a disk");
        let (data, record) = (volume.join("data"), home.path().join(FILE));
        std::fs::create_dir_all(&data).unwrap();
        let with = mount_points(&format!(
            "1 1 8:1 / / rw\n2 1 8:2 / {} rw",
            volume.display().to_string().replace(' ', "\\040")
        ));
        let check = |mounted: &[PathBuf]| check_against([&data].into_iter(), mounted, &record);
        check(&with).unwrap();
        assert!(check(&with[..1]).unwrap_err().to_string().contains("a disk that it was on is not mounted"));
        // A new disk, and then data that was moved off it.
        check(&with).unwrap();
        std::fs::write(data.join("pid"), "").unwrap();
        check(&with[..1]).unwrap();
        std::fs::remove_dir_all(&data).unwrap();
        check(&with[..1]).unwrap();
    }
}
