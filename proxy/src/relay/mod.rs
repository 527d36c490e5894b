//! Moves one session's bytes between client and server, and passes each message to the features in
//! [`crate::protocol`].
//!
//! `up` and `down` call the features in a fixed order, `sockets` does the I/O, and each other file connects
//! one feature.
//!
//! A relay runs between client and local PostgreSQL, between client and remote gate, and between entry node
//! and PostgreSQL. The one next to PostgreSQL holds the gate's permit; the one next to the client guards
//! statements and tracks parameters.
//!
//! It forwards each read with one write where possible and allocates nothing per message. Anything unusual
//! becomes a [`RelayEvent`] for the session.

mod begin;
mod commit;
mod delays;
mod descriptions;
mod down;
mod effects;
mod failed_block;
mod health_checks;
mod listeners;
mod log_rate;
mod params;
mod pooling;
mod reading;
mod replay;
mod restriction;
mod server_statements;
mod session_state;
mod sockets;
mod throttle;
mod turns;
mod up;
mod vanished;

use crate::backend::BackendConnection;
use crate::codec::gate_message::GateMessage;
use crate::config::MAX_REST_BYTES;
use crate::pipe::buffer::MessageBuffer;
use crate::pipe::stream::Stream;
use crate::protocol::backend_exit::BackendExit;
use crate::protocol::begin::DeferredBegin;
use crate::protocol::entry_reports::EntryReports;
use crate::protocol::evidence::CommitEvidence;
use crate::protocol::executed::EffectsTracker;
use crate::protocol::failed_block::FailedBlock;
use crate::protocol::guard::Guard;
use crate::protocol::params::ClientParams;
use crate::protocol::replay::Replay;
use crate::protocol::requests::RequestTracker;
use crate::protocol::server_statements::{ServerReplies, ServerTask};
use crate::scheduling::busy_poll::{self, BusyPoll, PollResult};
use crate::session_audit::SessionAudit;
use crate::session_handle::{Activity, BackendId, SessionHandle};
use crate::traffic::TrafficMeter;
use effects::LargeTextReaders;
use pooling::PoolingState;
use quorate_model::{DatabaseId, NodeId};
pub use replay::LostReads;
use session_state::StateQuerySchedule;
use sockets::{ClientSocketState, ReadSide};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::task::coop;

/// A condition that the relay's owner must handle.
#[derive(Debug)]
pub enum RelayEvent {
    /// The gate or the route changed.
    Signal,
    /// The client disconnected or sent Terminate.
    ClientClosed,
    /// The client has sent Terminate and left, and its requests may be reads that nobody waits for.
    Unattended,
    /// The client violated the protocol.
    ClientMalformed(&'static str),
    /// The server's stream broke or was abandoned.
    ServerLost(String),
    /// The server closed the stream, and all its output was received.
    ServerEnded(String),
    /// A message from the remote gate.
    Control(GateMessage),
    /// A secondary has cancelled requests that can be repeated.
    RecoveryConflict,
    /// An answer waits for a barrier.
    Barrier,
    /// The gate is draining and the session is between transactions.
    Drained,
    /// A pooled session no longer needs its backend.
    Idle,
    /// There is no server and the client has a request.
    Request,
    /// An idle client tests its connection. [`Relay::end_health_check`] must follow.
    HealthCheck,
    /// The client's next message may concern the logical server. [`Relay::examine`] must follow.
    ServerStatement,
    /// A reply waits for [`Relay::go_on_with`].
    ServerTask(ServerTask),
}

/// Which end of the path this is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RelaySide {
    /// Next to the client.
    Entry,
    /// At the gate of a session that entered elsewhere.
    Gate { node: NodeId, database: DatabaseId },
}

#[derive(Debug)]
pub struct Relay {
    role: RelaySide,
    pub client: Stream,
    pub server: Option<Box<BackendConnection>>,
    client_state: ClientSocketState,
    from_client: ReadSide,
    from_server: ReadSide,
    /// From the client.
    pub up: MessageBuffer,
    /// To the client.
    pub down: MessageBuffer,
    pub tracker: RequestTracker,
    pub handle: Arc<SessionHandle>,
    pub draining: bool,
    /// The map has no primary, so new requests wait for the next one.
    pub paused: bool,
    /// Query the transaction id before each commit. Entry node only.
    pub outcomes: bool,
    seen_signals: u32,
    seen_activity: Activity,
    /// Offset of the next byte to the server. Like a remote gate it counts from the start of the stream,
    /// including restore steps and earlier pooled clients.
    sent_up: u64,
    busy_poll: BusyPoll,

