//! The writer thread. Jobs become durable in order, and those that queue up share one transaction. The first
//! failure stops all writes, because the file's contents are then unknown (see [`super::Store::reopen`]).

use super::contents::DiskWrite;
use super::damage;
use super::disk::MapFile;
use super::error::DiskError;
use super::flush_times::FlushTimes;
use super::memory::MemoryDisk;
use crate::types::LogId;
use parking_lot::Mutex;
use quorate_tasks::{Task, TaskFuture, begin_run};
use std::io;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Duration, Instant};

/// Jobs that may wait; Raft itself waits for each append, so there are only ever a few.
const QUEUE_JOBS: usize = 256;
/// Jobs of one transaction.
const BATCH_JOBS: usize = 64;

struct Job {
    change: Option<DiskWrite>,
    done: JobCompletion,
}

/// How a job's completion is reported.
enum JobCompletion {
    Unreported,
    Reply(oneshot::Sender<io::Result<()>>),
    /// The file is closed first, and the thread ends.
    Closed(oneshot::Sender<()>),
}

#[derive(Clone)]
pub(crate) struct StoreWriter {
    jobs: mpsc::Sender<Job>,
    committed: Arc<Mutex<Option<LogId>>>,
    failure: watch::Sender<Option<String>>,
    flush_times: Arc<Mutex<FlushTimes>>,
}

impl StoreWriter {
    pub(crate) fn start(disk: MapFile) -> Result<StoreWriter, DiskError> {
        let (writer, queue) = StoreWriter::new();
        let writing = writer.run(Medium::File(disk), queue);
        // A dedicated thread, so that a slow flush blocks no task.
        let thread = std::thread::Builder::new().name("map-log".to_owned());
        thread.spawn(move || futures::executor::block_on(writing.into_future()))?;
        Ok(writer)
    }

    /// Must be called on a runtime.
    pub(crate) fn start_in_memory(disk: MemoryDisk) -> StoreWriter {
        let (writer, queue) = StoreWriter::new();
        writer.run(Medium::Memory(disk), queue).spawn();
        writer
    }

    fn new() -> (StoreWriter, mpsc::Receiver<Job>) {
        let (jobs, queue) = mpsc::channel(QUEUE_JOBS);
        let (committed, failure, flush_times) = Default::default();
        (StoreWriter { jobs, committed, failure, flush_times }, queue)
    }

    /// The task holds no sender, so it ends with the last writer.
    fn run(&self, disk: Medium, queue: mpsc::Receiver<Job>) -> TaskFuture {
        let writing =
            run(disk, queue, self.committed.clone(), self.failure.clone(), self.flush_times.clone());
        Task::new("map.write_log").woken_by("write").critical_until_done(writing)
    }

    /// How long the latest transactions took. A slow one counts half as much after each further one.
    pub(crate) fn commit_time(&self) -> Duration {
        self.flush_times.lock().fading_peak
    }

    pub(crate) fn flush_wait(&self) -> Duration {
        self.flush_times.lock().wait(Instant::now())
    }

    /// Writes, and returns when it is durable.
    pub(crate) async fn write(&self, change: DiskWrite) -> io::Result<()> {
        let (reply, done) = oneshot::channel();
        let job = Job { change: Some(change), done: JobCompletion::Reply(reply) };
        self.jobs.send(job).await.map_err(|_| closed())?;
        done.await.unwrap_or_else(|_| Err(closed()))
    }

    /// Queues a write in order, without waiting for it.
    pub(crate) async fn write_later(&self, change: DiskWrite) -> io::Result<()> {
        let job = Job { change: Some(change), done: JobCompletion::Unreported };
        self.jobs.send(job).await.map_err(|_| closed())
    }

    /// Returns the reason once a write has failed.
    pub(crate) async fn failed(&self) -> String {
        let mut failure = self.failure.subscribe();
        failure.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone()).unwrap_or_default()
    }

    /// Stored with the next transaction. It only speeds up a restart.
    pub(crate) fn note_committed(&self, committed: Option<LogId>) {
        *self.committed.lock() = committed;
    }

    /// Returns when everything is written and the file is closed.
    pub(crate) async fn close(&self) {
        let (reply, done) = oneshot::channel();
        if self.jobs.send(Job { change: None, done: JobCompletion::Closed(reply) }).await.is_ok() {
            let _ = done.await;
        }
    }
}

impl JobCompletion {
    fn notify(self, result: io::Result<()>) {
        match self {
            JobCompletion::Unreported | JobCompletion::Closed(_) => {}
            // The caller may have been cancelled.
            JobCompletion::Reply(reply) => drop(reply.send(result)),
        }
    }
}

enum Medium {
    File(MapFile),
    Memory(MemoryDisk),
}

impl Medium {
    async fn commit(&self, changes: impl IntoIterator<Item = &DiskWrite>) -> Result<(), DiskError> {
        match self {
            // Damage is repaired by rewriting the file, so it must not end this critical task.
            Medium::File(disk) => damage::catch_panic(|| disk.commit(changes)),
            Medium::Memory(disk) => disk.commit(changes).await,
        }
    }

    /// redb also writes when it closes a file, and may meet damage then.
    fn close(self) {
        if let Medium::File(file) = self {
            let _ = damage::catch_panic(|| {
                drop(file);
                Ok(())
            });
        }
    }
}

fn closed() -> io::Error {
    io::Error::other("the map's log is closed")
}

async fn run(
    disk: Medium,
    mut queue: mpsc::Receiver<Job>,
    committed: Arc<Mutex<Option<LogId>>>,
    failure: watch::Sender<Option<String>>,
    flush_times: Arc<Mutex<FlushTimes>>,
) {
    let mut failed: Option<String> = None;
    while let Some(first) = queue.recv().await {
        let round = begin_run();
        let mut jobs = vec![first];
        while jobs.len() < BATCH_JOBS {
            let Ok(job) = queue.try_recv() else { break };
            jobs.push(job);
        }
        let latest = committed.lock().take().map(DiskWrite::Committed);
        let changes = jobs.iter().filter_map(|job| job.change.as_ref()).chain(latest.as_ref());
        flush_times.lock().begin(Instant::now());
        if failed.is_none()
            && let Err(error) = disk.commit(changes).await
        {
            tracing::error!(%error, "cannot write the map's log");
            failed = Some(error.to_string());
            failure.send_replace(failed.clone());
        }
        flush_times.lock().end(Instant::now());
        let mut closing = None;
        for job in jobs {
            match job.done {
                JobCompletion::Closed(reply) => closing = Some(reply),
                done => done.notify(failed.clone().map_or(Ok(()), |reason| Err(io::Error::other(reason)))),
            }
        }
        if let Some(reason) = &failed {
            round.fail(reason);
        }
        if let Some(reply) = closing {
            disk.close();
            let _ = reply.send(());
            return;
        }
    }
    disk.close();
}
