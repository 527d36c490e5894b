//! Opens the owner's archive in the following region, and seeds replicas from it.

use crate::context::{FollowingReplica, GeoNode};
use crate::link::{CallFailure, QUICK};
use crate::replica_task;
use crate::sender::counter_of;
use crate::wire::{
    ArchiveOffer, DatabaseCall, DatabaseResponse, GetArchiveObject, GetArchiveOffer, ListArchiveFolder,
    RegionRequest,
};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_archive::archive::Archive;
use quorate_archive::branch::Branch;
use quorate_archive::codec;
use quorate_archive::error::{ArchiveError, ArchiveResult};
use quorate_archive::keys::Keyring;
use quorate_archive::names::moment;
use quorate_archive::planner::{RestoreTarget, plan};
use quorate_archive::restore::{Restore, RestoreProgress};
use quorate_archive::store::{ArchiveStore, ListedFile, StoreReader};
use quorate_model::backups::settings::NONE;
use quorate_model::{CopyProgress, Database, DatabaseId, PartitionMap, ServerId, SettingOwner, settings};
use quorate_reconfig_agent::instance::{Instance, RegionSeeder};
use quorate_tasks::{Backoff, waiting};
use quorate_transport::Request;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// For the owner's store to give a pack, or the listing of weeks of WAL.
const OBJECT_LIMIT: Duration = Duration::from_secs(600);
/// A seed of hours must not begin again for a cut of minutes.
const SEED_PATIENCE: Duration = Duration::from_secs(1_800);
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(4);
/// The databases on the disk keep this share of it.
pub const RESERVE_PERCENT: u64 = 3;

/// A database in its owner's region.
#[derive(Clone)]
pub struct RemoteDatabase {
    pub node: Arc<GeoNode>,
    pub region: String,
    pub id: String,
    pub server: ServerId,
}

impl RemoteDatabase {
    /// `None` unless another region owns it.
    pub fn of(node: &Arc<GeoNode>, map: &PartitionMap, database: DatabaseId) -> Option<RemoteDatabase> {
        let database: &Database = map.databases.get(&database).filter(|database| database.is_following())?;
        let (region, id) = (map.geo_of(database)?.region.clone(), map.geo_id(database));
        Some(RemoteDatabase { node: node.clone(), region, id, server: database.server })
    }

    pub fn request(&self, call: DatabaseCall) -> RegionRequest {
        RegionRequest::Database { id: self.id.clone(), call }
    }

    pub async fn ask<R: Request<Protocol = DatabaseCall>>(
        &self,
        request: R,
        deadline: Duration,
    ) -> Result<R::Reply, CallFailure> {
        self.ask_with(request, &[], deadline).await
    }

    /// Sends `bytes` behind the request.
    pub async fn ask_with<R: Request<Protocol = DatabaseCall>>(
        &self,
        request: R,
        bytes: &[u8],
        deadline: Duration,
    ) -> Result<R::Reply, CallFailure> {
        let request = self.request(request.into_message());
        let (head, bytes) = self.node.link.call_with(&self.region, (&request, bytes), deadline).await?;
        let response = DatabaseResponse::from_parts(head, bytes).ok_or_else(CallFailure::unexpected)?;
        R::read_reply(response).map_err(|_| CallFailure::unexpected())
    }

    pub async fn offer(&self) -> Result<ArchiveOffer, CallFailure> {
        self.ask(GetArchiveOffer, QUICK).await
    }

    /// This region's own operator says which store it may reach, never the owner.
    pub fn near_store(&self) -> Option<Arc<ArchiveStore>> {
        let map = self.node.map();
        let named = Some(map.setting(SettingOwner::Cluster, &settings::GEO_ARCHIVE).text)
            .filter(|address| address != NONE);
        let address = named.as_deref().or(map.policy_over(None, Some(self.server)).address)?;
        self.node.parts.backups.store(address).ok()
    }