    // One field per feature.
    executed: EffectsTracker,
    replay: Replay,
    guard: Guard,
    large_text: LargeTextReaders,
    state_query: StateQuerySchedule,
    pub pooling: PoolingState,
    begin: DeferredBegin,
    health_checks: health_checks::HealthChecks,
    pub evidence: CommitEvidence,
    pub entry_reports: EntryReports,
    pub backend_exit: BackendExit,
    failed_block: FailedBlock,
    index_wait: reading::IndexWaitState,
    pub params: ClientParams,
    /// Some from the first request that meets a limit or a verdict, until the backend is detached.
    throttle: Option<Box<throttle::Throttled>>,
    /// Entry node only.
    pub meter: Option<TrafficMeter>,
    /// Some at the entry node of an operator's session.
    pub audit: Option<Box<SessionAudit>>,
    /// Some from the first such statement on.
    server_statements: Option<Box<ServerReplies>>,
}

/// What polling one direction achieved.
enum Step {
    /// Bytes were read, processed or written, or a stream ended. Bytes that only wait are no progress.
    Moved,
    /// Nothing changed. Whatever the direction waits for wakes the session.
    Stuck,
    Event(RelayEvent),
}

impl Relay {
    pub fn new(role: RelaySide, client: Stream, handle: Arc<SessionHandle>) -> Self {
        Relay {
            role,
            client,
            server: None,
            from_client: ReadSide::new(&handle),
            from_server: ReadSide::new(&handle),
            up: MessageBuffer::default(),
            down: MessageBuffer::default(),
            tracker: if role == RelaySide::Entry {
                RequestTracker::at_entry()
            } else {
                RequestTracker::at_gate()
            },
            seen_signals: handle.signals(),
            handle,
            draining: false,
            paused: false,
            outcomes: false,
            executed: EffectsTracker::default(),
            seen_activity: Activity::new(0, false),
            sent_up: 0,
            replay: Replay::default(),
            guard: Guard::default(),
            client_state: ClientSocketState::default(),
            large_text: LargeTextReaders::default(),
            state_query: StateQuerySchedule::default(),
            pooling: PoolingState::default(),
            begin: DeferredBegin::default(),
            health_checks: Default::default(),
            evidence: CommitEvidence::default(),
            entry_reports: EntryReports::default(),
            backend_exit: BackendExit::default(),
            failed_block: FailedBlock::default(),
            index_wait: Default::default(),
            params: ClientParams::default(),
            throttle: None,
            meter: None,
            audit: None,
            server_statements: None,
            busy_poll: BusyPoll::default(),
        }
    }

    pub fn attach(&mut self, server: impl Into<Box<BackendConnection>>) {
        let server = server.into();
        self.sent_up = server.stream.written();
        self.server = Some(server);
        self.down.show_until(u64::MAX);
        self.draining = false;
        self.paused = false;
        self.backend_exit.withheld = Vec::new();
        self.failed_block.restored = self.tracker.status() == b'E';
        self.pooling.requests_before = self.tracker.requests();
        self.replay = Replay::default();
        self.tracker.state_mut().moved();
        self.tracker.prepared_mut().sql_rows.moved();
        for (name, text) in &self.tracker.state().known().prepares {
            self.executed.remember_prepare(name, text);
        }
        self.note_style();
    }

    /// Removes the backend and discards unsent input and unprocessed output.
    pub fn detach(&mut self) -> Option<Box<BackendConnection>> {
        self.down.discard_unprocessed();
        self.up.discard_unsent();
        self.guard.on_quiet();
        self.end_throttling();
        if let Some(meter) = &mut self.meter {
            meter.forget_request();
        }
        self.state_query = StateQuerySchedule::default();
        self.forget_open_block();
        self.end_index_wait();
        self.index_wait = Default::default();
        self.draining = false;
        self.from_server.dropping = false;
        self.evidence.on_detach(self.tracker.state().known());
        self.from_server.stop = None;
        self.handle.set_backend(None);
        if let Some(naming) = &mut self.pooling.names {
            naming.detach();
        }
        if std::mem::take(&mut self.pooling.pinned) {
            self.handle.set_pinned(None);
        }
        self.pooling.startup_settings.are_restored();
        self.replay.on_detach();
        self.pooling.prelude = None;
        self.executed.on_detach();
        if let Some(state) = &mut self.server_statements {
            state.on_detach();
        }
        // What is left of a large message has lost its beginning.
        self.from_client.dropping |= !self.up.at_boundary();
        self.large_text = LargeTextReaders::default();
        self.server.take()
    }

