//! What the trail's tasks share on one node, and the task that writes its records.

use crate::event::AuditKind;
use crate::policy::{AuditLimits, keepers};
use crate::queue::AuditQueue;
use crate::store::AuditStore;
use parking_lot::Mutex;
use quorate_clock::unix_ms;
use quorate_model::{NodeId, PartitionMap};
use quorate_tasks::{Backoff, NextRun, Task, TaskFuture, TaskResult, run_blocking};
use quorate_transport::PeerNetwork;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

/// Repeated events are counted for this long.
const COUNTING_PERIOD: Duration = Duration::from_secs(60);
/// How often old segments are deleted and all copies compared, if nothing else happens.
pub const UPKEEP_PERIOD: Duration = Duration::from_secs(3_600);
pub const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Records that lack a copy for longer are a fault.
const MAX_DELAY: Duration = Duration::from_secs(30);

pub struct AuditParts {
    pub node_name: String,
    pub directory: PathBuf,
    pub peers: Arc<dyn PeerNetwork>,
    /// Returns the latest map that the node has, also without a majority.
    pub map: Box<dyn Fn() -> Arc<PartitionMap> + Send + Sync>,
    pub map_changes: watch::Receiver<Arc<PartitionMap>>,
}

/// How far this run's records have come, by their numbers.
#[derive(Default)]
pub struct AuditProgress {
    pub written: u64,
    /// Records up to this one are on a second node, if the cluster has one.
    pub copied: u64,
    /// The last record that each keeper has failed to take.
    pub failed: BTreeMap<NodeId, u64>,
    pub write_error: Option<String>,
}

pub struct AuditState {
    pub parts: AuditParts,
    pub queue: Mutex<AuditQueue>,
    pub progress: watch::Sender<AuditProgress>,
    pub has_work: Arc<Notify>,
    /// A record that lacked its copy when it was queued, and that time.
    awaited: Mutex<(u64, Instant)>,
    /// Opened at its first use, so that a failing disk does not keep the daemon from starting.
    store: Mutex<Option<AuditStore>>,
}

impl AuditState {
    pub fn new(parts: AuditParts) -> AuditState {
        AuditState {
            queue: Mutex::new(AuditQueue::new(parts.node_name.clone(), rand::random())),
            parts,
            progress: watch::Sender::new(AuditProgress::default()),
            has_work: Arc::default(),
            awaited: Mutex::new((0, Instant::now())),
            store: Mutex::new(None),
        }
    }

    pub fn limits(&self) -> AuditLimits {
        AuditLimits::of(&(self.parts.map)())
    }

    pub fn other_keepers(&self) -> BTreeSet<NodeId> {
        let mut nodes = keepers(&(self.parts.map)());
        nodes.remove(&self.parts.peers.me());
        nodes
    }

    /// Changes the queue, and wakes the writer if that has added records.
    pub fn enqueue<T>(&self, change: impl FnOnce(&mut AuditQueue) -> T) -> T {
        let copied = self.progress.borrow().copied;
        let mut queue = self.queue.lock();
        let before = queue.last_number;
        let result = change(&mut queue);
        if queue.last_number > before {
            let mut awaited = self.awaited.lock();
            if awaited.0 <= copied {
                *awaited = (queue.last_number, Instant::now());
            }
            self.has_work.notify_one();
        }
        result
    }

    /// Returns whether all records so far have reached the disk within the limit.
    pub async fn until_written(&self, limit: Duration) -> bool {
        let number = self.queue.lock().last_number;
        let mut progress = self.progress.subscribe();
        let settled = progress.wait_for(|now| now.written >= number || now.write_error.is_some());
        matches!(timeout(limit, settled).await, Ok(Ok(now)) if now.written >= number)
    }

    pub fn fault(&self) -> Option<String> {
        let number = self.queue.lock().last_number;
        let delay = self.awaited.lock().1.elapsed();
        let progress = self.progress.borrow();
        match &progress.write_error {
            Some(error) => Some(format!("its audit trail cannot be written: {error}")),
            None => (progress.copied < number && delay > MAX_DELAY)
                .then(|| format!("its audit records have reached no other node for {} s", delay.as_secs())),
        }
    }

    pub async fn with_store<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&mut AuditStore) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let state = self.clone();
        let working = run_blocking(move || {
            let mut slot = state.store.lock();
            let store = slot.take().map_or_else(|| AuditStore::open(&state.parts.directory), Ok)?;
            work(slot.insert(store))
        });
        working.await
    }

    pub fn note_write(&self, error: Option<&io::Error>) {
        self.progress.send_modify(|progress| {
            if let Some(error) = error.filter(|_| progress.write_error.is_none()) {
                tracing::warn!(%error, "the audit trail cannot be written");
            }
            progress.write_error = error.map(ToString::to_string);
        });
    }

    pub fn writer(self: Arc<Self>, stop: &CancellationToken) -> TaskFuture {
        Task::new("audit.write")
            .on_notify("record", self.has_work.clone())
            .every(UPKEEP_PERIOD)
            .backoff(Backoff::new(RETRY_PAUSE, RETRY_PAUSE))
            .until(stop)
            .repeat((self, None), |(state, period_end)| Box::pin(state.write(period_end)))
    }

    async fn write(self: &Arc<Self>, period_end: &mut Option<Instant>) -> TaskResult {
        if period_end.take_if(|end: &mut Instant| *end <= Instant::now()).is_some() {
            self.enqueue(|queue| queue.end_period(unix_ms()));
        }
        let state = self.clone();
        let written = self.with_store(move |store| state.write_waiting(store)).await;
        self.note_write(written.as_ref().err());
        let number = written?;
        let is_alone = self.other_keepers().is_empty();
        self.progress.send_modify(|progress| {
            progress.written = number;
            if is_alone {
                progress.copied = number;
            }
        });
        if self.queue.lock().is_counting() {
            period_end.get_or_insert(Instant::now() + COUNTING_PERIOD);
        }
        Ok(period_end.map_or(NextRun::OnTrigger, |end| NextRun::Within(end - Instant::now())))
    }

    /// Returns the number up to which all records are on the disk.
    fn write_waiting(&self, store: &mut AuditStore) -> io::Result<u64> {
        let limits = self.limits();
        let number = self.queue.lock().last_number;
        let written = AuditKind::ALL.into_iter().try_for_each(|kind| {
            let lines = Vec::from_iter(
                self.queue.lock().waiting.iter().filter(|line| line.event.kind == kind).cloned(),
            );
            let mut done = 0;
            while done < lines.len() {
                done += store.write(&lines[done..], limits)?;
                self.queue.lock().remove_written(kind, lines[done - 1].id.number);
            }
            io::Result::Ok(())
        });
        // Pruning may make room for a write that has failed.
        store.prune(limits, unix_ms())?;
        written.map(|()| number)
    }
}
