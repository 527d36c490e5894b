//! An object store or a directory. No object is ever overwritten.

pub mod address;
mod clients;
mod credentials;
mod listing;

use crate::error::{ArchiveError, ArchiveResult, blocking, cause_of};
use crate::names::Moment;
use address::{StoreAddress, StoreKind};
use bytes::Bytes;
use credentials::StoreCredentials;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
pub use listing::ListedFile;
use object_store::path::Path;
use object_store::{Attribute, ObjectStore, ObjectStoreExt, PutMode, PutOptions};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Semaphore;
use uuid::Uuid;

/// For a directory on a file server that hangs. Requests have shorter limits.
const CALL_LIMIT: Duration = Duration::from_secs(900);
const REREAD_PAUSE: Duration = Duration::from_secs(1);
/// The error codes of S3 and Azure for an object that cannot be read until an operator has fetched it.
const COLD_STORAGE: [&str; 2] = ["InvalidObjectState", "BlobArchived"];
/// That of S3 for a put without a checksum into a bucket with Object Lock.
const LACKS_CHECKSUM: &str = "InvalidRequest";
const PROBES: &str = "probes";
/// The folder of all archives. In a directory, its presence tells the share from an empty mount point.
pub(crate) const DATABASES: &str = "databases";
/// Above the largest content, stored without any gain.
const OBJECT_LIMIT_BYTES: u64 = 2 * crate::codec::CONTENT_LIMIT_BYTES as u64;

/// Of all databases together, which bounds their memory.
const SEGMENT_UPLOADS: usize = 16;

/// How an object is stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PutKind {
    /// It counts as stored only once a second request has found it.
    Confirmed,
    /// Likewise, in the address's storage class.
    Bulk,
    /// One request. For the small, frequent objects that a confirmed one replaces before any WAL is released.
    Unconfirmed,
}

/// Reads a store on behalf of a cluster that may not reach it.
pub trait StoreReader: Send + Sync + 'static {
    fn get<'a>(&'a self, path: &'a str) -> BoxFuture<'a, ArchiveResult<Bytes>>;
    /// The files below `folder` whose names sort behind `after`.
    fn list<'a>(
        &'a self,
        folder: &'a str,
        after: Option<&'a str>,
    ) -> BoxFuture<'a, ArchiveResult<Vec<ListedFile>>>;
}

/// With whether it sends checksums.
type Connection = (StoreCredentials, Arc<dyn ObjectStore>, bool);

pub struct ArchiveStore {
    address: StoreAddress,
    environment: Arc<BTreeMap<String, String>>,
    connection: Mutex<Option<Connection>>,
    /// For how long a read that fails is repeated.
    patience: Duration,
    call_limit: Duration,
    /// Why the last read is being repeated.
    trouble: Mutex<Option<String>>,
    is_marked: bool,
    /// Takes the place of the address.
    reader: Option<Arc<dyn StoreReader>>,
    /// Only once the store has demanded them, because others refuse them.
    sends_checksums: AtomicBool,
    pub(crate) segment_uploads: Semaphore,
}

impl ArchiveStore {
    /// `environment` is where credentials are looked for, unless the address names a file.
    pub fn new(address: StoreAddress, environment: BTreeMap<String, String>) -> ArchiveStore {
        let (connection, patience, trouble, sends_checksums) = Default::default();
        let environment = Arc::new(environment);
        ArchiveStore {
            address,
            environment,
            connection,
            patience,
            call_limit: CALL_LIMIT,
            trouble,
            is_marked: false,
            reader: None,
            sends_checksums,
            segment_uploads: Semaphore::new(SEGMENT_UPLOADS),
        }
    }

    /// One that can only be read.
    pub fn read_by(reader: Arc<dyn StoreReader>) -> ArchiveStore {
        let nowhere = StoreAddress::of(StoreKind::Directory(Default::default()), "", "");
        ArchiveStore { reader: Some(reader), ..ArchiveStore::new(nowhere, BTreeMap::new()) }
    }

    /// For one that has had [`ArchiveStore::mark`]: without the mark, every call fails.
    pub fn marked(self) -> ArchiveStore {
        ArchiveStore { is_marked: true, ..self }
    }

    /// Keeps the folder of all archives in a directory, which would vanish with its last file.
    pub async fn mark(&self) -> ArchiveResult<()> {
        if matches!(self.address.kind, StoreKind::Directory(_)) {
            self.create(&format!("{DATABASES}/mounted"), Bytes::new()).await?;
        }
        Ok(())
    }

    /// For long work that would have to begin again.
    pub fn with_patience(self, patience: Duration) -> ArchiveStore {
        ArchiveStore { patience, ..self }
    }

