//! One history of a database in a store. Reads and writes its objects by their [`ObjectName`].

mod listing;

use crate::catalogue::Catalogue;
use crate::codec;
use crate::error::{ArchiveError, ArchiveResult, blocking};
use crate::keys::Keyring;
use crate::names::{Moment, ObjectName, segment_bytes};
use crate::store::{ArchiveStore, PutKind};
use bytes::Bytes;
use quorate_pg_files::wal::Segments;
use std::sync::Arc;
use tokio::sync::SemaphorePermit;
use uuid::Uuid;

const FACTS: &str = "facts";
const FORMAT: u64 = 1;

/// What stays the same for the life of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BranchFacts {
    pub major: u32,
    /// PostgreSQL's system identifier.
    pub system: u64,
    pub segments: Segments,
}

impl BranchFacts {
    fn text(&self, is_encrypted: bool) -> String {
        let (BranchFacts { major, system, .. }, bytes) = (self, segment_bytes(self.segments));
        let encrypted = u8::from(is_encrypted);
        format!("format {FORMAT}\nmajor {major}\nsystem {system}\nsegment {bytes}\nencrypted {encrypted}\n")
    }

    fn parse(text: &str) -> Result<(BranchFacts, bool), String> {
        let number = |name: &str| {
            let value = text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok());
            value.ok_or(format!("it has no {name}"))
        };
        if number("format")? != FORMAT {
            return Err("it is of a later format; use a later release".to_owned());
        }
        let major = u32::try_from(number("major")?).map_err(|error| error.to_string())?;
        let segments = Segments::of(number("segment")?).ok_or("no segment has that size")?;
        Ok((BranchFacts { major, system: number("system")?, segments }, number("encrypted")? != 0))
    }
}

#[derive(Clone)]
pub struct Branch {
    store: Arc<ArchiveStore>,
    folder: String,
    keys: Option<Arc<Keyring>>,
    pub facts: BranchFacts,
}

impl Branch {
    pub(crate) async fn begin(
        store: Arc<ArchiveStore>,
        folder: String,
        facts: BranchFacts,
        keys: Option<Keyring>,
    ) -> ArchiveResult<Branch> {
        let path = format!("{folder}/{FACTS}");
        let is_encrypted = keys.is_some();
        store.create(&path, facts.text(is_encrypted).into()).await?;
        let branch = Branch::open(store, folder, keys).await?;
        if branch.facts != facts || branch.keys.is_some() != is_encrypted {
            return Err(ArchiveError::Diverged(format!(
                "{path} is of another database, or of one without keys"
            )));
        }
        Ok(branch)
    }

    pub(crate) async fn open(
        store: Arc<ArchiveStore>,
        folder: String,
        keys: Option<Keyring>,
    ) -> ArchiveResult<Branch> {
        let path = format!("{folder}/{FACTS}");
        let text = String::from_utf8_lossy(&store.get(&path).await?).into_owned();
        let (facts, is_encrypted) =
            BranchFacts::parse(&text).map_err(|why| ArchiveError::damaged(&path, why))?;
        if is_encrypted && keys.is_none() {
            return Err(ArchiveError::NoKey(folder));
        }
        Ok(Branch { store, folder, keys: keys.filter(|_| is_encrypted).map(Arc::new), facts })
    }

    fn ending(&self) -> &'static str {
        if self.keys.is_some() { ".zst.age" } else { ".zst" }
    }

    /// Below the store's address.
    pub fn path(&self, name: &ObjectName) -> String {
        let ending = if name.has_content() { self.ending() } else { "" };
        format!("{}/{}{ending}", self.folder, name.path(self.facts.segments))
    }

    /// Only beside the branch's first file.
    async fn create(&self, name: &ObjectName, content: Bytes) -> ArchiveResult<bool> {
        let kind = match name {
            ObjectName::Segment(_) | ObjectName::Pack(_) => PutKind::Bulk,
            ObjectName::Piece { .. } | ObjectName::Quiet { .. } | ObjectName::SegmentTime { .. } => {
                PutKind::Unconfirmed
            }
            ObjectName::Base(_) | ObjectName::History(_) | ObjectName::Point { .. } => PutKind::Confirmed,
        };
        let facts = format!("{}/{FACTS}", self.folder);
        let check = async || {
            self.store.lacking(&facts).await?.map_or(Ok(()), |_| Err(ArchiveError::Missing(facts.clone())))
        };
        check().await?;
        let is_new = self.store.create_as(kind, &self.path(name), content).await?;
        check().await.map(|()| is_new)
    }

    /// Stores a name that has no content.
    pub(crate) async fn mark(&self, name: &ObjectName) -> ArchiveResult<()> {
        self.create(name, Bytes::new()).await.map(drop)
    }

    /// Stores an object, and returns how many bytes that took. If another writer was first, the first `compared` bytes
    /// must be the same. Only an object that was read and found damaged is replaced.
    pub(crate) async fn ensure(
        &self,
        name: &ObjectName,
        compared: usize,
        content: Bytes,
    ) -> ArchiveResult<u64> {
        let (path, keys, plain) = (self.path(name), self.keys.clone(), content.clone());
        let stored = Bytes::from(blocking(move || codec::encode(&path, &plain, keys.as_deref())).await?);
        let (object, bytes) = (self.path(name), stored.len() as u64);
        for _ in 0..2 {
            if self.create(name, stored.clone()).await? {
                return Ok(bytes);
            }
            match self.get(name).await {
                Ok(found) if found.get(..compared) == content.get(..compared) => return Ok(bytes),
                Ok(_) => return Err(ArchiveError::Diverged(format!("{object} has other content"))),
                // Its name would be trusted.
                Err(error) if error.is_loss() => self.delete(&[*name]).await?,
                Err(error) => return Err(error),
            }
        }
        Err(ArchiveError::Store { object, why: "it does not keep what it is given".to_owned() })
    }

    pub(crate) async fn get(&self, name: &ObjectName) -> ArchiveResult<Bytes> {
        let (path, keys) = (self.path(name), self.keys.clone());
        let stored = self.store.get(&path).await?;
        blocking(move || codec::decode(&path, &stored, keys.as_deref())).await.map(Bytes::from)
    }

    pub(crate) async fn delete(&self, names: &[ObjectName]) -> ArchiveResult<()> {
        self.store.delete(names.iter().map(|name| self.path(name)).collect()).await
    }

    /// Fails with the first that the catalogue lacks.
    pub fn check_packs<'a>(
        &self,
        catalogue: &Catalogue,
        packs: impl IntoIterator<Item = &'a Uuid>,
    ) -> ArchiveResult<()> {
        let lost = packs.into_iter().map(|pack| ObjectName::Pack(*pack)).find(|pack| !catalogue.has(pack));
        lost.map_or(Ok(()), |lost| Err(ArchiveError::Missing(self.path(&lost))))
    }

    pub(crate) async fn store_time(&self) -> ArchiveResult<Moment> {
        self.store.time(&self.folder).await
    }

    pub(crate) async fn turn_to_upload(&self) -> Option<SemaphorePermit<'_>> {
        self.store.segment_uploads.acquire().await.ok()
    }
}
