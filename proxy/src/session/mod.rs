//! A client's session lasts as long as its connection and outlives its backends.
//!
//! [`LossEffect`] decides what a lost backend means. An idle session continues on the next one unnoticed. A
//! transaction that cannot have committed fails with 40001. A commit in flight is resolved at the next
//! primary. State that cannot be restored ends the session with a reason.

mod admission;
mod attach;
mod authentication;
pub mod commit_outcome;
pub mod context;
mod fit_secondaries;
mod listeners;
pub mod login;
mod pooling;
mod primary_watcher;
mod reads;
pub mod registry;
pub mod remote;
mod replication;
mod restore;
mod secondaries;
mod server_statements;
mod sleepers;
mod termination;
pub mod tickets;

use crate::backend::abandoned::AbandonedBackend;
use crate::backend::{BackendConnection, LISTENS, LOGIN_PID};
use crate::cancel::CancelKey;
use crate::codec::gate_message::{GateMessage, StreamEnd};
use crate::codec::header::HEADER_BYTES;
use crate::codec::reply::{amended, cancelled, command_complete, field, ready_for_query};
use crate::config::{FINAL_REPORT_WAIT, FINAL_WRITE_DEADLINE, LISTEN_PAUSE, RETRY_PAUSE};
use crate::gate::{GateView, IS_BEHIND, LocalSession};
use crate::pool::PoolReply;
use crate::protocol::backend_exit::{find_exit_message, limit_behind};
use crate::protocol::params::Params;
use crate::protocol::reading::report_as_standby;
use crate::protocol::requests::LossEffect;
use crate::protocol::restore::{failing, steps};
use crate::relay::{Relay, RelayEvent};
use crate::route::{Primary, PrimaryLocation, Target, locate_primary};
use crate::session_handle::SessionHandle;
use attach::Attached;
use authentication::LoginProof;
use context::{ProxyContext, SessionPlace};
use pooling::PoolMember;
use primary_watcher::ClientError;
use quorate_clock::boot_now;
use quorate_model::SqlError;
use registry::Registration;
use restore::{RestoreError, restore};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use tokio::time::{Instant, timeout, timeout_at};

pub struct LoginResult {
    pub target: Target,
    pub parameters: Vec<(String, String)>,
    pub primary: Primary,
    pub key: CancelKey,
    pub entry: Registration,
    pub permit: (SessionPlace, LocalSession),
    /// Some if the session is pooled.
    pub member: Option<PoolMember>,
    pub deferred: Option<Box<LoginProof>>,
}

pub struct ClientSession {
    shared: Arc<ProxyContext>,
    relay: Relay,
    target: Target,
    parameters: Vec<(String, String)>,
    /// The location of the current or last backend.
    primary: Primary,
    /// Some if the session is pooled.
    member: Option<PoolMember>,
    /// Some from a login while the database slept until the primary has checked it.
    deferred: Option<Box<LoginProof>>,
    /// Until then a former primary's gate may report what it delivered.
    final_report_deadline: Option<Instant>,
    /// The backend that the session had when it sent a fatal error.
    abandoned: Option<Box<AbandonedBackend>>,
    /// Some from the loss of a backend that listened until the next one does.
    listening: Option<listeners::ListenerMove>,
    /// The number of the last request that was a repetition.
    repeated: Option<u64>,
    /// When a reading session is signalled to look for a better replica.
    signal_due: Option<Instant>,
    // Released when the session ends.
    key: CancelKey,
    _entry: Registration,
    _permit: (SessionPlace, LocalSession),
}

const MOVED: &str = "another replica has become the primary";

/// Whether the session goes on.
enum Flow {
    Continue,
    /// Any error was already sent.
    End,
}

pub(crate) fn stopping() -> SqlError {
    SqlError::shutdown("terminating connection due to administrator command")
        .fatal()
        .detail("The node that this client is connected to is being stopped.")
        .hint("Connect to another node of the cluster.")
}