    /// For work that has a quicker alternative than waiting for a store that hangs.
    pub fn with_call_limit(self, call_limit: Duration) -> ArchiveStore {
        ArchiveStore { call_limit, ..self }
    }

    async fn in_time<T>(&self, path: &str, work: impl Future<Output = T>) -> ArchiveResult<T> {
        let silent = |_| ArchiveError::Store { object: path.to_owned(), why: "no answer in time".to_owned() };
        tokio::time::timeout(self.call_limit, work).await.map_err(silent)
    }

    pub fn trouble(&self) -> Option<String> {
        self.trouble.lock().clone()
    }

    async fn patiently<T, F: Future<Output = ArchiveResult<T>>>(
        &self,
        read: impl Fn() -> F,
    ) -> ArchiveResult<T> {
        let began = tokio::time::Instant::now();
        let mut backoff = quorate_tasks::Backoff::new(REREAD_PAUSE, 2 * REREAD_PAUSE);
        loop {
            let result = read().await;
            let trouble =
                result.as_ref().err().filter(|error| !error.is_loss() && began.elapsed() < self.patience);
            *self.trouble.lock() = trouble.map(ArchiveError::to_string);
            if trouble.is_none() {
                return result;
            }
            backoff.wait().await;
        }
    }

    /// In a directory, only an operator may say that a folder is gone for good.
    pub(crate) async fn check_mounted(&self, folder: &str) -> ArchiveResult<()> {
        let Some(place) = self.lacking(folder).await? else { return Ok(()) };
        let anew = if folder == DATABASES { "SET archive again" } else { "create that folder" };
        Err(ArchiveError::Address(format!("{place} is gone. Mount its disk; or, to begin anew, {anew}")))
    }

    /// The place of `path`, if the store is a directory and lacks it. A put would make any folder on its way, and so
    /// write below the mount point of a share that is gone.
    pub(crate) async fn lacking(&self, path: &str) -> ArchiveResult<Option<String>> {
        let StoreKind::Directory(root) = &self.address.kind else { return Ok(None) };
        let place = root.join(path);
        let look =
            blocking(
                move || Ok(matches!(place.try_exists(), Ok(false)).then(|| place.display().to_string())),
            );
        self.in_time(path, look).await?
    }

