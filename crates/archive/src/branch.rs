//! One history of a database in a store. Reads and writes its objects by their [`ObjectName`].

use crate::catalogue::{Catalogue, StoredObject};
use crate::codec;
use crate::error::{ArchiveError, ArchiveResult, blocking};
use crate::keys::Keyring;
use crate::names::{Moment, ObjectName, segment_bytes};
use crate::store::ArchiveStore;
use crate::timelines::Timelines;
use bytes::Bytes;
use quorate_pg_files::wal::Segments;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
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
    async fn create(&self, path: &str, content: Bytes) -> ArchiveResult<bool> {
        let facts = format!("{}/{FACTS}", self.folder);
        let check = async || {
            self.store.lacking(&facts).await?.map_or(Ok(()), |_| Err(ArchiveError::Missing(facts.clone())))
        };
        check().await?;
        let is_new = self.store.create(path, content).await?;
        check().await.map(|()| is_new)
    }

    /// Stores a name that has no content.
    pub(crate) async fn mark(&self, name: &ObjectName) -> ArchiveResult<()> {
        self.create(&self.path(name), Bytes::new()).await.map(drop)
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
            if self.create(&object, stored.clone()).await? {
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

    pub async fn catalogue(&self) -> ArchiveResult<Catalogue> {
        self.catalogue_of(self.list().await?).await
    }

    /// Lists twice, because one listing beside an archiver can miss both the newest pieces and what replaces them.
    pub async fn catalogue_for_restore(&self) -> ArchiveResult<Catalogue> {
        let both = self.list().await?.into_iter().chain(self.list().await?);
        let by_name = BTreeMap::from_iter(both.map(|object| (object.name, object)));
        self.catalogue_of(by_name.into_values().collect()).await
    }

    async fn list(&self) -> ArchiveResult<Vec<StoredObject>> {
        let files = self.store.list(&self.folder).await?.into_iter().filter_map(|file| {
            let stem = file.path.strip_suffix(self.ending());
            let name = ObjectName::parse(stem.unwrap_or(&file.path), self.facts.segments)?;
            (name.has_content() == stem.is_some()).then_some(StoredObject {
                name,
                bytes: file.bytes,
                stored: file.stored,
            })
        });
        Ok(files.collect())
    }

    async fn catalogue_of(&self, objects: Vec<StoredObject>) -> ArchiveResult<Catalogue> {
        let mut histories = BTreeSet::from_iter(objects.iter().filter_map(|object| match object.name {
            ObjectName::History(timeline) => Some(timeline),
            _ => None,
        }));
        // A damaged one counts as missing, so that the log before it can still be restored.
        let mut timelines = None;
        while let (None, Some(timeline)) = (&timelines, histories.pop_last()) {
            timelines = match self.get(&ObjectName::History(timeline)).await {
                Ok(file) => Timelines::parse(timeline, &file),
                Err(error) if error.is_loss() => None,
                Err(ArchiveError::NoKey(_)) if self.opens_newest_log(&objects).await => None,
                Err(error) => return Err(error),
            };
        }
        let (segments, timelines) = (self.facts.segments, timelines.unwrap_or(Timelines::FIRST));
        Ok(blocking(move || Catalogue::new(segments, timelines, objects)).await)
    }

    /// If so, the keys are the right ones.
    async fn opens_newest_log(&self, objects: &[StoredObject]) -> bool {
        let log = objects
            .iter()
            .filter(|object| matches!(object.name, ObjectName::Segment(_) | ObjectName::Piece { .. }));
        match log.max_by_key(|object| object.stored) {
            Some(newest) => self.get(&newest.name).await.is_ok(),
            None => false,
        }
    }
}