/// Returns when the client cancels its waiting request. Another future of the task must register the handle's
/// waker.
async fn wait_cancelled(slot: &SessionHandle) {
    poll_fn(|_| if slot.is_wait_cancelled() { Poll::Ready(()) } else { Poll::Pending }).await;
}

impl ClientSession {
    pub fn new(shared: Arc<ProxyContext>, mut relay: Relay, made: LoginResult) -> Self {
        let LoginResult { mut target, parameters, primary, key, entry, permit, member, deferred } = made;
        // Only the password exchange needs it.
        target.mock_secret = Vec::new();
        relay.set_sleeps_when_idle(shared.map.borrow().sleeps_when_idle(target.database));
        if relay.handle.is_reading() {
            // The session's first backend is on the primary if no secondary was fit, and must return later.
            relay.handle.signal();
        }
        relay.meter = Some(shared.traffic.meter(target.database));
        ClientSession {
            shared,
            relay,
            target,
            parameters,
            primary,
            member,
            deferred,
            final_report_deadline: None,
            abandoned: None,
            listening: None,
            repeated: None,
            signal_due: None,
            key,
            _entry: entry,
            _permit: permit,
        }
    }

    /// Runs the session. Rare steps are boxed to keep an idle session small.
    pub async fn run(mut self: Box<Self>) {
        loop {
            let event = match self.final_report_deadline {
                None => self.relay.event().await,
                Some(until) => Box::pin(timeout_at(until, self.relay.event()))
                    .await
                    .unwrap_or_else(|_| RelayEvent::ServerLost(self.reason_for_silence().to_owned())),
            };
            let next =
                match event {
                    RelayEvent::Signal => Box::pin(self.on_signal()).await,
                    RelayEvent::HealthCheck => {
                        let is_fine = Box::pin(self.shared.is_fine(&self.target)).await;
                        self.relay.end_health_check(is_fine);
                        Flow::Continue
                    }
                    RelayEvent::Request if self.deferred.is_some() => Box::pin(self.finish_login()).await,
                    RelayEvent::Request if self.member.is_some() => match self.take_shared() {
                        Some(line) => Box::pin(self.wait_for_server(Some(line))).await,
                        None => Flow::Continue,
                    },
                    RelayEvent::Request => Box::pin(self.wait_for_server(None)).await,
                    RelayEvent::Idle => self.release(),
                    RelayEvent::ServerStatement => self.examine_statement(),
                    RelayEvent::ServerTask(task) => Box::pin(self.run_server_task(task)).await,
                    RelayEvent::Barrier => Box::pin(self.barrier()).await,
                    RelayEvent::Drained if self.relay.is_behind() => {
                        Box::pin(self.lost_here(StreamEnd::Released, IS_BEHIND)).await
                    }
                    RelayEvent::RecoveryConflict => {
                        self.relay.handle.set_needs_primary(true);
                        Box::pin(self.lost_here(
                            StreamEnd::Lost,
                            "the statement conflicted with recovery on a secondary",
                        ))
                        .await
                    }
                    RelayEvent::Drained if self.keeps_server() => {
                        self.relay.draining = false;
                        Flow::Continue
                    }
                    RelayEvent::Drained => {
                        Box::pin(
                            self.lost_here(StreamEnd::Released, "the primary is being moved to another node"),
                        )
                        .await
                    }
                    RelayEvent::ServerLost(why) => Box::pin(self.lost_here(StreamEnd::Lost, &why)).await,
                    RelayEvent::ServerEnded(why) => Box::pin(self.lost_here(StreamEnd::Over, &why)).await,
                    RelayEvent::Control(GateMessage::Ended { why, end, delivered, rest }) => {
                        Box::pin(self.lost(end, &why, Some(delivered), Some(rest))).await
                    }
                    RelayEvent::Control(GateMessage::NotOpen { why }) => {
                        Box::pin(self.lost_here(StreamEnd::Lost, &why)).await
                    }
                    // Handled during attach or by the relay.
                    RelayEvent::Control(
                        GateMessage::Entered { .. } | GateMessage::Executed(_) | GateMessage::Holds { .. },
                    ) => Flow::Continue,
                    // After a half-close the client still reads the remaining output.
                    RelayEvent::ClientClosed => Flow::End,
                    RelayEvent::Unattended => Box::pin(self.drop_unattended_reads()).await,
                    RelayEvent::ClientMalformed(why) => {
                        Box::pin(self.fatal(SqlError::protocol_violation(why).fatal())).await;
                        Flow::End
                    }
                };
            if matches!(next, Flow::End) {
                self.withdraw_announcement();
                let abandoned = self.abandoned.take().or_else(|| self.relay.abandon());
                return Box::pin(self.end(abandoned)).await;
            }
        }
    }

