//! All that one database has in a store: its branches, its wrapped keys, and what restores them without Quorate.

use crate::branch::{Branch, BranchFacts};
use crate::error::{ArchiveError, ArchiveResult};
use crate::keys::Keyring;
use crate::store::{ArchiveStore, DATABASES, ListedFile};
use chrono::TimeDelta;
use quorate_model::DatabaseId;
use sha2::{Digest, Sha256};
use std::sync::Arc;
use uuid::Uuid;

/// Apart from the data, so that a bucket's lock can leave it out.
const KEYS: &str = "keys";
/// The folder of the database's description.
pub const ABOUT: &str = "about";
const FOR_PEOPLE: [(&str, &str); 2] =
    [("README", include_str!("../bucket/README")), ("restore.sh", include_str!("../bucket/restore.sh"))];

#[derive(Clone)]
pub struct Archive {
    pub(crate) store: Arc<ArchiveStore>,
    /// From [`folder_of`]. The caller keeps it, because it does not follow a rename.
    folder: String,
}

/// A name with only such characters as every store and shell takes.
pub(crate) fn plain(name: &str) -> String {
    String::from_iter(name.bytes().map(|byte| match byte {
        b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'_' => char::from(byte).to_string(),
        _ => format!("-{byte:02X}"),
    }))
}

/// Two clusters may share a store, with the same names and ids.
pub fn folder_of(server: &str, database: &str, id: DatabaseId, unique: Uuid) -> String {
    format!("{}/{}-{id}-{:08x}", plain(server), plain(database), unique.as_fields().0)
}

/// The data-loss epoch in the name of a branch.
pub fn data_loss_of(branch: &str) -> Option<u64> {
    branch.strip_prefix('b')?.split_once('-')?.0.parse().ok()
}

/// A forced recovery may use timelines and positions again, and so may a restored copy. Each needs a new branch.
pub fn branch_name(data_loss: u64, unique: Uuid) -> String {
    format!("b{data_loss}-{unique}")
}

impl Archive {
    pub fn new(store: Arc<ArchiveStore>, folder: String) -> Archive {
        Archive { store, folder }
    }

    /// The folders of a server's databases in a store, or of all, for a cluster that has nothing else.
    pub async fn folders(store: &ArchiveStore, server: Option<&str>) -> ArchiveResult<Vec<String>> {
        let mut found = Vec::new();
        let servers = match server {
            Some(server) => vec![plain(server)],
            None => store.folders(DATABASES).await?,
        };
        for server in servers {
            let databases = store.folders(&format!("{DATABASES}/{server}")).await?;
            found.extend(databases.into_iter().map(|database| format!("{server}/{database}")));
        }
        Ok(found)
    }

    pub fn path(&self, name: &str) -> String {
        format!("{DATABASES}/{}/{name}", self.folder)
    }

    /// For an archive that has been written before.
    pub async fn check_mounted(&self) -> ArchiveResult<()> {
        self.store.check_mounted(&self.path("")).await
    }

    /// Oldest first.
    pub async fn branches(&self) -> ArchiveResult<Vec<String>> {
        let mut names = self.store.folders(&self.path("")).await?;
        names.retain(|name| data_loss_of(name).is_some());
        names.sort_by_key(|name| data_loss_of(name));
        Ok(names)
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
        let digest = hex::encode(&Sha256::digest(recipients.join(","))[..4]);
        let stem = format!("{:06}-{}-{digest}", keys.count(), keys.recipient());
        if self.store.list(&self.key_folder()).await?.iter().any(|file| file.path.starts_with(&stem)) {
            return Ok(());
        }
        let path = format!("{}/{stem}-{}.age", self.key_folder(), Uuid::new_v4());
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
            match opener.open(&path, &self.store.get(&path).await?) {
                Ok(keys) => return Ok(Some(keys)),
                Err(error) => refusal = refusal.or(Some(error)),
            }
        }
        refusal.map_or(Ok(None), Err)
    }

    /// Makes the encrypted branches unreadable for everybody who has not kept the keys elsewhere.
    pub async fn destroy_keys(&self) -> ArchiveResult<()> {
        self.store.empty(&self.key_folder()).await
    }

    /// The keys first, because a lock may keep the rest.
    pub async fn destroy(&self) -> ArchiveResult<()> {
        self.destroy_keys().await?;
        self.store.empty(&self.path("")).await
    }

    /// Whether nothing was stored in the archive or in one branch for so long, by the store's own clock.
    pub async fn is_untouched_for(&self, branch: Option<&str>, time: TimeDelta) -> ArchiveResult<bool> {
        let now = self.store.time(DATABASES).await?;
        // A description may be rewritten long after the end.
        let is_young =
            |file: ListedFile| (now - file.stored < time && !file.path.starts_with(ABOUT)).then_some(());
        Ok(self.store.list_as(&self.path(branch.unwrap_or_default()), None, 1, is_young).await?.is_empty())
    }

    /// Its bases first, so that what an interruption leaves promises nothing.
    pub async fn destroy_branch(&self, name: &str) -> ArchiveResult<()> {
        for part in ["base", "log", "pack", "index", ""] {
            self.store.empty(&self.path(&format!("{name}/{part}"))).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_empty_mount_point_is_neither_written_to_nor_taken_for_a_deleted_archive() {
        let root = tempfile::tempdir().unwrap();
        let store = || ArchiveStore::new(root.path().to_str().unwrap().parse().unwrap(), Default::default());
        let (archive, keys) = (Archive::new(Arc::new(store().marked()), "s/d".into()), Keyring::generate());
        let recipients = [keys.recipient()];
        for refused in [archive.save_keys(&keys, &recipients).await, archive.destroy().await] {
            assert!(refused.unwrap_err().to_string().contains("Mount its disk"));
        }
        assert_eq!(root.path().read_dir().unwrap().count(), 0);
        store().mark().await.unwrap();
        // The mark outlasts the last archive.
        for _ in 0..2 {
            archive.save_keys(&keys, &recipients).await.unwrap();
            archive.is_untouched_for(None, TimeDelta::zero()).await.unwrap();
            archive.destroy().await.unwrap();
        }
        assert!(Archive::folders(&store(), None).await.unwrap().is_empty());
    }

    #[test]
    fn a_tenants_names_stay_inside_their_folder() {
        assert_eq!(folder_of("shop", "app_2", DatabaseId(7), Uuid::max()), "shop/app_2-d7-ffffffff");
        assert_eq!(
            folder_of("..", "a/ä $", DatabaseId(7), Uuid::nil()),
            "-2E-2E/a-2F-C3-A4-20-24-d7-00000000"
        );
    }
}
