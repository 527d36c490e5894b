//! Gives an instance a point of an archive, for a restore or a proof, and tells how far it is.

use crate::context::{BackupNode, shortened};
use parking_lot::Mutex;
use quorate_archive::archive::Archive;
use quorate_archive::error::{ArchiveError, ArchiveResult};
use quorate_archive::names::BaseId;
use quorate_archive::planner::{RestoreTarget, plan};
use quorate_archive::restore::{Restore, RestoreProgress};
use quorate_archive::store::ArchiveStore;
use quorate_archive::store::address::{StoreAddress, StoreKind};
use quorate_clock::unix_ms;
use quorate_model::backups::{ArchiveLife, ArchivePlace, ArchiveRecord, RequestedJobKind, RestoreSpec};
use quorate_model::disk::Size;
use quorate_model::{BackupCommand, Command, CopyProgress, DatabaseId, Lsn, ReplicaId};
use quorate_reconfig_agent::agent::Restorer;
use quorate_reconfig_agent::instance::ArchivedCopy;
use quorate_tasks::{NextRun, Task, TaskResult, spawn_once_on};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::UnixListener;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

/// How long a restore waits for a store that fails. A proof can be made another time.
const STORE_PATIENCE: Duration = Duration::from_secs(600);
/// A secondary can copy the primary instead, so it waits only this long for a read.
const SECONDARY_CALL_LIMIT: Duration = Duration::from_secs(30);
/// A standby that replays nothing for this long is stuck.
const STALL_LIMIT: Duration = Duration::from_secs(1_800);
/// A secondary gives up sooner, because the whole restore waits for it and it can copy the primary instead.
const SECONDARY_STALL_LIMIT: Duration = Duration::from_secs(120);
const TELL_EVERY: Duration = Duration::from_secs(1);
/// The databases on the disk keep this share of it.
const RESTORE_RESERVE_PERCENT: u64 = 3;
const PROOF_RESERVE_PERCENT: u64 = 10;

pub struct NodeRestorer(pub Arc<BackupNode>);

/// What a proof wants to know afterwards.
#[derive(Clone, Debug, Default)]
pub struct CopyOutcome {
    pub base: Option<BaseId>,
    pub bytes: u64,
    /// The damage for which an older base backup was used.
    pub passed_over: Option<String>,
    pub replay: Option<(u64, Duration)>,
    /// The failure says nothing about the backup.
    pub is_inconclusive: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CopyPurpose {
    Primary { end: Lsn },
    Secondary { end: Lsn },
    Proof,
}

impl CopyPurpose {
    /// `None` for a proof, which goes as far as the log does.
    fn end(self) -> Option<Lsn> {
        match self {
            CopyPurpose::Primary { end } | CopyPurpose::Secondary { end } => Some(end),
            CopyPurpose::Proof => None,
        }
    }
}

struct CopyState {
    node: Arc<BackupNode>,
    purpose: CopyPurpose,
    place: ArchivePlace,
    branch: String,
    store: OnceLock<Arc<ArchiveStore>>,
    restore: OnceLock<Restore>,
    progress: Arc<Mutex<String>>,
    bytes: Mutex<CopyProgress>,
    outcome: Mutex<CopyOutcome>,
}

pub struct StoredCopy {
    state: Arc<CopyState>,
    runtime: Handle,
    _telling: Option<AbortOnDropHandle<()>>,
}

impl Restorer for NodeRestorer {
    fn copy_for(
        &self,
        database: DatabaseId,
        primary: ReplicaId,
        order: RestoreSpec,
    ) -> Arc<dyn ArchivedCopy> {
        let progress = Arc::new(Mutex::new("reading the archive".to_owned()));
        let purpose = CopyPurpose::Primary { end: order.end };
        let state = CopyState::new(self.0.clone(), purpose, order.source, order.branch, progress);
        let telling = Task::new("backup.report_restore")
            .subject(database)
            .every(TELL_EVERY)
            .repeat((state.clone(), String::new()), move |(state, told)| {
                Box::pin(tell(state, told, database, primary))
            })
            .spawn_on(&self.0.urgent);
        Arc::new(StoredCopy {
            state,
            runtime: self.0.urgent.clone(),
            _telling: Some(AbortOnDropHandle::new(telling)),
        })
    }