    /// Reacts to a change of the gate or map, or to a shutdown.
    async fn on_signal(&mut self) -> Flow {
        if self.shared.stop.is_cancelled() {
            self.fatal(stopping()).await;
            return Flow::End;
        }
        if self.relay.handle.is_killed() {
            return self.end_as_killed().await;
        }
        self.relay.set_sleeps_when_idle(self.shared.map.borrow().sleeps_when_idle(self.target.database));
        let Some(server) = &self.relay.server else { return Flow::Continue };
        match server.permit.as_ref().map(|p| p.gate_view()) {
            Some(GateView::Ended { end, why }) => return self.lost_here(end, &why).await,
            Some(door) => self.relay.draining = door == GateView::Draining,
            None => {}
        }
        // A pooled backend is replaced when it is released, which a client that listens would never do for a pause. A
        // superuser's session would end.
        let leaves_now = self.member.is_none() && !self.is_superuser() || self.shared.is_paused(&self.target);
        self.relay.draining |=
            leaves_now && self.shared.pools.is_replaced(self.target.database, server.since);
        self.relay.outcomes = self.shared.tracks_outcomes(self.target.database);
        let now = locate_primary(&self.shared.map.borrow(), self.target.database);
        self.relay.paused = matches!(now, PrimaryLocation::Nowhere(_));
        if self.relay.handle.is_reading() {
            self.leave_for_better_replica();
        }
        if self.relay.is_on_secondary() {
            return self.follow_secondary().await;
        }
        match now {
            PrimaryLocation::At { replica, epoch, .. }
                if replica != self.primary.replica && epoch > self.primary.epoch =>
            {
                if self.relay.awaits_final_report() {
                    self.final_report_deadline.get_or_insert(Instant::now() + FINAL_REPORT_WAIT);
                    return Flow::Continue;
                }
                self.lost_here(StreamEnd::Lost, MOVED).await
            }
            _ => Flow::Continue,
        }
    }

    /// A reconnect spares a backend whose state cannot be restored, or that listens. A draining gate does not.
    fn keeps_server(&self) -> bool {
        let pass = self.relay.server.as_ref().and_then(|server| server.permit.as_ref());
        let listens = self.listens() && !self.shared.is_paused(&self.target);
        pass.is_none_or(|pass| pass.gate_view() == GateView::Open)
            && (listens || self.relay.tracker.describe().is_some())
    }

    async fn barrier(&mut self) -> Flow {
        if self.relay.barrier().await {
            self.relay.barrier_passed();
            return Flow::Continue;
        }
        self.lost_here(StreamEnd::Lost, "a barrier after a cancelled commit did not pass").await
    }

    async fn lost_here(&mut self, end: StreamEnd, why: &str) -> Flow {
        // A remote gate reports its backend's remaining output itself.
        let is_local = self.relay.server.as_ref().is_some_and(|server| server.permit.is_some());
        let rest = if is_local { self.relay.rest() } else { (end == StreamEnd::Over).then(Vec::new) };
        self.lost(end, why, None, rest).await
    }