    /// The backend's unprocessed output. None if it is too long, starts inside a message, or may hold replies that
    /// the tracker does not expect.
    pub fn rest(&self) -> Option<Vec<u8>> {
        let rest = self.down.unprocessed();
        (self.down.at_boundary() && !self.hides_replies() && rest.len() <= MAX_REST_BYTES)
            .then(|| rest.to_vec())
    }

    /// Relays until the next event.
    pub async fn event(&mut self) -> RelayEvent {
        poll_fn(|cx| self.poll_event(cx)).await
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<RelayEvent> {
        self.handle.register(cx.waker());
        let signals = self.handle.signals();
        if signals != self.seen_signals {
            self.seen_signals = signals;
            return Poll::Ready(RelayEvent::Signal);
        }
        let mut moved = false;
        loop {
            // Each round, like each read, spends some of the task's budget. The budget outlasts this call, so a
            // session also yields in an endless series of events.
            ready!(coop::poll_proceed(cx)).made_progress();
            match self.poll_down(cx) {
                Step::Event(event) => return Poll::Ready(event),
                Step::Moved => moved = true,
                Step::Stuck => {}
            }
            match self.poll_up(cx) {
                Step::Event(event) => return Poll::Ready(event),
                Step::Moved => {
                    moved = true;
                    self.note_activity();
                }
                Step::Stuck
                    if self.poll_state_query(cx)
                        || self.poll_open_block()
                        || self.poll_throttle_timer(cx) => {}
                Step::Stuck => {
                    self.note_activity();
                    self.note_delay();
                    match if moved && !self.is_paused_by_throttle() {
                        self.busy_poll_sockets()
                    } else {
                        PollResult::Nothing
                    } {
                        PollResult::Read => {}
                        PollResult::Nothing if self.is_left_by_client(cx) => {
                            return Poll::Ready(RelayEvent::ClientClosed);
                        }
                        PollResult::Nothing if self.server.is_some() && self.is_unattended(cx) => {
                            return Poll::Ready(RelayEvent::Unattended);
                        }
                        PollResult::Nothing => return Poll::Pending,
                        PollResult::Ready => {
                            // Yield, so that the runtime polls all sockets of this thread.
                            let _ = std::pin::pin!(tokio::task::yield_now()).poll(cx);
                            return Poll::Pending;
                        }
                    }
                }
            }
        }
    }

    /// Unique among live sessions.
    fn number(&self) -> usize {
        Arc::as_ptr(&self.handle).addr()
    }

    /// Lets cancel requests know whether there is something to cancel.
    #[inline]
    fn note_activity(&mut self) {
        let activity = Activity::new(self.tracker.requests(), !self.tracker.is_quiet());
        if !activity.is_busy() {
            let tracker = &self.tracker;
            self.handle.set_needs_backend(
                tracker.in_transaction() || tracker.holds() && tracker.describe().is_some(),
            );
        }
        if activity != self.seen_activity {
            self.seen_activity = activity;
            self.handle.set_activity(activity);
            if activity.is_busy() {
                busy_poll::begins_request(self.number());
                if let Some(meter) = &mut self.meter {
                    meter.on_request(quorate_clock::boot_now);
                }
            }
        }
    }

    fn note_backend(&self, pid: i32, secret: u32) {
        if let RelaySide::Gate { node, database } = self.role {
            self.handle.set_backend(Some(BackendId { node, database, pid, secret }));
            if let Some(pass) = self.server.as_ref().and_then(|server| server.permit.as_ref()) {
                pass.note_backend(pid);
            }
        }
    }
}

#[cfg(test)]
mod progress_tests;
#[cfg(test)]
mod tests;
