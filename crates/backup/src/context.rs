//! What the parts of this crate share.

use crate::assignment::Assignments;
use parking_lot::Mutex;
use quorate_archive::archive::Archive;
use quorate_archive::base::LeftoverPacks;
use quorate_archive::error::ArchiveResult;
use quorate_archive::keys::Keyring;
use quorate_archive::prune::PackCache;
use quorate_archive::store::ArchiveStore;
use quorate_clock::unix_ms;
use quorate_model::backups::{ArchiveId, ArchiveNote, ArchivePlace};
use quorate_model::{
    BackupCommand, Command, Database, DatabaseId, Epoch, Event, EventKind, Lsn, PartitionMap, ReplicaId,
    Timeline,
};
use quorate_partition_map::MapHandle;
use quorate_reconfig_agent::agent::{Agent, DiskMonitor};
use quorate_reconfig_agent::instance::Instance;
use quorate_transport::Peers;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

/// Of the threads that take base backups and run proofs.
const PATIENT_NICENESS: i32 = 10;
/// Of an error in the map.
const MAX_ERROR_CHARS: usize = 400;

pub struct BackupParts {
    pub map: MapHandle,
    pub peers: Arc<Peers>,
    pub agent: Agent,
    pub disks: Arc<DiskMonitor>,
    pub replicas_dir: PathBuf,
    /// The secrets that all nodes share, the one in use first.
    pub cluster_keys: watch::Receiver<Vec<[u8; 32]>>,
    /// Where stores look for credentials.
    pub environment: BTreeMap<String, String>,
}

/// A replica of an archived database on this node.
pub struct KeptReplica {
    pub instance: Instance,
    pub roster: Mutex<Assignments>,
    /// Triggers the shipper.
    pub wake: Arc<Notify>,
    /// The shipper's next step asks the primary, even if it knows of no work.
    pub must_ask: AtomicBool,
    /// Triggers the upkeep of the archive's slot.
    pub upkeep: Arc<Notify>,
    pub packs: PackCache,
    pub leftovers: LeftoverPacks,
}

impl KeptReplica {
    /// Makes a standby ask its primary at once.
    pub fn ask_now(&self) {
        self.must_ask.store(true, Ordering::SeqCst);
        self.wake.notify_one();
    }
}

/// How much of the owner's WAL a copy has flushed.
#[derive(Clone, Copy, Debug)]
pub struct CopyPosition {
    pub timeline: Timeline,
    pub flushed: Lsn,
    /// The copy has every commit that was acknowledged by then, on the owner's clock. 0 if that is unknown.
    pub whole_until_ms: u64,
}

pub type CopyPositions = Box<dyn Fn(&Database, ReplicaId) -> Option<CopyPosition> + Send + Sync>;

/// Which runtime's threads a store's connections run on.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StoreLane {
    Urgent,
    Patient,
}

pub struct BackupNode {
    pub parts: BackupParts,
    pub replicas: Mutex<BTreeMap<ReplicaId, Arc<KeptReplica>>>,
    pub copy_positions: OnceLock<CopyPositions>,
    stores: Mutex<BTreeMap<(String, StoreLane), Weak<ArchiveStore>>>,
    /// For the log and for restores. Neither may delay the control plane.
    pub urgent: Handle,
    /// For what can wait for the databases' own work.
    pub patient: Handle,
    pub stop: CancellationToken,
}

/// A runtime that lasts as long as the process: its tasks end by the daemon's token, and proofs clean up after that.
fn runtime(name: &str, niceness: Option<i32>) -> io::Result<Handle> {
    let usual = rustix::process::getpriority_process(Some(rustix::process::getpid()))?;
    let mut builder = quorate_tasks::runtime_builder(name);
    builder.worker_threads(2).on_thread_start(move || {
        let _ = rustix::process::setpriority_process(None, niceness.unwrap_or(usual).max(usual));
        if niceness.is_some() {
            quorate_clock::background::begin_thread();
        }
    });
    Ok(Box::leak(Box::new(builder.build()?)).handle().clone())
}