    /// Handles the loss of the backend. `delivered`: bytes that a remote gate took. `rest`: output not sent
    /// to the client.
    async fn lost(
        &mut self,
        end: StreamEnd,
        why: &str,
        delivered: Option<u64>,
        rest: Option<Vec<u8>>,
    ) -> Flow {
        self.final_report_deadline = None;
        let at_boundary = self.relay.down.at_boundary();
        let released = end == StreamEnd::Released;
        let was_on_secondary = self.relay.is_on_secondary();
        if was_on_secondary && why == IS_BEHIND {
            self.shared.leave_out(self.target.database, self.primary.replica, why, false);
        }
        if let Some(delivered) = delivered {
            self.relay.requeue_undelivered(delivered, released);
        }
        // After a cancelled quorum wait the exit message would suggest that the commit failed.
        if self.relay.backend_exit.withheld.is_empty()
            && !self.relay.is_dropping()
            && let Some(said) = rest.as_deref().and_then(find_exit_message)
        {
            self.relay.backend_exit.withheld = said.to_vec();
        }
        let said_all = end == StreamEnd::Over && rest.is_some();
        let loss = match self.relay.tracker.loss(rest.as_deref().unwrap_or_default(), said_all) {
            // The gate answered all it took, so nothing in flight was executed. On a secondary nothing can commit.
            LossEffect::Unknown(kept) if released || was_on_secondary => {
                kept.map_or(LossEffect::Aborted, LossEffect::State)
            }
            loss => loss,
        };
        let reads = self.relay.lost_reads().filter(|_| {
            let is_by_limit = limit_behind(&self.relay.backend_exit.withheld).is_some();
            matches!(loss, LossEffect::Aborted | LossEffect::Unknown(None)) && !is_by_limit
        });
        let pass = self.relay.detach().and_then(|server| server.permit);
        // Other sessions wait for an announced listener, so it must not wait for their places.
        let keeps_place = self.note_lost_listener(end);
        if let Some(member) = self.member.as_mut().filter(|_| !keeps_place) {
            member.place = None;
        }
        if released && let Some(pass) = pass {
            pass.release();
        }
        if self.relay.backend_exit.fatal_sent || !at_boundary {
            self.flush_to_client().await;
            return Flow::End;
        }
        tracing::debug!(database = %self.target.database, why, ?loss, "a session lost its server");
        if self.is_superuser()
            || end == StreamEnd::Over && !was_on_secondary && self.was_terminated(why).await
        {
            self.relay.handle.kill();
        }
        if let Some(reads) = reads.filter(|_| !self.relay.handle.is_killed())
            && let Some(next) = self.repeat_reads(reads, was_on_secondary, why).await
        {
            return next;
        }
        match loss {
            LossEffect::Keep | LossEffect::Synced(_) | LossEffect::Opened(_) | LossEffect::Aborted
                if self.relay.handle.is_killed() =>
            {
                self.end_as_killed().await
            }
            LossEffect::Keep => Flow::Continue,
            LossEffect::Synced(answers) => {
                self.relay.answer_with(&ready_for_query(b'I').repeat(answers));
                Flow::Continue
            }
            LossEffect::Opened(tag) => {
                // Drivers do not expect BEGIN to fail (it breaks asyncpg's session), so the next request gets
                // the error.
                self.relay.answer_with(&[command_complete(tag), ready_for_query(b'T').to_vec()].concat());
                self.relay.tracker.set_status(b'T');
                self.relay.abort_with(aborted(why).bytes());
                Flow::Continue
            }
            LossEffect::Aborted => {
                let limit = limit_behind(&self.relay.backend_exit.withheld);
                self.relay.abort_with(limit.unwrap_or_else(|| aborted(why).bytes()));
                Flow::Continue
            }
            LossEffect::State(kept) => self.lost_state(why, &kept).await,
            LossEffect::Committing(committing) => {
                self.resolve(*committing, &rest.unwrap_or_default(), why).await
            }
            LossEffect::Unknown(kept) => self.unknown(why, None, kept).await,
        }
    }

