//! `members.json` in `data_dir`: what a node remembers of the others' addresses. It is a cache; a node without it
//! asks its seeds, or waits to be greeted.

use super::book::AddressBook;
use quorate_model::ClusterId;
use quorate_transport::files::{self, Secrecy};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::Path;

pub const MEMBERS_FILE: &str = "members.json";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredMembers {
    /// The id of the cluster that the rest is about.
    pub cluster: Option<String>,
    /// Names the cluster when this directory is found on a machine that is to join one.
    pub cluster_name: Option<String>,
    pub book: AddressBook,
    /// The last address of each name, which serves while the resolver is down.
    pub resolved: BTreeMap<String, SocketAddr>,
}

impl StoredMembers {
    /// Empty if the file is missing or damaged.
    pub fn load(data_dir: &Path) -> StoredMembers {
        let bytes = std::fs::read(data_dir.join(MEMBERS_FILE)).unwrap_or_default();
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    /// Empty unless it is about this cluster: another one has removed other nodes under the same ids.
    pub fn of(self, cluster: Option<ClusterId>) -> StoredMembers {
        let is_own = self.cluster.is_none() || self.cluster == cluster.map(|id| id.to_string());
        if is_own { self } else { StoredMembers::default() }
    }

    pub fn store(&self, data_dir: &Path) -> io::Result<()> {
        files::replace(&data_dir.join(MEMBERS_FILE), &serde_json::to_vec_pretty(self)?, Secrecy::Public)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removals_do_not_outlive_their_cluster() {
        let directory = tempfile::tempdir().unwrap();
        let mut stored =
            StoredMembers { cluster: Some(ClusterId(7).to_string()), ..StoredMembers::default() };
        stored.book.removed.insert(quorate_model::NodeId(3));
        stored.store(directory.path()).unwrap();
        let load = |cluster: Option<u128>| StoredMembers::load(directory.path()).of(cluster.map(ClusterId));
        assert_eq!(
            [load(Some(7)), load(Some(8)), load(None)],
            [stored, Default::default(), Default::default()]
        );
    }

    #[test]
    fn recorded_members() {
        quorate_recorded::records!("members")
            .json::<StoredMembers>("members")
            .fixed("file name", MEMBERS_FILE)
            .check();
    }
}
