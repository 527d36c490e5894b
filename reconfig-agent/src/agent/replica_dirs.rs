//! Whose replicas lie in a node's directory. Numbers of replicas are a map's own: where a map was made anew, those of the
//! former one mean other data, which must neither be taken for this one's copies nor be deleted with what the map dropped.

use super::host::Failed;
use crate::instance::files::{self, Durability};
use quorate_model::{ClusterId, ReplicaId};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Beside the replicas' directories: the id of their cluster.
const MARK: &str = "cluster";

/// Whether `replicas` may be used for this cluster. What lies there of another one is put aside first, and stays. False:
/// the cluster has no id yet, and the directory is of one that has.
pub fn claim(replicas: &Path, cluster: Option<ClusterId>) -> Result<bool, Failed> {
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
            // Before anything of this cluster's is made there: if the new mark cannot be written, the old one must not
            // speak for it.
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

/// Moves every replica's directory into one among them, which is on the same disk. Interrupted, it goes on the next time: the mark is still the
/// other cluster's.
fn put_aside(replicas: &Path, other: &str) -> Result<PathBuf, Failed> {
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

/// Whose directory that is: its own, or what a daemon left that was lost while it deleted one.
pub fn replica_of(directory: &str) -> Option<ReplicaId> {
    let own = directory
        .strip_suffix(crate::instance::ASIDE)
        .and_then(|own| own.strip_suffix('.'))
        .unwrap_or(directory);
    ReplicaId::from_standby_name(own)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const THIS: Option<ClusterId> = Some(ClusterId(7));

    /// A node was lost in the middle of deleting a copy, and what was left of it stayed for ever.
    #[test]
    fn what_was_moved_aside_is_found_too() {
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
}