    /// `line`: what the pool has answered a pooled session.
    async fn wait_for_server(&mut self, line: Option<PoolReply>) -> Flow {
        let began = boot_now();
        // Boxed, because pooled sessions pass here for many of their transactions.
        let next = match line {
            line if self.listening.is_some() => Box::pin(self.attach_listener(line)).await,
            Some(line) => self.attach_shared(line).await,
            None => Box::pin(self.attach()).await,
        };
        if self.listening.is_some()
            && self.relay.server.is_some()
            && matches!(Box::pin(self.listens_again()).await, Flow::End)
        {
            return Flow::End;
        }
        let has_request = self.relay.server.is_some() && !self.relay.has_no_request();
        if let Some(meter) = self.relay.meter.as_mut().filter(|_| has_request) {
            meter.on_wait(began, boot_now());
            // The client has waited for its answer all the while.
            meter.on_request(|| began);
        }
        next
    }

    /// With what the gate must know of a session that has had another backend.
    fn parameters_for_move(&self) -> Vec<(String, String)> {
        let has_pid = self.member.is_none();
        let pid = has_pid.then(|| (LOGIN_PID.to_owned(), self.key.pid.to_string()));
        let listens = self.is_announced().then(|| (LISTENS.to_owned(), String::new()));
        self.parameters.iter().cloned().chain(pid).chain(listens).collect()
    }

    /// Gets a server for the request that waits.
    async fn attach(&mut self) -> Flow {
        let until = Instant::now() + self.shared.config.hold;
        let slot = Arc::clone(&self.relay.handle);
        let _waits = slot.waiting();
        self.relay.note_waiting_statement();
        let parameters = self.parameters_for_move();
        let prepared = self.relay.tracker.prepared();
        let mut all = steps(self.relay.tracker.state(), prepared.statements(), prepared.style());
        all.extend((self.relay.tracker.status() == b'E').then(failing));
        let attaching = async {
            loop {
                let mut attached = self.shared.attach(&slot, &self.target, &parameters, until).await?;
                match restore(&mut attached.server.stream, &mut attached.answer, &all).await {
                    Ok(failed) => return Ok((attached, failed)),
                    Err(RestoreError::Refused { what, why }) => {
                        return Err(ClientError::Proxy(not_rebuilt(&what, &why)));
                    }
                    Err(RestoreError::Lost) if Instant::now() >= until => {
                        return Err(ClientError::Proxy(not_rebuilt(
                            "the session's state",
                            "no reply in time",
                        )));
                    }
                    // The next attempt finds where the primary is now.
                    Err(RestoreError::Lost) => tokio::time::sleep(RETRY_PAUSE).await,
                }
            }
        };
        let attached: Result<(Attached, _), ClientError> = tokio::select! {
            attached = attaching => attached,
            () = self.relay.client_gone() => return Flow::End,
            () = wait_cancelled(&slot) => Err(ClientError::Proxy(cancelled())),
            () = self.shared.stop.cancelled() => Err(ClientError::Proxy(stopping())),
        };
        let attached = match attached {
            Ok((attached, failed)) => {
                self.relay.tracker.prepared_mut().restored(&failed);
                attached
            }
            Err(denied) => return self.denied(denied).await,
        };
        let Attached { server, primary, answer } = attached;
        let mut params = Params::default();
        for (name, value) in &answer.params {
            params.set(name, value);
        }
        self.resume_on(Box::new(server), primary, params, &answer.rest);
        // The gate or map may have changed meanwhile.
        self.signal_self()
    }

    /// There is no server for the request that waits.
    async fn denied(&mut self, denied: ClientError) -> Flow {
        match denied {
            ClientError::Proxy(error) if error.severity == "ERROR" => self.refused(error).await,
            denied => {
                self.relay.down.insert(&denied.fatal());
                self.flush_to_client().await;
                Flow::End
            }
        }
    }

    /// Fails the waiting request. A client that only listens has none, so the attach is retried.
    async fn refused(&mut self, error: SqlError) -> Flow {
        if !self.relay.has_no_request() {
            self.relay.abort_with(error.bytes());
            return Flow::Continue;
        }
        tracing::debug!(database = %self.target.database, why = error.message, "a listening client has no backend yet");
        match timeout(LISTEN_PAUSE, self.relay.client_gone()).await {
            Ok(()) => Flow::End,
            Err(_) => Flow::Continue,
        }
    }

