//! The caller's description of an archive's database, for a cluster that has nothing else.
//!
//! A change is a new object. Its name holds the database's name, which can thus be found without a key.

use crate::archive::{ABOUT, Archive, plain};
use crate::codec;
use crate::error::ArchiveResult;
use crate::keys::Keyring;
use sha2::{Digest, Sha256};

/// `<number>.<database>.<digest>.json.zst[.age]`
pub struct AboutFile(String);

impl AboutFile {
    fn part(&self, index: usize) -> &str {
        self.0.split('.').nth(index).unwrap_or_default()
    }

    pub fn is_of(&self, database: &str) -> bool {
        self.part(1) == plain(database)
    }

    /// Names have no other sign that needs an escape.
    pub fn database(&self) -> String {
        self.part(1).replace("-2D", "-")
    }

    pub fn is_encrypted(&self) -> bool {
        self.0.ends_with(".age")
    }
}

impl Archive {
    /// Oldest first.
    async fn about_files(&self) -> ArchiveResult<Vec<AboutFile>> {
        let listed = self.store.list(&self.path(ABOUT)).await?;
        let mut files = Vec::from_iter(listed.into_iter().map(|file| AboutFile(file.path)));
        files.retain(|file| file.part(0).parse::<u32>().is_ok());
        files.sort_by(|a, b| a.0.cmp(&b.0));
        Ok(files)
    }

    fn path_of(&self, file: &AboutFile) -> String {
        self.path(&format!("{ABOUT}/{}", file.0))
    }

    pub async fn about_file(&self) -> ArchiveResult<Option<AboutFile>> {
        Ok(self.about_files().await?.pop())
    }

    pub async fn read_about(&self, file: &AboutFile, keys: Option<&Keyring>) -> ArchiveResult<Vec<u8>> {
        let path = self.path_of(file);
        codec::decode(&path, &self.store.get(&path).await?, keys)
    }

    /// Does nothing if the archive says so already.
    pub async fn describe(
        &self,
        database: &str,
        content: &[u8],
        keys: Option<&Keyring>,
    ) -> ArchiveResult<()> {
        let (former, digest) = (self.about_files().await?, hex::encode(&Sha256::digest(content)[..8]));
        if former.last().is_some_and(|file| file.is_of(database) && file.part(2) == digest) {
            return Ok(());
        }
        let number = former.last().and_then(|file| file.part(0).parse::<u64>().ok()).unwrap_or(0) + 1;
        let ending = if keys.is_some() { ".age" } else { "" };
        let file = AboutFile(format!("{number:09}.{}.{digest}.json.zst{ending}", plain(database)));
        let path = self.path_of(&file);
        self.store.create(&path, codec::encode(&path, content, keys)?.into()).await?;
        if let Err(error) = self.read_about(&file, keys).await {
            self.store.delete(vec![path]).await?;
            return Err(error);
        }
        if let Err(error) = self.store.delete(former.iter().map(|file| self.path_of(file)).collect()).await {
            tracing::debug!(%error, "former descriptions stay in the archive");
        }
        Ok(())
    }
}
