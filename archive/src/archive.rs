//! All that one database has in a store: its branches, its wrapped keys, and what restores them without Quorate.

use crate::branch::{Branch, BranchFacts};
use crate::error::{ArchiveError, ArchiveResult};
use crate::keys::Keyring;
use crate::store::ArchiveStore;
use quorate_model::DatabaseId;
use std::sync::Arc;
use uuid::Uuid;

const DATABASES: &str = "databases";
/// Apart from the data, so that a bucket's lock can leave it out.
const KEYS: &str = "keys";
const FOR_PEOPLE: [(&str, &str); 2] =
    [("README", include_str!("../bucket/README")), ("restore.sh", include_str!("../bucket/restore.sh"))];

#[derive(Clone)]
pub struct Archive {
    store: Arc<ArchiveStore>,
    /// `<server>/<database>-<id>`. The caller keeps it, because it does not follow a rename.
    folder: String,
}

/// The folder of a database, with only such characters as every store and shell takes.
pub fn folder_of(server: &str, database: &str, id: DatabaseId) -> String {
    let plain = |name: &str| {
        String::from_iter(name.bytes().map(|byte| match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'_' => char::from(byte).to_string(),
            _ => format!("-{byte:02X}"),
        }))
    };
    format!("{}/{}-{}", plain(server), plain(database), id.0)
}

/// A forced recovery may use timelines and positions again, and so may a restored copy. Each needs a new branch.
pub fn branch_name(data_loss: u64, unique: Uuid) -> String {
    format!("b{data_loss}-{unique}")
}

impl Archive {
    pub fn new(store: Arc<ArchiveStore>, folder: String) -> Archive {
        Archive { store, folder }
    }

    /// The folders of all databases in a store, for a cluster that has nothing else.
    pub async fn folders(store: &ArchiveStore) -> ArchiveResult<Vec<String>> {
        let mut found = Vec::new();
        for server in store.folders(DATABASES).await? {
            let databases = store.folders(&format!("{DATABASES}/{server}")).await?;
            found.extend(databases.into_iter().map(|database| format!("{server}/{database}")));
        }
        Ok(found)
    }

    fn path(&self, name: &str) -> String {
        format!("{DATABASES}/{}/{name}", self.folder)
    }

    pub async fn branches(&self) -> ArchiveResult<Vec<String>> {
        self.store.folders(&self.path("")).await
    }

    /// Opens a branch for writing, and begins it if need be. One of another database is refused.
    pub async fn begin(
        &self,
        name: &str,
        facts: BranchFacts,
        keys: Option<Keyring>,
    ) -> ArchiveResult<Branch> {
        // What cannot be opened again is no backup.
        if let Some(keys) = &keys {
            let saved = self.store.list(&self.key_folder()).await?;
            if !saved.iter().any(|file| file.path.contains(&keys.recipient())) {
                return Err(ArchiveError::BadKey("the database's newest key has not been saved".to_owned()));
            }
        }
        for (file, text) in FOR_PEOPLE {
            self.store.create(&self.path(file), text.into()).await?;
        }
        Branch::begin(self.store.clone(), self.path(name), facts, keys).await
    }

    /// Opens a branch that exists, and writes nothing.
    pub async fn open(&self, name: &str, keys: Option<Keyring>) -> ArchiveResult<Branch> {
        Branch::open(self.store.clone(), self.path(name), keys).await
    }

    fn key_folder(&self) -> String {
        format!("{KEYS}/{}", self.folder)
    }

    /// Stores the keys so that each of `recipients` opens them: the cluster's key, and recovery keys that are kept offline.
    pub async fn save_keys(&self, keys: &Keyring, recipients: &[String]) -> ArchiveResult<()> {
        let path =
            format!("{}/{:06}-{}-{}.age", self.key_folder(), keys.count(), keys.recipient(), Uuid::new_v4());
        let wrapped = bytes::Bytes::from(keys.wrap(recipients)?);
        self.store.create(&path, wrapped.clone()).await?;
        if self.store.get(&path).await? != wrapped {
            self.store.delete(vec![path.clone()]).await?;
            return Err(ArchiveError::damaged(&path, "the store has not kept it"));
        }
        Ok(())
    }

    /// The newest keys that `opener` opens. `None` if there are none in the store.
    pub async fn load_keys(&self, opener: &Keyring) -> ArchiveResult<Option<Keyring>> {
        let mut files = self.store.list(&self.key_folder()).await?;
        files.sort_by(|a, b| b.path.cmp(&a.path));
        let mut refusal = None;
        for file in files {
            let path = format!("{}/{}", self.key_folder(), file.path);
            match opener.decrypt(&path, &self.store.get(&path).await?) {
                Ok(text) => return Keyring::parse(&String::from_utf8_lossy(&text)).map(Some),
                Err(error) => refusal = refusal.or(Some(error)),
            }
        }
        refusal.map_or(Ok(None), Err)
    }

    /// Makes the encrypted branches unreadable for everybody who has not kept the keys elsewhere.
    pub async fn destroy_keys(&self) -> ArchiveResult<()> {
        let folder = self.key_folder();
        let files = self.store.list(&folder).await?;
        self.store.delete(files.iter().map(|file| format!("{folder}/{}", file.path)).collect()).await?;
        match self.store.list(&folder).await?.is_empty() {
            true => Ok(()),
            false => Err(ArchiveError::Store { object: folder, why: "keys are still there".to_owned() }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenants_names_stay_inside_their_folder() {
        assert_eq!(folder_of("shop", "app_2", DatabaseId(7)), "shop/app_2-7");
        assert_eq!(folder_of("..", "a/ä $", DatabaseId(7)), "-2E-2E/a-2F-C3-A4-20-24-7");
    }
}