    /// `None` if only the store was to be read, and this region cannot.
    pub async fn open(
        &self,
        offer: &ArchiveOffer,
        has_link: bool,
        patience: Duration,
    ) -> ArchiveResult<Option<OpenArchive>> {
        let keys = offer.keys.as_deref().map(Keyring::parse).transpose()?;
        let mut direct = None;
        if let Some(store) = self.near_store() {
            let archive = Archive::new(store.clone(), offer.folder.clone());
            direct = matches!(timeout(QUICK, archive.open(&offer.branch, keys.clone())).await, Ok(Ok(_)))
                .then_some(store);
        }
        if direct.is_none() && !has_link {
            return Ok(None);
        }
        let reader = Arc::new(RegionStore { database: self.clone(), direct: Mutex::new(direct), has_link });
        let archive = |patience| {
            Archive::new(
                Arc::new(ArchiveStore::read_by(reader.clone()).with_patience(patience)),
                offer.folder.clone(),
            )
        };
        // An archive that has just begun may lack its first file.
        let branch = archive(Duration::ZERO).open(&offer.branch, keys.clone()).await?;
        let branch = if patience.is_zero() {
            branch
        } else {
            archive(patience).open(&offer.branch, keys.clone()).await?
        };
        Ok(Some(OpenArchive { archive: archive(Duration::ZERO), branch, keys }))
    }
}

pub struct OpenArchive {
    pub archive: Archive,
    pub branch: Branch,
    pub keys: Option<Keyring>,
}

/// Reads the store itself until that fails, and then through the link.
struct RegionStore {
    database: RemoteDatabase,
    direct: Mutex<Option<Arc<ArchiveStore>>>,
    has_link: bool,
}

impl RegionStore {
    /// `Ok(None)`: the link is to be asked. A copy of the store may not have the object yet.
    fn unless_failed<T>(&self, read: ArchiveResult<T>) -> ArchiveResult<Option<T>> {
        match read {
            Err(error) if self.has_link => {
                self.direct.lock().take_if(|_| !error.is_loss());
                Ok(None)
            }
            read => read.map(Some),
        }
    }

    async fn by_link(
        &self,
        object: &str,
        call: impl Request<Protocol = DatabaseCall, Reply = Option<Bytes>>,
    ) -> ArchiveResult<Bytes> {
        match self.database.ask(call, OBJECT_LIMIT).await {
            Ok(Some(bytes)) => Ok(bytes),
            // After a refusal the owner writes another archive, so waiting would not help.
            Ok(None) | Err(CallFailure::Refused(_)) => Err(ArchiveError::Missing(object.to_owned())),
            Err(failure) => Err(ArchiveError::Store { object: object.to_owned(), why: failure.to_string() }),
        }
    }
}

impl StoreReader for RegionStore {
    fn get<'a>(&'a self, path: &'a str) -> BoxFuture<'a, ArchiveResult<Bytes>> {
        let get = async move {
            let direct = self.direct.lock().clone();
            let near = match direct {
                Some(store) => self.unless_failed(store.get(path).await)?,
                None => None,
            };
            let bytes = match near {
                Some(bytes) => bytes,
                None => self.by_link(path, GetArchiveObject { path: path.to_owned() }).await?,
            };
            (self.database.node.parts.count)(self.database.server, counter_of(path), bytes.len() as u64);
            Ok(bytes)
        };
        get.boxed()
    }

    fn list<'a>(
        &'a self,
        folder: &'a str,
        after: Option<&'a str>,
    ) -> BoxFuture<'a, ArchiveResult<Vec<ListedFile>>> {
        let list = async move {
            let direct = self.direct.lock().clone();
            if let Some(store) = direct
                && let Some(files) =
                    self.unless_failed(store.list_as(folder, after, usize::MAX, Some).await)?
            {
                return Ok(files);
            }
            let call = ListArchiveFolder { folder: folder.to_owned(), after: after.map(str::to_owned) };
            let text = codec::decode(folder, &self.by_link(folder, call).await?, None)?;
            let unreadable = |_| ArchiveError::Store {
                object: folder.to_owned(),
                why: "its listing cannot be read".to_owned(),
            };
            let rows: Vec<(String, u64, i64)> = serde_json::from_slice(&text).map_err(unreadable)?;
            Ok(rows
                .into_iter()
                .map(|(path, bytes, stored)| ListedFile { path, bytes, stored: moment(stored) })
                .collect())
        };
        list.boxed()
    }
}

pub struct ArchiveSeeder(pub Arc<GeoNode>);

