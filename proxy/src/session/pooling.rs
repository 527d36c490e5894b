//! Acquires and releases a pooled session's backend for each transaction.

use super::attach::{Attached, ServerGreeting};
use super::context::ProxyContext;
use super::primary_watcher::{ClientError, PrimaryWatcher};
use super::restore::{RestoreError, restore};
use super::{ClientSession, Flow, cancelled, not_rebuilt, stopping, wait_cancelled};
use crate::backend::BackendConnection;
use crate::config::{ATTACH_DEADLINE, RETRY_PAUSE, WAIT_NOTICE_DELAY};
use crate::pool::idle_server::{IdleServer, IdleState};
use crate::pool::{PoolId, PoolKey, PoolReply, PoolTicket, PoolWaiter, ServerPermit};
use crate::protocol::params::Params;
use crate::protocol::restore::{
    RestoreStep, closing, failing, forgetting_sequences, held_by_name, prelude, settings,
};
use crate::protocol::settings::SessionSettings;
use crate::protocol::statement_cache::ServerStatements;
use crate::route::{Primary, Target};
use crate::session_handle::SessionHandle;
use crate::sql::TextAnalysis;
use quorate_model::{PoolMode, SqlError};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use tokio::time::{Instant, Sleep, sleep_until, timeout};

pub struct PoolMember {
    /// Unique in the process.
    number: u64,
    pub key: Arc<PoolKey>,
    pub turn: Arc<PoolWaiter>,
    /// The permit for the current backend.
    pub place: Option<ServerPermit>,
    pid: i32,
    secret: u32,
    /// Reused across waits and reset when it fires early, which is cheaper than setting it for each wait.
    wait_timer: Option<Pin<Box<Sleep>>>,
}

impl PoolMember {
    pub fn new(key: Arc<PoolKey>, slot: &Arc<SessionHandle>) -> PoolMember {
        static MEMBERS: AtomicU64 = AtomicU64::new(0);
        let number = MEMBERS.fetch_add(1, Ordering::Relaxed);
        PoolMember {
            number,
            key,
            turn: PoolWaiter::new(slot),
            place: None,
            pid: 0,
            secret: 0,
            wait_timer: None,
        }
    }

    /// Records the current backend.
    pub fn has(&mut self, place: ServerPermit, pid: i32, secret: u32) {
        (self.place, self.pid, self.secret) = (Some(place), pid, secret);
    }

    fn poll_wait_timer(&mut self, until: Instant, cx: &mut Context<'_>) -> Poll<()> {
        let patience = self.wait_timer.get_or_insert_with(|| Box::pin(sleep_until(until)));
        if patience.deadline() > until {
            patience.as_mut().reset(until);
        }
        while patience.as_mut().poll(cx).is_ready() {
            if Instant::now() >= until {
                return Poll::Ready(());
            }
            patience.as_mut().reset(until);
        }
        Poll::Pending
    }
}

/// The state that a session needs on its backend.
struct Wanted {
    settings: SessionSettings,
    /// The only client whose sequence values may remain.
    client: u64,
    /// LISTEN and SQL PREPARE from a lost backend.
    held: Vec<RestoreStep>,
    /// It is in a transaction block that has failed.
    failed_block: bool,
}

enum QueueResult {
    Place(ServerPermit),
    /// The client disconnected.
    Gone,
    /// The node is stopping.
    Stopping,
    /// The client cancelled the request.
    Cancelled,
    /// See [`crate::relay::RelayEvent::Unattended`].
    Unattended,
    /// The deadline passed.
    Late,
}

/// A server of the pool for a session.
struct Taken {
    server: Box<BackendConnection>,
    primary: Primary,
    pid: i32,
    secret: u32,
    params: Params,
    statements: ServerStatements,
    /// The backend holds this client's sequence values.
    has_sequences: bool,
    /// What came from the server and is for the client.
    rest: Vec<u8>,
}

impl ProxyContext {
    /// Whether new sessions of the database are pooled.
    pub fn pools(&self, target: &Target) -> bool {
        let map = self.map.borrow();
        map.databases.get(&target.database).is_some_and(|d| d.options.pool_mode == PoolMode::Transaction)
    }

    pub fn request_permit(&self, slot: &SessionHandle, target: &Target, member: &PoolMember) -> PoolReply {
        let size = self.map.borrow().databases.get(&target.database).map_or(1, |d| d.options.pool_size);
        let pool = PoolId { database: target.database, is_reading: slot.is_reading() };
        self.pools.acquire(pool, target.server, size, &member.key, &member.turn)
    }

