//! An object store or a directory. No object is ever overwritten, and none counts as stored before the store shows it.

pub mod address;
mod clients;
mod credentials;

use crate::error::{ArchiveError, ArchiveResult, blocking};
use crate::names::Moment;
use address::StoreAddress;
use bytes::Bytes;
use credentials::StoreCredentials;
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// For a directory on a file server that hangs, and for a listing of millions. Requests have shorter limits.
const CALL_LIMIT: Duration = Duration::from_secs(900);
/// Above the largest content, stored without any gain.
const OBJECT_LIMIT_BYTES: u64 = 2 * crate::codec::CONTENT_LIMIT_BYTES as u64;

pub(crate) struct ListedFile {
    /// Below the folder that was listed.
    pub path: String,
    pub bytes: u64,
    pub stored: Moment,
}

type Connection = (StoreCredentials, Arc<dyn ObjectStore>);

pub struct ArchiveStore {
    address: StoreAddress,
    environment: Arc<BTreeMap<String, String>>,
    connection: Mutex<Option<Connection>>,
}

impl ArchiveStore {
    /// `environment` is where credentials are looked for, unless the address names a file.
    pub fn new(address: StoreAddress, environment: BTreeMap<String, String>) -> ArchiveStore {
        ArchiveStore { address, environment: Arc::new(environment), connection: Mutex::new(None) }
    }

    /// Reads the credentials each time, so that a renewed file needs no restart.
    async fn connect(&self) -> ArchiveResult<Connection> {
        let (address, environment) = (self.address.clone(), self.environment.clone());
        let former = self.connection.lock().clone();
        let connection = blocking(move || match (StoreCredentials::read(&address, &environment), former) {
            (Ok(found), Some(former)) if found == former.0 => Ok(former),
            (Ok(found), _) => clients::build(&address, &found).map(|client| (found, client)),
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
    }

    fn locate(&self, path: &str) -> Path {
        Path::from_iter(self.address.prefix.split('/').chain(path.split('/')))
    }

    async fn call<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        path: &str,
        work: impl FnOnce(Arc<dyn ObjectStore>, Path) -> F,
    ) -> ArchiveResult<T> {
        let failure = |why| ArchiveError::Store { object: path.to_owned(), why };
        let called = async {
            let (credentials, client) = self.connect().await?;
            work(client, self.locate(path)).await.map_err(|error| match error {
                object_store::Error::NotFound { .. } => ArchiveError::Missing(path.to_owned()),
                error => failure(credentials.hidden_in(error.to_string())),
            })
        };
        let answer = tokio::time::timeout(CALL_LIMIT, called).await;
        answer.unwrap_or_else(|_| Err(failure("no answer in time".to_owned())))
    }

    /// False if another object has that name: an earlier one, that of a put at the same time, or a part of this one.
    pub(crate) async fn create(&self, path: &str, content: Bytes) -> ArchiveResult<bool> {
        let (bytes, is_conditional) = (content.len() as u64, self.address.is_conditional);
        let put = async move |client: Arc<dyn ObjectStore>, place: Path| {
            if !is_conditional {
                match client.head(&place).await {
                    Err(object_store::Error::NotFound { .. }) => {}
                    there => return there.map(|_| None),
                }
            }
            let mode = if is_conditional { PutMode::Create } else { PutMode::Overwrite };
            let is_new = match client.put_opts(&place, content.into(), mode.into()).await {
                Err(object_store::Error::AlreadyExists { .. }) => false,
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

    pub(crate) async fn get(&self, path: &str) -> ArchiveResult<Bytes> {
        let get = async |client: Arc<dyn ObjectStore>, place: Path| match client.get(&place).await? {
            found if found.meta.size > OBJECT_LIMIT_BYTES => Ok(None),
            found => found.bytes().await.map(Some),
        };
        self.call(path, get).await?.ok_or_else(|| ArchiveError::damaged(path, "it is larger than any object"))
    }

    /// Everything below a folder, in no order.
    pub(crate) async fn list(&self, folder: &str) -> ArchiveResult<Vec<ListedFile>> {
        let list = async |client: Arc<dyn ObjectStore>, place: Path| {
            let start = format!("{place}/");
            let files = client.list(Some(&place)).try_filter_map(|file| {
                let (bytes, stored) = (file.size, file.last_modified);
                let path = file.location.as_ref().strip_prefix(&start).map(str::to_owned);
                std::future::ready(Ok(path.map(|path| ListedFile { path, bytes, stored })))
            });
            files.try_collect().await
        };
        self.call(folder, list).await
    }

    /// The names of the folders right below one, sorted.
    pub(crate) async fn folders(&self, folder: &str) -> ArchiveResult<Vec<String>> {
        let list =
            async |client: Arc<dyn ObjectStore>, place: Path| client.list_with_delimiter(Some(&place)).await;
        let found = self.call(folder, list).await?.common_prefixes;
        let mut names = Vec::from_iter(found.iter().filter_map(|path| path.filename().map(str::to_owned)));
        names.sort();
        Ok(names)
    }

    /// An object that is gone already is no error.
    pub(crate) async fn delete(&self, paths: Vec<String>) -> ArchiveResult<()> {
        const AT_ONCE: usize = 8;
        let delete = |path: String| async move {
            let delete = async |client: Arc<dyn ObjectStore>, place: Path| client.delete(&place).await;
            match self.call(&path, delete).await {
                Err(ArchiveError::Missing(_)) => Ok(()),
                done => done,
            }
        };
        futures::stream::iter(paths).map(delete).buffer_unordered(AT_ONCE).try_collect().await
    }

    /// The store's clock, as it dates an object in this folder.
    pub(crate) async fn time(&self, folder: &str) -> ArchiveResult<Moment> {
        let path = format!("{folder}/clock-{}", uuid::Uuid::new_v4());
        self.create(&path, Bytes::new()).await?;
        let found = self
            .call(&path, async |client: Arc<dyn ObjectStore>, place: Path| client.head(&place).await)
            .await?;
        self.delete(vec![path]).await.map(|()| found.last_modified)
    }
}