    /// An object store may be far away and charge for each download, so only the primary's node reads one.
    fn copy_for_secondary(&self, order: &RestoreSpec) -> Option<Arc<dyn ArchivedCopy>> {
        let StoreKind::Directory(_) = order.source.address.parse::<StoreAddress>().ok()?.kind else {
            return None;
        };
        let RestoreSpec { source, branch, end, .. } = order.clone();
        let state =
            CopyState::new(self.0.clone(), CopyPurpose::Secondary { end }, source, branch, Arc::default());
        Some(Arc::new(StoredCopy { state, runtime: self.0.urgent.clone(), _telling: None }))
    }
}

/// Makes the progress the step of the operation.
async fn tell(state: &CopyState, told: &mut String, database: DatabaseId, primary: ReplicaId) -> TaskResult {
    let trouble = state.store.get().and_then(|store| store.trouble());
    let text =
        trouble.map_or_else(|| state.progress.lock().clone(), |why| shortened(&format!("waiting: {why}")));
    if text != *told {
        let command = BackupCommand::Progress { database, primary, text: text.clone(), now_ms: unix_ms() };
        if let Err(error) = state.node.parts.map.propose(Command::Backup(command)).await {
            return error.retry_within(TELL_EVERY);
        }
        *told = text;
    }
    Ok(NextRun::OnTrigger)
}

impl StoredCopy {
    pub fn for_proof(
        node: Arc<BackupNode>,
        place: ArchivePlace,
        branch: String,
        progress: Arc<Mutex<String>>,
    ) -> StoredCopy {
        let runtime = node.patient.clone();
        let state = CopyState::new(node, CopyPurpose::Proof, place, branch, progress);
        StoredCopy { state, runtime, _telling: None }
    }

    pub fn outcome(&self) -> CopyOutcome {
        self.state.outcome.lock().clone()
    }

    async fn apart(
        &self,
        work: impl Future<Output = ArchiveResult<()>> + Send + 'static,
    ) -> Result<(), String> {
        let result = AbortOnDropHandle::new(spawn_once_on("backup.restore", &self.runtime, work))
            .await
            .map_err(|error| error.to_string())?;
        let is_damaged = result
            .as_ref()
            .map_or_else(ArchiveError::is_unreadable, |()| self.outcome().passed_over.is_some());
        if is_damaged && matches!(self.state.purpose, CopyPurpose::Primary { .. }) {
            self.state.ask_for_proof().await;
        }
        result.map_err(|error| {
            self.state.outcome.lock().is_inconclusive = !error.is_unreadable();
            shortened(&error.to_string())
        })
    }
}

#[async_trait::async_trait]
impl ArchivedCopy for StoredCopy {
    async fn lay_out(&self, data: &Path) -> Result<(), String> {
        let (state, data) = (self.state.clone(), data.to_owned());
        self.apart(async move { state.lay_out(&data).await }).await
    }

    async fn feed(&self, listener: UnixListener) -> Result<(), String> {
        let state = self.state.clone();
        self.apart(async move { state.feed(listener).await }).await
    }

    fn progress(&self) -> CopyProgress {
        *self.state.bytes.lock()
    }
}

impl CopyState {
    fn new(
        node: Arc<BackupNode>,
        purpose: CopyPurpose,
        place: ArchivePlace,
        branch: String,
        progress: Arc<Mutex<String>>,
    ) -> Arc<CopyState> {
        let (store, restore, bytes, outcome) = Default::default();
        Arc::new(CopyState { node, purpose, place, branch, store, restore, progress, bytes, outcome })
    }

    /// A proof tells of the damage that a restore has met, and has a new base backup taken.
    async fn ask_for_proof(&self) {
        let map = self.node.map();
        let is_source = |record: &&ArchiveRecord| {
            record.life == ArchiveLife::Written && record.place.folder == self.place.folder
        };
        if let Some(id) = map.backups.all().find(is_source).map(|record| record.id) {
            let _ = self.node.propose(BackupCommand::Ask(id, RequestedJobKind::Proof), None).await;
        }
    }

    fn is_proof(&self) -> bool {
        self.purpose == CopyPurpose::Proof
    }

    fn say(&self, text: String) {
        *self.progress.lock() = if self.is_proof() { format!("restore test: {text}") } else { text };
    }