    /// Reads the credentials each time, so that a renewed file needs no restart.
    fn connect(&self) -> BoxFuture<'_, ArchiveResult<Connection>> {
        Box::pin(async move {
            if self.reader.is_some() {
                return Err(ArchiveError::Address("another region's archive can only be read".to_owned()));
            }
            let address = self.address.clone();
            let environment = self.environment.clone();
            if self.is_marked {
                self.check_mounted(DATABASES).await?;
            } else if let Some(root) = self.lacking("").await? {
                return Err(ArchiveError::Address(format!("the directory {root} does not exist")));
            }
            let (former, checksums) =
                (self.connection.lock().clone(), self.sends_checksums.load(Ordering::Relaxed));
            let connection =
                blocking(move || match (StoreCredentials::read(&address, &environment), former) {
                    (Ok(found), Some(former)) if found == former.0 && checksums == former.2 => Ok(former),
                    (Ok(found), _) => clients::build(&address, &found, &environment, checksums)
                        .map(|client| (found, client, checksums)),
                    // The file may be half written. If the former ones have expired, the store says so.
                    (Err(error), Some(former)) => {
                        tracing::debug!(%error, "going on with the former credentials");
                        Ok(former)
                    }
                    (Err(error), None) => Err(error),
                });
            let connection = connection.await?;
            *self.connection.lock() = Some(connection.clone());
            Ok(connection)
        })
    }

    fn locate(&self, path: &str) -> Path {
        Path::from_iter(self.address.prefix.split('/').chain(path.split('/')))
    }

    async fn call<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        path: &str,
        work: impl FnOnce(Arc<dyn ObjectStore>, Path) -> F,
    ) -> ArchiveResult<T> {
        let called = async {
            let (credentials, client, _) = self.connect().await?;
            work(client, self.locate(path)).await.map_err(|error| failure(path, &credentials, error))
        };
        self.in_time(path, called).await?
    }

    /// False if another object has that name: an earlier one, that of a put at the same time, or a part of this one.
    pub(crate) async fn create(&self, path: &str, content: Bytes) -> ArchiveResult<bool> {
        self.create_as(PutKind::Confirmed, path, content).await
    }

    pub(crate) fn create_as<'a>(
        &'a self,
        kind: PutKind,
        path: &'a str,
        content: Bytes,
    ) -> BoxFuture<'a, ArchiveResult<bool>> {
        Box::pin(async move {
            let had_checksum = self.sends_checksums.load(Ordering::Relaxed);
            match self.put(kind, path, content.clone()).await {
                Err(ArchiveError::Store { why, .. }) if why.contains(LACKS_CHECKSUM) => {
                    self.sends_checksums.store(!had_checksum, Ordering::Relaxed);
                    self.put(kind, path, content).await
                }
                stored => stored,
            }
        })
    }

    async fn put(&self, kind: PutKind, path: &str, content: Bytes) -> ArchiveResult<bool> {
        let (bytes, is_conditional) = (content.len() as u64, self.address.is_conditional);
        let class = self.address.storage_class.clone().filter(|_| kind == PutKind::Bulk);
        let put = async move |client: Arc<dyn ObjectStore>, place: Path| {
            if !is_conditional {
                match client.head(&place).await {
                    Err(object_store::Error::NotFound { .. }) => {}
                    there => return there.map(|_| None),
                }
            }
            let mode = if is_conditional { PutMode::Create } else { PutMode::Overwrite };
            let attributes = class.into_iter().map(|class| (Attribute::StorageClass, class)).collect();
            let options = PutOptions { mode, attributes, ..PutOptions::default() };
            let is_new = match client.put_opts(&place, content.into(), options).await {
                Err(object_store::Error::AlreadyExists { .. }) => false,
                Ok(_) if kind == PutKind::Unconfirmed => return Ok(Some(bytes)),
                done => done.map(|_| true)?,
            };
            // S3 refuses in the same words while another put is under way, which may yet fail.
            client.head(&place).await.map(|found| is_new.then_some(found.size))
        };
        match self.call(path, put).await {
            Err(ArchiveError::Missing(object)) => {
                let why = "it does not have the object that it was given; does the bucket exist?".to_owned();
                Err(ArchiveError::Store { object, why })
            }
            stored => stored.map(|size| size == Some(bytes)),
        }
    }

    pub fn get<'a>(&'a self, path: &'a str) -> BoxFuture<'a, ArchiveResult<Bytes>> {
        Box::pin(async move {
            if let Some(reader) = &self.reader {
                return self.patiently(|| reader.get(path)).await;
            }
            let get = async |client: Arc<dyn ObjectStore>, place: Path| match client.get(&place).await? {
                found if found.meta.size > OBJECT_LIMIT_BYTES => Ok(None),
                found => found.bytes().await.map(Some),
            };
            self.patiently(|| self.call(path, get))
                .await?
                .ok_or_else(|| ArchiveError::damaged(path, "it is larger than any object"))
        })
    }

    /// An object that is gone already is no error.
    pub(crate) fn delete(&self, paths: Vec<String>) -> BoxFuture<'_, ArchiveResult<()>> {
        Box::pin(async move {
            const AT_ONCE: usize = 8;
            let delete = |path: String| async move {
                let delete = async |client: Arc<dyn ObjectStore>, place: Path| client.delete(&place).await;
                match self.call(&path, delete).await {
                    Err(ArchiveError::Missing(_)) => Ok(()),
                    done => done,
                }
            };
            futures::stream::iter(paths).map(delete).buffer_unordered(AT_ONCE).try_collect().await
        })
    }

    /// Leaves an object by which other nodes can tell that they reach the same store.
    pub async fn leave_probe(&self, probe: Uuid) -> ArchiveResult<()> {
        // No restore could do without listing.
        self.list(PROBES).await?;
        self.create_as(PutKind::Bulk, &format!("{PROBES}/{probe}"), Bytes::new()).await.map(drop)
    }

    pub async fn find_probe(&self, probe: Uuid) -> ArchiveResult<()> {
        self.get(&format!("{PROBES}/{probe}")).await.map(drop)
    }

    pub async fn remove_probe(&self, probe: Uuid) -> ArchiveResult<()> {
        self.delete(vec![format!("{PROBES}/{probe}")]).await
    }

    /// The store's clock, as it dates an object in this folder.
    pub(crate) async fn time(&self, folder: &str) -> ArchiveResult<Moment> {
        let path = format!("{folder}/clock-{}", Uuid::new_v4());
        self.create(&path, Bytes::new()).await?;
        let found = self
            .call(&path, async |client: Arc<dyn ObjectStore>, place: Path| client.head(&place).await)
            .await?;
        self.delete(vec![path]).await.map(|()| found.last_modified)
    }
}

fn failure(path: &str, credentials: &StoreCredentials, error: object_store::Error) -> ArchiveError {
    if matches!(error, object_store::Error::NotFound { .. }) {
        return ArchiveError::Missing(path.to_owned());
    }
    match credentials.hidden_in(cause_of(&error)) {
        why if COLD_STORAGE.iter().any(|code| why.contains(code)) => {
            ArchiveError::damaged(path, "it was moved to cold storage")
        }
        why => ArchiveError::Store { object: path.to_owned(), why },
    }
}