#[async_trait::async_trait]
impl RegionSeeder for ArchiveSeeder {
    async fn lay_out(
        &self,
        instance: &Instance,
        data: &Path,
        progress: &watch::Sender<CopyProgress>,
    ) -> Result<(), String> {
        let (node, instance, data, progress) =
            (self.0.clone(), instance.clone(), data.to_owned(), progress.clone());
        let replica = instance.replica();
        let seed = async move {
            let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE).seeded(instance.replica());
            loop {
                let map = node.map();
                // The agent stops this when it sees the same.
                if let Some(remote) = RemoteDatabase::of(&node, &map, instance.database()) {
                    let state = node.replica_state(&map.databases[&instance.database()], instance.replica());
                    // A replica that has lost its data holds nothing of what it had.
                    let trouble = state.wal.lock().trouble.take();
                    *state.wal.lock() = Default::default();
                    state.wal.lock().trouble = trouble;
                    let result = lay_out(&remote, &instance, &state, &data, &progress).await;
                    state.wal.lock().trouble = result.as_ref().err().and_then(SeedFailure::trouble);
                    match result {
                        Ok(()) => return Ok(()),
                        Err(SeedFailure::Archive(
                            error @ (ArchiveError::NoRoom { .. } | ArchiveError::File { .. }),
                        )) => {
                            return Err(error.to_string());
                        }
                        Err(_) => {}
                    }
                }
                waiting("the other region", backoff.wait()).await;
            }
        };
        let seeded = replica_task::run("geo.seed", replica, &self.0.runtime, seed.boxed()).await;
        seeded.unwrap_or_else(|| Err("the seeding was interrupted".to_owned()))
    }
}

enum SeedFailure {
    /// Its first base backup is under way.
    NoBase,
    Link(CallFailure),
    Archive(ArchiveError),
}

impl From<ArchiveError> for SeedFailure {
    fn from(error: ArchiveError) -> SeedFailure {
        SeedFailure::Archive(error)
    }
}

impl SeedFailure {
    fn trouble(&self) -> Option<String> {
        match self {
            SeedFailure::NoBase => None,
            SeedFailure::Link(failure) => Some(failure.to_string()),
            SeedFailure::Archive(error) => Some(error.to_string()),
        }
    }
}

async fn lay_out(
    remote: &RemoteDatabase,
    instance: &Instance,
    state: &FollowingReplica,
    data: &Path,
    progress: &watch::Sender<CopyProgress>,
) -> Result<(), SeedFailure> {
    let offer = remote.offer().await.map_err(SeedFailure::Link)?;
    let open = match waiting("the other region", remote.open(&offer, true, SEED_PATIENCE)).await {
        Err(ArchiveError::Missing(_)) => None,
        open => open?,
    };
    let branch = open.ok_or(SeedFailure::NoBase)?.branch;
    state.wal.lock().trouble = None;
    let _place = remote.node.parts.agent.place_for_seed(instance.replica()).await;
    let catalogue = branch.catalogue_for(&RestoreTarget::Latest).await?;
    quorate_tasks::progress();
    // No gap follows it.
    let end = catalogue.runs.last().and_then(|run| run.bases.iter().map(|base| base.end).max());
    let found = plan(&catalogue, &RestoreTarget::Lsn(end.ok_or(SeedFailure::NoBase)?))
        .map_err(|_| SeedFailure::NoBase)?;
    let map = remote.node.map();
    let rate = map
        .databases
        .get(&instance.database())
        .and_then(|database| map.limit_setting(database, &settings::COPY_RATE));
    let restore = Restore::prepare(branch, catalogue, found).await?.with_rate(rate);
    let (needed, _) = restore.base_bytes().await?;
    if let Some(free) = remote.node.parts.backups.free_bytes(RESERVE_PERCENT).filter(|free| *free < needed) {
        return Err(ArchiveError::NoRoom { needed, free }.into());
    }
    let (written, began) = (watch::Sender::<RestoreProgress>::default(), Instant::now());
    let mut seen = written.subscribe();
    let tell = async {
        while seen.changed().await.is_ok() {
            let RestoreProgress { total_bytes, written_bytes } = *seen.borrow_and_update();
            let elapsed_ms = began.elapsed().as_millis() as u64;
            progress.send_replace(CopyProgress { done_bytes: written_bytes, total_bytes, elapsed_ms });
            quorate_tasks::progress();
        }
        std::future::pending().await
    };
    tokio::select! { base = restore.lay_out(data, &written) => Ok(base.map(drop)?), never = tell => never }
}