    async fn prepare(&self) -> ArchiveResult<Restore> {
        let store = self.node.new_store(&self.place.address)?.marked();
        let store = Arc::new(match self.purpose {
            CopyPurpose::Primary { .. } => store.with_patience(STORE_PATIENCE),
            CopyPurpose::Secondary { .. } => store.with_call_limit(SECONDARY_CALL_LIMIT),
            CopyPurpose::Proof => store,
        });
        let archive = Archive::new(self.store.get_or_init(|| store).clone(), self.place.folder.clone());
        let branch = archive.open(&self.branch, self.node.keys_of(&self.place)?).await?;
        let end = self.purpose.end();
        let catalogue = branch.catalogue_for(&end.map_or(RestoreTarget::Latest, RestoreTarget::Lsn)).await?;
        let end = end.or(catalogue.runs.last().map(|run| run.range.end)).unwrap_or_default();
        let found = plan(&catalogue, &RestoreTarget::Lsn(end));
        let found = found.map_err(|refusal| ArchiveError::Damaged {
            object: self.place.folder.clone(),
            why: refusal.to_string(),
        })?;
        Restore::prepare(branch, catalogue, found).await
    }

    /// The standby may receive all of the log before it replays any.
    fn check_room(&self, needed: u64) -> ArchiveResult<()> {
        let percent = if self.is_proof() { PROOF_RESERVE_PERCENT } else { RESTORE_RESERVE_PERCENT };
        match crate::Backups(self.node.clone()).free_bytes(percent) {
            Some(free) if free < needed => Err(ArchiveError::NoRoom { needed, free }),
            _ => Ok(()),
        }
    }

    async fn lay_out(&self, data: &Path) -> ArchiveResult<()> {
        let prepared = self.prepare().await?;
        let restore = self.restore.get_or_init(|| prepared);
        let (planned, (bytes, _)) = (restore.plan().base, restore.base_bytes().await?);
        let with_wal = bytes + restore.end.since(restore.plan().log.start);
        self.check_room(with_wal)?;
        self.bytes.lock().total_bytes = with_wal;
        let progress = watch::Sender::<RestoreProgress>::default();
        let mut seen = progress.subscribe();
        let tell = async {
            while seen.changed().await.is_ok() {
                let RestoreProgress { total_bytes, written_bytes } = *seen.borrow_and_update();
                self.bytes.lock().done_bytes = written_bytes;
                self.say(format!(
                    "fetching the base backup: {} of {}",
                    Size(written_bytes),
                    Size(total_bytes)
                ));
            }
            std::future::pending().await
        };
        let base = tokio::select! { base = restore.lay_out(data, &progress) => base?, never = tell => never };
        let passed_over =
            (base != planned).then(|| format!("the base backup of {} is damaged", planned.finished));
        *self.outcome.lock() = CopyOutcome { base: Some(base), bytes, passed_over, ..CopyOutcome::default() };
        Ok(())
    }

    async fn feed(&self, listener: UnixListener) -> ArchiveResult<()> {
        let stuck = || ArchiveError::Source("its replay makes no progress".to_owned());
        let (restore, base) = self.restore.get().zip(self.outcome.lock().base).ok_or_else(stuck)?;
        let (mut replayed, began, total) =
            (restore.replayed.subscribe(), Instant::now(), restore.end.since(base.start));
        let base_bytes = self.outcome.lock().bytes;
        let stall_limit = match self.purpose {
            CopyPurpose::Secondary { .. } => SECONDARY_STALL_LIMIT,
            CopyPurpose::Primary { .. } | CopyPurpose::Proof => STALL_LIMIT,
        };
        let follow = async {
            let mut reached = base.start;
            while reached < restore.end {
                // Replay makes the data grow.
                self.check_room(1)?;
                self.bytes.lock().done_bytes = base_bytes + reached.since(base.start);
                self.say(format!(
                    "replaying the WAL: {} of {}",
                    Size(reached.since(base.start)),
                    Size(total)
                ));
                let further = timeout(stall_limit, replayed.wait_for(|now| *now > reached)).await;
                reached = *further.ok().and_then(Result::ok).ok_or_else(stuck)?;
            }
            Ok::<_, ArchiveError>(())
        };
        tokio::select! { followed = follow => followed?, error = restore.serve(&listener) => return Err(error) }
        self.outcome.lock().replay = Some((total, began.elapsed()));
        self.say(if self.is_proof() { "checking the copy" } else { "flushing the first replica" }.to_owned());
        Ok(())
    }
}
