//! The gate of a secondary. It admits only reading sessions, and holds each request until the secondary has replayed a
//! *read index*: a WAL position that the primary's node has named after the request arrived
//! (safety:fresh-secondary-reads).
//!
//! All sessions share each round. A generation of the gate lasts as long as one stream of WAL.

use super::read_rounds::{ReadRounds, SecondaryStream};
use super::shared_checks::CheckTicket;
use super::{Gate, Inner, NotOpen, OpenGate, SessionPermit, State};
use crate::codec::gate_message::StreamEnd;
use crate::session_handle::SessionHandle;
use futures::future::BoxFuture;
use quorate_model::{DatabaseId, Epoch, Lsn, NodeId, ReplicaId};
use quorate_tasks::once;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// An index at the end of a WAL page may lie inside a record whose rest nothing flushes. After this wait the primary is
/// asked for a barrier.
const WAIT_BEFORE_BARRIER: Duration = Duration::from_millis(5);
/// The smallest size that PostgreSQL can be built with.
const WAL_PAGE_BYTES: u64 = 1024;
/// After a longer wait for replay the secondary is *behind*, and sessions between transactions leave it.
const REPLAY_PATIENCE: Duration = Duration::from_millis(50);
/// The secondary is also behind if the index takes this long. A busy primary's node would run the query no faster.
const INDEX_PATIENCE: Duration = Duration::from_secs(1);
const REFUSED_PAUSE: Duration = Duration::from_millis(20);
/// How often waiting sessions are woken to look at their own deadlines.
const WAKE_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) const NO_STREAM: &str = "the secondary no longer serves reads";
pub(crate) const IS_BEHIND: &str = "the secondary is behind its primary";

/// Asks a primary's node. The error says why there is no index.
pub(crate) type IndexSource =
    Box<dyn Fn(NodeId, ReadIndexRequest) -> BoxFuture<'static, Result<ReadIndex, String>> + Send + Sync>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadIndexRequest {
    pub database: DatabaseId,
    pub secondary: ReplicaId,
    pub term: Epoch,
    /// An earlier index that replay has not reached.
    pub stuck_at: Option<Lsn>,
    /// The last [`ReadIndex::catalog`] that the secondary has seen.
    pub catalog: Option<u64>,
    /// A request waits, and not only a login. That keeps the database awake.
    pub is_use: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadIndex {
    pub lsn: Lsn,
    /// Changes with DDL that may give statements new effects on their sessions. `None` while such DDL runs.
    pub catalog: Option<u64>,
    /// The custom variables that database objects may set, if `catalog` is news.
    pub variables: Vec<Box<[u8]>>,
}

impl Gate {
    /// Admits reading sessions to the secondary whose socket is in `socket`. Returns whether this has opened the gate.
    pub fn open_for_reading(&self, stream: SecondaryStream, socket: &Path) -> bool {
        let mut inner = self.inner.lock();
        let is_open =
            inner.reading.as_ref().is_some_and(|open| open.stream.replayed.same_channel(&stream.replayed));
        if is_open
            || !matches!(inner.state, State::Closed | State::Reading)
            || stream.term < inner.epoch.term()
        {
            return false;
        }
        self.end_reading(&mut inner);
        tracing::info!(database = %self.database, epoch = %stream.term, "gate open for reading");
        (inner.state, inner.epoch, inner.socket) = (State::Reading, stream.term, socket.to_owned());
        inner.reading = Some(Arc::new(ReadRounds::new(stream)));
        self.passing.store(inner.generation, Ordering::SeqCst);
        self.notify_sessions(inner);
        self.opened.notify_one();
        true
    }

    /// Closes a secondary's gate if its stream has ended. Returns the backends that have lost their sessions since the
    /// last call.
    pub fn close_for_reading(&self) -> Vec<i32> {
        let mut inner = self.inner.lock();
        if inner.reading.as_ref().is_some_and(|open| !open.has_stream()) {
            self.end_reading(&mut inner);
        }
        let pids = std::mem::take(&mut inner.former_readers);
        self.notify_sessions(inner);
        pids
    }

    /// Closes the gate if it is a secondary's.
    pub(super) fn end_reading(&self, inner: &mut Inner) {
        if inner.reading.take().is_some() {
            let pids = inner.sessions.values().filter_map(|slot| Some(slot.backend()?.pid));
            inner.former_readers.extend(Vec::from_iter(pids));
            inner.state = State::Closed;
            self.end(inner, StreamEnd::Lost, NO_STREAM);
        }
    }

    /// Whether the gate is open for reading sessions only.
    pub fn is_reading(&self) -> bool {
        self.inner.lock().state == State::Reading
    }

    pub(super) fn awaits_replay(&self) -> bool {
        self.inner.lock().reading.as_ref().is_some_and(|open| open.awaits_replay.load(Ordering::Relaxed))
    }