    /// Attaches a backend and sends the client changed parameters. `rest`: output already read from it.
    fn resume_on(
        &mut self,
        server: Box<BackendConnection>,
        primary: Primary,
        mut params: Params,
        rest: &[u8],
    ) {
        if self.relay.handle.is_reading() {
            report_as_standby(&mut params);
            self.relay.handle.set_needs_primary(false);
        }
        self.relay.send_parameter_changes(params);
        self.relay.down.put_back(rest);
        self.primary = primary;
        self.relay.attach(server);
    }

    fn signal_self(&self) -> Flow {
        self.relay.handle.signal();
        Flow::Continue
    }

    /// Sends a fatal error if the stream allows it.
    async fn fatal(&mut self, error: SqlError) {
        self.end_with(&error.bytes()).await;
    }

    /// Ends the session after its backend. PostgreSQL's exit message takes precedence over `error`.
    async fn ends_with_server(&mut self, error: SqlError) {
        let said = std::mem::take(&mut self.relay.backend_exit.withheld);
        let last = match said.split_at_checked(HEADER_BYTES) {
            None => error.bytes(),
            // Add why the session cannot continue elsewhere.
            Some(([b'E', ..], body)) => {
                let ours = [(b'D', &error.detail), (b'H', &error.hint)];
                let ours = ours.map(|(of, text)| (of, text.as_deref().unwrap_or_default().as_bytes()));
                amended(body, &ours.map(|(of, text)| (of, field(body, of).unwrap_or(text))))
            }
            // PostgreSQL sent only a warning, but drivers expect an error.
            Some((_, body)) => {
                let code =
                    if field(body, b'C') == Some(b"57P02") { SqlError::CRASH.into() } else { error.code };
                let message = String::from_utf8_lossy(field(body, b'M').unwrap_or_default()).into_owned();
                let error = SqlError { code, message, ..error };
                [said, error.bytes()].concat()
            }
        };
        self.end_with(&last).await;
    }

    async fn end_with(&mut self, last: &[u8]) {
        if self.relay.down.at_boundary() && !self.relay.backend_exit.fatal_sent {
            self.abandoned = self.relay.abandon();
            self.relay.down.insert(last);
        }
        self.flush_to_client().await;
    }

    /// Closes the client's connection. The permits are released once the backend has exited.
    async fn end(self: Box<Self>, abandoned: Option<Box<AbandonedBackend>>) {
        if self.target.user == tickets::SUPERUSER {
            tracing::warn!(database = %self.target.database, session = self._entry.id, "a superuser session ends");
        }
        let ClientSession { shared, relay, member, key, _entry, _permit, .. } = *self;
        let (client, slot) = (relay.client, relay.handle);
        let server = async move {
            if let Some(abandoned) = abandoned {
                tokio::select! {
                    () = shared.end_backend(*abandoned, &slot) => {}
                    () = shared.stop.cancelled() => {}
                }
            }
            drop((member, key, _entry, _permit));
        };
        tokio::join!(crate::door::end(client, &[]), server);
    }

    async fn flush_to_client(&mut self) {
        // The deadline covers a client that does not read.
        let _ = timeout(FINAL_WRITE_DEADLINE, self.relay.flush_client()).await;
    }
}

fn not_rebuilt(what: &str, why: &str) -> SqlError {
    SqlError::shutdown(format!(
        "the session's server is gone, and {what} could not be restored on the new one"
    ))
    .fatal()
    .detail(format!("Reason: {why}"))
    .hint("Connect again and recreate the session's state.")
}

fn aborted(why: &str) -> SqlError {
    SqlError::retry(format!("the transaction was lost with its server: {why}"))
        .detail("Nothing of it has been committed.")
        .hint("Retry the transaction.")
}
