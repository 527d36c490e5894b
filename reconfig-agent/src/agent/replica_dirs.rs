//! Records which cluster owns a node's replica directories. Replica ids are unique only within one map, so
//! another cluster's directories must be neither used nor deleted as dropped replicas.

use super::host::HostError;
use crate::instance::files::{self, Durability};
use quorate_model::{ClusterId, ReplicaId};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// The file beside the replica directories that holds the cluster id.
const MARK: &str = "cluster";

/// Claims `replicas` for this cluster, first moving another cluster's directories aside. False if the
/// directory has an owner and this cluster has no id yet.
pub fn claim(replicas: &Path, cluster: Option<ClusterId>) -> Result<bool, HostError> {
    let mark = replicas.join(MARK);
    let marked = match std::fs::read_to_string(&mark) {
        Ok(text) => Some(text.trim().to_owned()).filter(|text| !text.is_empty()),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => return Err(format!("reading {}: {error}", mark.display()).into()),
    };
    let Some(cluster) = cluster.map(|id| id.to_string()) else { return Ok(marked.is_none()) };
    match marked {
        Some(marked) if marked == cluster => return Ok(true),
        Some(other) => {
            let aside = put_aside(replicas, &other)?;
            tracing::warn!(
                "copies of databases of another cluster, {other}, lay in {} and were put into {}; hint: delete them once \
                 nothing of them is needed",
                replicas.display(),
                aside.display()
            );
            // Writing the new marker may fail, and the old one must not cover this cluster's replicas.
            files::remove_durably(&mark)?;
        }
        None => {}
    }
    if let Err(error) = files::replace(&mark, &format!("{cluster}\n"), Durability::Durable, None) {
        // A full disk must not keep its copies from being started; the next start writes it.
        tracing::warn!(%error, "these replicas are not marked as this cluster's");
    }
    Ok(true)
}

/// Moves every replica directory into a subdirectory. An interrupted move resumes next time, because the
/// marker still names the other cluster.
fn put_aside(replicas: &Path, other: &str) -> Result<PathBuf, HostError> {
    let word: String = other.chars().filter(char::is_ascii_alphanumeric).take(32).collect();
    let aside = replicas.join(format!("of-{word}"));
    files::make_directory(&aside, 0o700)?;
    for entry in std::fs::read_dir(replicas)? {
        let entry = entry?;
        let name = entry.file_name();
        if name.to_str().and_then(replica_of).is_none() {
            continue;
        }
        let mut place = aside.join(&name);
        // The same node may have been part of that cluster twice.
        for again in 1.. {
            if !place.try_exists()? {
                break;
            }
            place = aside.join(format!("{}-{again}", name.to_string_lossy()));
        }
        std::fs::rename(entry.path(), place)?;
    }
    files::sync_directory(&aside)?;
    files::sync_directory(replicas)?;
    Ok(aside)
}

/// The replica that owns a directory, including one left by an interrupted deletion.
pub fn replica_of(directory: &str) -> Option<ReplicaId> {
    let own = directory
        .strip_suffix(crate::instance::DROPPED_SUFFIX)
        .and_then(|own| own.strip_suffix('.'))
        .unwrap_or(directory);
    ReplicaId::from_standby_name(own)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const THIS: Option<ClusterId> = Some(ClusterId(7));

    /// Otherwise the remains of an interrupted deletion would stay forever.
    #[test]
    fn half_deleted_directories_are_found() {
        assert_eq!(replica_of("r7"), Some(ReplicaId(7)));
        assert_eq!(replica_of("r40.dropped"), Some(ReplicaId(40)));
        for other in ["", "x", "r", "r7x", "r7.other", ".dropped", "r7dropped"] {
            assert_eq!(replica_of(other), None, "{other}");
        }
    }

    #[test]
    fn directories_of_an_earlier_release_become_the_clusters() {
        let home = tempfile::tempdir().unwrap();
        let replicas = home.path().join("replicas");
        std::fs::create_dir_all(replicas.join("r3/data")).unwrap();
        assert!(claim(&replicas, None).unwrap(), "as before there were ids");
        assert!(claim(&replicas, THIS).unwrap() && claim(&replicas, THIS).unwrap());
        assert!(replicas.join("r3/data").is_dir());
        assert!(!claim(&replicas, None).unwrap(), "a map without an id is not the one they belong to");
    }

    #[test]
    fn copies_of_another_cluster_are_kept_beside() {
        let home = tempfile::tempdir().unwrap();
        let replicas = home.path().join("replicas");
        std::fs::create_dir(&replicas).unwrap();
        for (round, cluster) in [THIS, Some(ClusterId(8)), THIS, Some(ClusterId(8))].into_iter().enumerate() {
            assert!(claim(&replicas, cluster).unwrap());
            assert!(!replicas.join("r3").exists(), "another cluster's copy passes for one of this");
            std::fs::create_dir_all(replicas.join("r3")).unwrap();
            std::fs::write(replicas.join("r3/round"), round.to_string()).unwrap();
        }
        let kept = |of: u128, name: &str| {
            let aside = replicas.join(format!("of-{}", ClusterId(of)));
            std::fs::read_to_string(aside.join(name).join("round")).unwrap()
        };
        assert_eq!([kept(7, "r3"), kept(8, "r3"), kept(7, "r3-1")], ["0", "1", "2"]);
    }

    #[test]
    fn recorded_cluster_mark() {
        let replicas = tempfile::tempdir().unwrap();
        assert!(claim(replicas.path(), Some(ClusterId(0xabc))).unwrap());
        quorate_recorded::records!("cluster-mark")
            .fixed("cluster", std::fs::read(replicas.path().join("cluster")).unwrap())
            .check();
    }
}