    /// Whether the gate is a secondary's, and its closing would cost a session a request, a transaction or other state.
    pub(crate) fn has_pinned_reader(&self) -> bool {
        let inner = self.inner.lock();
        inner.state == State::Reading && inner.sessions.values().any(|slot| slot.needs_backend())
    }

    /// Like [`Gate::passing`], but a secondary's gate counts too.
    pub(crate) fn serving(&self) -> Result<OpenGate, NotOpen> {
        let inner = self.inner.lock();
        if inner.state == State::Reading {
            return Ok(inner.open_gate());
        }
        drop(inner);
        self.passing()
    }

    /// Admits a reading session if the gate is a secondary's in the term of `epoch` or later, and that is not behind.
    pub(crate) async fn enter_for_reading(
        self: &Arc<Self>,
        slot: &Arc<SessionHandle>,
        epoch: Epoch,
    ) -> Result<(SessionPermit, PathBuf), NotOpen> {
        let (mut permit, socket) = {
            let mut inner = self.inner.lock();
            if inner.state != State::Reading || inner.epoch.term() < epoch.term() {
                return Err(NotOpen("the secondary is not open for reading".to_owned()));
            }
            (self.admit(&mut inner, slot), inner.socket.clone())
        };
        // The session's role, and the objects that its state needs, may be new.
        if !permit.catch_up().await {
            return Err(NotOpen(IS_BEHIND.to_owned()));
        }
        Ok((permit, socket))
    }

    /// Joins the next round. The first requester's runtime drives the rounds.
    pub(super) fn request_index(
        self: &Arc<Self>,
        reading: &Arc<ReadRounds>,
        session: u64,
        slot: &Arc<SessionHandle>,
        is_use: bool,
    ) -> CheckTicket {
        reading.is_used.fetch_or(is_use, Ordering::Relaxed);
        let (ticket, drive) = reading.rounds.request(session, slot);
        if drive {
            tokio::spawn(once("proxy.read_index", Arc::clone(self).drive_reads(Arc::clone(reading))));
        }
        ticket
    }

    async fn drive_reads(self: Arc<Self>, reading: Arc<ReadRounds>) {
        while let Some(round) = reading.rounds.begin() {
            let mut catching_up = pin!(self.catch_up(&reading));
            let has_caught_up = loop {
                match timeout(WAKE_INTERVAL, &mut catching_up).await {
                    Ok(()) => break true,
                    Err(_) if reading.rounds.wake_waiters() => {}
                    Err(_) => break false,
                }
            };
            reading.is_behind.store(false, Ordering::SeqCst);
            reading.awaits_replay.store(false, Ordering::Relaxed);
            reading.rounds.end(round, has_caught_up);
        }
    }

    /// Returns once the secondary has every commit that was acknowledged before the call. It may never return.
    async fn catch_up(&self, reading: &ReadRounds) {
        let index = loop {
            match reading.expect_within(INDEX_PATIENCE, self.ask_for_index(reading, None)).await {
                Ok(index) => break index,
                Err(why) => tracing::debug!(database = %self.database, why, "no read index"),
            }
            reading.fall_behind();
            sleep(REFUSED_PAUSE).await;
        };
        if *reading.stream.replayed.borrow() < index.lsn {
            reading.awaits_replay.store(true, Ordering::Relaxed);
            let mut replayed = reading.stream.replayed.clone();
            let unsticking = async {
                let early = index.lsn.0.is_multiple_of(WAL_PAGE_BYTES).then_some(WAIT_BEFORE_BARRIER);
                for pause in early.into_iter().chain(std::iter::repeat(WAKE_INTERVAL)) {
                    sleep(pause).await;
                    let _ = self.ask_for_index(reading, Some(index.lsn)).await;
                }
            };
            let waiting = async {
                tokio::select! {
                    biased;
                    true = async { replayed.wait_for(|at| *at >= index.lsn).await.is_ok() } => {}
                    () = unsticking => {}
                }
            };
            reading.expect_within(REPLAY_PATIENCE, waiting).await;
        }
        // DDL arrives by replay, not through this gate, so the catalog is read again when the primary's version changes.
        let mut known = reading.catalog.lock();
        if known.0 != index.catalog || index.catalog.is_none() {
            let guard = self.catalog.define(&index.variables, None);
            *known = (index.catalog, index.catalog.is_none().then_some(guard));
        }
    }

    async fn ask_for_index(&self, reading: &ReadRounds, stuck_at: Option<Lsn>) -> Result<ReadIndex, String> {
        let SecondaryStream { replica: secondary, term, primary_node, .. } = reading.stream;
        let catalog = reading.catalog.lock().0;
        let is_use = reading.is_used.swap(false, Ordering::Relaxed);
        let request =
            ReadIndexRequest { database: self.database, secondary, term, stuck_at, catalog, is_use };
        self.index_source.get().ok_or("this node is starting")?(primary_node, request).await
    }
}