    /// Hands an idle backend to a session if it is on the primary, or on a replica that suits a reading session.
    fn reuse(
        &self,
        (idle, is_ours): (IdleServer, bool),
        slot: &Arc<SessionHandle>,
        target: &Target,
        primary: Primary,
    ) -> Option<(Box<BackendConnection>, IdleState)> {
        let IdleState { primary: at, is_on_secondary, .. } = idle.state;
        let suits = (is_on_secondary || at.is_same_replica_and_term(&primary))
            && (!slot.is_reading() || self.may_read_at(slot, target, (at, is_on_secondary), idle.since()));
        suits.then(|| idle.take(slot, is_ours))?
    }

    /// Reuses the permit's idle backend or connects a new one, and gives it exactly the `wanted` state.
    async fn server_for(
        &self,
        place: &mut ServerPermit,
        slot: &Arc<SessionHandle>,
        target: &Target,
        parameters: &[(String, String)],
        wanted: &Wanted,
        until: Instant,
    ) -> Result<Taken, ClientError> {
        loop {
            let idle = place.take_server();
            let reused = match idle {
                None => None,
                Some(idle) => {
                    let primary = PrimaryWatcher::for_session(self, slot, target, until).primary().await?;
                    self.reuse(idle, slot, target, primary)
                }
            };
            let is_reused = reused.is_some();
            let (server, state, mut answer) = match reused {
                Some((server, state)) => (server, state, ServerGreeting::default()),
                None => {
                    let Attached { server, primary, answer } =
                        self.attach(slot, target, parameters, until).await?;
                    let state = fresh(primary, server.is_on_secondary, &answer);
                    (Box::new(server), state, answer)
                }
            };
            let Some(missing) = state.missing(&wanted.settings) else { continue };
            let forgets = state.has_sequences_of_others(wanted.client);
            let has_sequences = !forgets && state.sequences_of.is_some();
            let IdleState { primary, pid, secret, mut params, mut statements, .. } = state;
            let mut all: Vec<RestoreStep> = closing(&statements.to_close()).into_iter().collect();
            settings(&missing, &mut all);
            all.extend(forgets.then(forgetting_sequences));
            all.extend(wanted.held.iter().cloned());
            all.extend(wanted.failed_block.then(failing));
            let mut server = server;
            match restore(&mut server.stream, &mut answer, &all).await {
                // The list of failed client statements is empty, because none are prepared here.
                Ok(_) => {}
                // A library loaded by another client may reject a value that a new backend accepts.
                Err(RestoreError::Refused { .. }) if is_reused => continue,
                Err(RestoreError::Refused { what, why }) => {
                    return Err(ClientError::Proxy(not_rebuilt(&what, &why)));
                }
                Err(RestoreError::Lost) if Instant::now() >= until => {
                    return Err(ClientError::Proxy(not_rebuilt("the session's state", "no reply in time")));
                }
                Err(RestoreError::Lost) => {
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
            }
            for (name, value) in &answer.params {
                params.set(name, value);
            }
            self.note_backend(slot, target, primary, pid, secret);
            // A reused backend was not seen by the pause until now.
            if self.is_paused(target) {
                slot.set_backend(None);
                continue;
            }
            let rest = answer.rest;
            return Ok(Taken { server, primary, pid, secret, params, statements, has_sequences, rest });
        }
    }
}

/// Returns when the request is cancelled and no backend can come for it. One that is starting needs the permit.
async fn cancelled_in_vain(shared: &ProxyContext, slot: &SessionHandle, target: &Target) {
    wait_cancelled(slot).await;
    while shared.primary(target.database).is_some() && !shared.is_paused(target) {
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// The state of a new backend.
fn fresh(primary: Primary, is_on_secondary: bool, answer: &ServerGreeting) -> IdleState {
    let (pid, secret) = (answer.pid, answer.secret);
    IdleState {
        primary,
        is_on_secondary,
        pid,
        secret,
        params: Params::default(),
        settings: SessionSettings::default(),
        is_unclean: false,
        sequences_of: None,
        statements: ServerStatements::default(),
    }
}

impl ClientSession {
    /// The fast path of every transaction: attaches a matching idle backend. Otherwise returns the input for
    /// [`ClientSession::attach_shared`].
    pub(super) fn take_shared(&mut self) -> Option<PoolReply> {
        let Some(member) = &mut self.member else { return None };
        let line = member.place.take().map_or_else(
            || self.shared.request_permit(&self.relay.handle, &self.target, member),
            PoolReply::Place,
        );
        let PoolReply::Place(mut place) = line else { return Some(line) };
        self.adopt_variables(&place);
        let Some((server, state)) = self.take_idle(&mut place) else { return Some(PoolReply::Place(place)) };
        let settings = self.relay.tracker.state().settings();
        let name = (state.settings != *settings).then(|| settings.name());
        let client = self.member.as_ref().map_or(0, |member| member.number);
        let forgets = state.has_sequences_of_others(client);
        let has_sequences = !forgets && state.sequences_of.is_some();
        let prelude = prelude(name, forgets);
        let IdleState { primary, pid, secret, mut params, statements, .. } = state;
        if let Some(name) = name {
            params.set(b"application_name", name);
        }
        self.shared.note_backend(&self.relay.handle, &self.target, primary, pid, secret);
        let rest = Vec::new();
        let taken = Taken { server, primary, pid, secret, params, statements, has_sequences, rest };
        self.resume_with(taken, place);
        self.relay.pooling.prelude = prelude;
        None
    }

    /// A client that is about to set a custom variable can use a backend where it already exists.
    fn adopt_variables(&mut self, place: &ServerPermit) {
        let Some(idle) = place.server() else { return };
        let foreign: Vec<_> =
            self.relay.tracker.state().settings().foreign_to(&idle.state.settings).collect();
        // A failed block ignores the statement, so the client would be left with a variable that it never set.
        if foreign.is_empty() || self.relay.tracker.status() == b'E' {
            return;
        }
        let made = self.relay.makes_variables();
        let placeholders = made.into_iter().filter(|name| foreign.contains(&&**name)).collect();
        self.relay.tracker.state_mut().executed(&TextAnalysis { placeholders, ..TextAnalysis::default() });
    }

    /// The permit's idle backend, if it needs no restore steps.
    fn take_idle(&mut self, place: &mut ServerPermit) -> Option<(Box<BackendConnection>, IdleState)> {
        let tracker = &self.relay.tracker;
        let settings = tracker.state().settings();
        let suits = |idle: &IdleServer| {
            let state = &idle.state;
            (state.settings == *settings || settings.differ_in_name_only(&state.settings))
                && !state.is_unclean
                && !state.statements.has_to_close()
        };
        let known = tracker.state().known();
        let has_held = !known.channels.is_empty() || !known.prepares.is_empty();
        if tracker.status() == b'E' || has_held || !place.server().is_some_and(suits) {
            return None;
        }
        let primary = self.shared.primary(self.target.database)?;
        let idle = place.take_server()?;
        // A later change of the option signals the session.
        self.relay.outcomes = self.shared.tracks_outcomes(self.target.database);
        self.shared.reuse(idle, &self.relay.handle, &self.target, primary)
    }

    fn resume_with(&mut self, taken: Taken, place: ServerPermit) {
        let Taken { server, primary, pid, secret, params, statements, has_sequences, rest } = taken;
        self.resume_on(server, primary, params, &rest);
        self.relay.tracker.state_mut().sequences.moved = has_sequences;
        if let Some(naming) = &mut self.relay.pooling.names {
            naming.attach(statements);
        }
        if let Some(member) = &mut self.member {
            member.has(place, pid, secret);
        }
    }

    /// The slow path after [`ClientSession::take_shared`].
    pub(super) async fn attach_shared(&mut self, line: PoolReply) -> Flow {
        let until = Instant::now() + self.shared.config.hold;
        let slot = Arc::clone(&self.relay.handle);
        let _waits = slot.waiting();
        self.relay.note_waiting_statement();
        let mut place = match line {
            PoolReply::Place(place) => place,
            PoolReply::Full => {
                let error = SqlError::too_many_connections(
                    "too many clients of this logical server wait for a server connection",
                )
                .detail("The pool of its database on this node is in use.")
                .hint(
                    "Retry later, or let more share: ALTER DATABASE s.d SET pool_size = n on the admin port.",
                );
                return self.refused(error).await;
            }
            PoolReply::Wait(waiting) => match self.wait_for_permit(waiting, until).await {
                Ok(place) => place,
                Err(next) => return next,
            },
        };
        self.adopt_variables(&place);
        let tracker = &self.relay.tracker;
        let mut held = Vec::new();
        held_by_name(tracker.state(), tracker.prepared().style(), &mut held);
        let wanted = Wanted {
            settings: tracker.state().settings().clone(),
            held,
            client: self.member.as_ref().map_or(0, |member| member.number),
            failed_block: tracker.status() == b'E',
        };
        let parameters = self.parameters_for_move();
        let taken = {
            let mut attaching =
                pin!(self.shared.server_for(&mut place, &slot, &self.target, &parameters, &wanted, until));
            tokio::select! {
                biased;
                taken = &mut attaching => taken,
                () = self.relay.client_gone() => {
                    // Keep the pool permit while the backend starts.
                    let _ = timeout(ATTACH_DEADLINE, attaching).await;
                    return Flow::End;
                }
                () = cancelled_in_vain(&self.shared, &slot, &self.target) => Err(ClientError::Proxy(cancelled())),
                () = self.shared.stop.cancelled() => Err(ClientError::Proxy(stopping())),
            }
        };
        let taken = match taken {
            Ok(taken) => taken,
            Err(denied) => return self.denied(denied).await,
        };
        self.resume_with(taken, place);
        self.signal_self()
    }

    /// Sends the client a notice if the wait is long.
    async fn wait_for_permit(
        &mut self,
        mut waiting: PoolTicket,
        until: Instant,
    ) -> Result<ServerPermit, Flow> {
        let mut told = false;
        loop {
            let patient_until = if told { until } else { until.min(Instant::now() + WAIT_NOTICE_DELAY) };
            match poll_fn(|cx| self.poll_queue(&mut waiting, patient_until, cx)).await {
                QueueResult::Place(place) => return Ok(place),
                QueueResult::Gone => return Err(Flow::End),
                QueueResult::Unattended => {
                    if matches!(Box::pin(self.drop_unattended_reads()).await, Flow::End) {
                        return Err(Flow::End);
                    }
                }
                QueueResult::Cancelled => return Err(self.refused(cancelled()).await),
                QueueResult::Stopping => {
                    self.fatal(stopping()).await;
                    return Err(Flow::End);
                }
                QueueResult::Late if patient_until == until => return Err(self.not_served().await),
                QueueResult::Late => {
                    told = true;
                    let notice = SqlError {
                        severity: "NOTICE",
                        ..SqlError::warning("waiting for a server connection")
                    }
                    .detail("All server connections of the pool of this database on this node are in use.")
                    .hint("Long transactions hold them; see SHOW POOLS on the admin port of this node.");
                    self.relay.down.insert(&notice.bytes());
                    self.flush_to_client().await;
                }
            }
        }
    }

    fn poll_queue(
        &mut self,
        waiting: &mut PoolTicket,
        patient_until: Instant,
        cx: &mut Context<'_>,
    ) -> Poll<QueueResult> {
        if let Poll::Ready(place) = waiting.poll_granted(cx) {
            return Poll::Ready(QueueResult::Place(place));
        }
        // Every session is woken when the node stops.
        if self.shared.stop.is_cancelled() {
            return Poll::Ready(QueueResult::Stopping);
        }
        if self.relay.poll_client_gone(cx).is_ready() {
            return Poll::Ready(QueueResult::Gone);
        }
        if self.relay.is_unattended(cx) {
            return Poll::Ready(QueueResult::Unattended);
        }
        if self.relay.handle.is_wait_cancelled() {
            return Poll::Ready(QueueResult::Cancelled);
        }
        match &mut self.member {
            Some(member) => member.poll_wait_timer(patient_until, cx).map(|()| QueueResult::Late),
            None => Poll::Ready(QueueResult::Gone),
        }
    }

    async fn not_served(&mut self) -> Flow {
        let error = SqlError::too_many_connections( "no server connection of the pool has become free in time")
            .detail(format!("The request waited for {} seconds.", self.shared.config.hold.as_secs()))
            .hint("Long transactions hold the pool; see SHOW POOLS on the admin port of this node, or let more share: ALTER DATABASE s.d SET pool_size = n.");
        self.refused(error).await
    }

    /// Returns the backend to the pool.
    pub(super) fn release(&mut self) -> Flow {
        // The deadline applied to this backend.
        self.final_report_deadline = None;
        let statements = self.relay.pooling.names.as_mut().map(|naming| naming.detach()).unwrap_or_default();
        let (server, member) = (self.relay.detach(), self.member.as_mut());
        if let Some(server) = server
            && let Some(member) = member
            && let Some(place) = member.place.take()
        {
            let kept = self.relay.tracker.state();
            let state = IdleState {
                primary: self.primary,
                is_on_secondary: server.is_on_secondary,
                pid: member.pid,
                secret: member.secret,
                params: self.relay.params.current.clone(),
                settings: kept.settings_on_server().clone(),
                is_unclean: kept.is_unclean(),
                sequences_of: kept.sequences.moved.then_some(member.number),
                statements,
            };
            place.release(IdleServer::new(server, state));
        }
        Flow::Continue
    }
}
