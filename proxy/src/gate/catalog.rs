//! Keeps a gate's [`KnownCatalog`] current: reads it when the gate opens and after DDL.

use super::definitions::{self, ReadResult};
use super::{Gate, OpenGate};
use crate::KnownCatalog;
use crate::pipe::simulated::run_blocking;
use quorate_model::Epoch;
use quorate_tasks::{Backoff, NextRun, Task, TaskResult, spawn_once_on, waiting};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio_util::task::AbortOnDropHandle;

/// Interval between checks for DDL that no session reported.
const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// Limits catalog reads to a tenth of the time.
const REST_FACTOR: u32 = 9;

/// Minimum pause between reads.
const MIN_REST: Duration = Duration::from_millis(20);

/// Pause after a failed read.
const AFTER_FAILURE: Duration = Duration::from_secs(5);

const MAX_EARLY_READS: usize = 4;

/// A read that began between a promotion and the opening of the gate.
pub(super) struct EarlyRead {
    term: Epoch,
    /// [`KnownCatalog::begin_reading`] at its start.
    since: u64,
    task: AbortOnDropHandle<ReadResult>,
}

/// Where early reads run: few at a time, so that they delay no promotion when a node takes over many databases, and on
/// the proxy's threads, so that a large catalog delays no Raft message.
pub(super) struct EarlyReaders {
    places: Arc<Semaphore>,
    runtime: Handle,
}

impl EarlyReaders {
    pub(super) fn on_this_runtime() -> EarlyReaders {
        EarlyReaders { places: Arc::new(Semaphore::new(MAX_EARLY_READS)), runtime: Handle::current() }
    }

    /// False if the read is left until the gate opens.
    pub(super) fn begin(&self, gate: &Gate, term: Epoch, socket: PathBuf, name: String) -> bool {
        let Some(since) = gate.catalog.begin_reading() else { return false };
        let Ok(place) = Arc::clone(&self.places).try_acquire_owned() else { return false };
        let task = spawn_once_on("proxy.read_catalog", &self.runtime, async move {
            let _place = place;
            definitions::read_if_changed(&socket, &name, None).await
        });
        *gate.early_read.lock() = Some(EarlyRead { term, since, task: AbortOnDropHandle::new(task) });
        true
    }
}

impl Gate {
    /// Keeps the catalog of database `name` current until this generation ends.
    pub(super) fn follow_catalog(self: &Arc<Self>, name: &str, passing: &OpenGate) {
        name.clone_into(&mut self.name.lock());
        if self.catalog.begin_generation(passing.generation) {
            // Between two terms, another primary may have run DDL.
            let early = self.early_read.lock().take().filter(|early| early.term == passing.epoch.term());
            let reader = CatalogReader {
                gate: Arc::clone(self),
                generation: passing.generation,
                socket: passing.socket.clone(),
                wake: self.catalog.wake.subscribe(),
                early,
                gate_changes: None,
                server_changes: None,
                rest: None,
                read_at: tokio::time::Instant::now(),
            };
            Task::new("proxy.read_catalog")
                .subject(self.database())
                .woken_by("DDL")
                .every(POLL_INTERVAL)
                .backoff(Backoff::new(AFTER_FAILURE, AFTER_FAILURE))
                .repeat(reader, |reader| Box::pin(reader.run()))
                .spawn();
        }
    }
}

/// Sessions lose little while only plain DDL runs, and a read among it would not be valid.
async fn wait_out_plain_ddl(catalog: &KnownCatalog) {
    let (mut changes, began) = (None, Instant::now());
    while catalog.presumed().basis.is_some()
        && changes.replace(catalog.current().0) != Some(catalog.current().0)
        && began.elapsed() < POLL_INTERVAL
    {
        tokio::time::sleep(MIN_REST).await;
    }
}

struct CatalogReader {
    gate: Arc<Gate>,
    generation: u64,
    socket: PathBuf,
    wake: watch::Receiver<u64>,
    early: Option<EarlyRead>,
    /// The gate's change count at the last valid read.
    gate_changes: Option<u64>,
    /// The server's change count at the last read.
    server_changes: Option<i64>,
    /// The pause that the last read asks for.
    rest: Option<Duration>,
    /// When the last read began.
    read_at: tokio::time::Instant,
}

impl CatalogReader {
    /// A run does its own waiting, because the pause depends on how long the last read took.
    async fn run(&mut self) -> TaskResult {
        let since = waiting("DDL", self.until_due()).await;
        let Some(since) = since else { return Ok(NextRun::Never) };
        let begun = Instant::now();
        self.read_at = tokio::time::Instant::now();
        let (server_changes, definitions) = match self.read(since).await {
            Ok(read) => read,
            Err(error) => {
                tracing::info!(database = %self.gate.database(), %error, "the catalog could not be read");
                // Sessions must not wait for the retry.
                self.gate.catalog.begun.send_replace(self.generation);
                // Behind a gate that is not open, the instance may have stopped.
                let is_open = self.gate.passes(self.generation);
                return if is_open { Err(error.into()) } else { Ok(NextRun::Within(AFTER_FAILURE)) };
            }
        };
        self.server_changes = Some(server_changes);
        self.rest = Some(MIN_REST);
        if let Some(definitions) = definitions {
            // Building a large catalog is slow, and sessions share this thread.
            let Some(new) = run_blocking(|| definitions.catalog()).await else {
                self.gate_changes = None;
                return Err("the catalog's definitions could not be analysed".into());
            };
            if self.gate.catalog.end_reading(since, self.generation, new) {
                self.gate_changes = Some(since);
                tracing::debug!(database = %self.gate.database(), took = ?begun.elapsed(), "the catalog was read");
            }
            self.rest = Some(MIN_REST.max(begun.elapsed() * REST_FACTOR));
        }
        Ok(NextRun::Within(Duration::ZERO))
    }

    /// Returns the gate's change count when a read is due, or `None` when the generation has ended.
    async fn until_due(&mut self) -> Option<u64> {
        let catalog = &self.gate.catalog;
        if let Some(rest) = self.rest.take() {
            tokio::time::sleep(rest).await;
            if catalog.begin_reading() == self.gate_changes {
                while tokio::time::timeout(POLL_INTERVAL, self.wake.changed()).await.is_err()
                    && self.gate.is_idle_since(self.read_at)
                {}
            }
        }
        loop {
            wait_out_plain_ddl(catalog).await;
            self.wake.mark_unchanged();
            if !self.gate.is_generation(self.generation) {
                return None;
            }
            if let Some(since) = catalog.begin_reading() {
                return Some(since);
            }
            // The sender lives as long as the gate, which is held here.
            let _ = self.wake.changed().await;
        }
    }

    async fn read(&mut self, since: u64) -> ReadResult {
        if let Some(early) = self.early.take().filter(|early| early.since == since)
            && let Ok(Ok(read)) = early.task.await
        {
            return Ok(read);
        }
        let known = self.server_changes.filter(|_| self.gate_changes == Some(since));
        let name = self.gate.name.lock().clone();
        definitions::read_if_changed(&self.socket, &name, known).await
    }
}