impl BackupNode {
    pub fn new(parts: BackupParts, stop: CancellationToken) -> io::Result<BackupNode> {
        Ok(BackupNode {
            parts,
            replicas: Mutex::default(),
            copy_positions: OnceLock::new(),
            stores: Mutex::default(),
            urgent: runtime("archive", None)?,
            patient: runtime("backup", Some(PATIENT_NICENESS))?,
            stop,
        })
    }

    pub fn map(&self) -> Arc<PartitionMap> {
        self.parts.map.last_known()
    }

    pub fn new_store(&self, address: &str) -> ArchiveResult<ArchiveStore> {
        Ok(ArchiveStore::new(address.parse()?, self.parts.environment.clone()))
    }

    /// Shared with all others that use it now.
    pub fn store(&self, address: &str, lane: StoreLane) -> ArchiveResult<Arc<ArchiveStore>> {
        let (mut stores, key) = (self.stores.lock(), (address.to_owned(), lane));
        if let Some(store) = stores.get(&key).and_then(Weak::upgrade) {
            return Ok(store);
        }
        let store = Arc::new(self.new_store(address)?.marked());
        stores.retain(|_, store| store.strong_count() > 0);
        stores.insert(key, Arc::downgrade(&store));
        Ok(store)
    }

    /// They wrap for the cluster key that is in use, and open for every one that is accepted.
    pub fn cluster_keys(&self) -> ArchiveResult<Keyring> {
        Keyring::derived_from_all(self.parts.cluster_keys.borrow().iter().rev())
    }

    pub fn keys_of(&self, place: &ArchivePlace) -> ArchiveResult<Option<Keyring>> {
        place.keys.as_ref().map(|wrapped| self.cluster_keys()?.open(&place.folder, &wrapped.0)).transpose()
    }

    pub fn archive_at(&self, place: &ArchivePlace, lane: StoreLane) -> ArchiveResult<Archive> {
        Ok(Archive::new(self.store(&place.address, lane)?, place.folder.clone()))
    }

    /// The local replica that the map names as the database's primary, or as its lead copy.
    pub fn kept_primary(&self, database: DatabaseId) -> Option<Arc<KeptReplica>> {
        self.replicas.lock().get(&self.map().databases.get(&database)?.lead_replica()?).cloned()
    }

    /// Records a note, with an event if there is one to tell. This node's map then shows it.
    pub async fn note(
        &self,
        id: ArchiveId,
        note: ArchiveNote,
        event: Option<(EventKind, String)>,
    ) -> Result<(), String> {
        self.propose(BackupCommand::Note(id, note), event.map(|(kind, reason)| self.event(id, kind, &reason)))
            .await
    }

    pub fn event(&self, id: ArchiveId, kind: EventKind, reason: &str) -> Event {
        let map = self.map();
        let former = || map.backups.get(id).map(|record| format!("{}.{}", record.server, record.name));
        let target = map.databases.get(&id.database).map(|database| map.full_name(database));
        let target = target.or_else(former).unwrap_or_default();
        tracing::warn!(database = target, event = kind.name(), reason, "recorded");
        Event {
            id: 0,
            at_ms: unix_ms(),
            database: id.database,
            target,
            kind,
            epoch: Epoch::default(),
            reason: shortened(reason),
            reported_by: Some(self.parts.peers.me()),
            from: None,
            to: None,
            steps: Vec::new(),
        }
    }

    pub async fn propose(&self, command: BackupCommand, event: Option<Event>) -> Result<(), String> {
        let command = match (Command::Backup(command), event) {
            (command, Some(event)) => Command::WithEvent { command: Box::new(command), event },
            (command, None) => command,
        };
        self.parts.map.propose(command).await.map_err(|error| error.to_string())?;
        let _ = self.parts.map.read_barrier().await;
        Ok(())
    }
}

/// A store may answer with a whole page.
pub fn shortened(error: &str) -> String {
    let words = Vec::from_iter(error.split_whitespace()).join(" ");
    words.chars().take(MAX_ERROR_CHARS).chain(words.chars().nth(MAX_ERROR_CHARS).map(|_| '…')).collect()
}
