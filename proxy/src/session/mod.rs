//! A client's session lasts as long as its connection and outlives its backends.
//!
//! [`LossEffect`] decides what a lost backend means. An idle session continues on the next one unnoticed. A
//! transaction that cannot have committed fails with 40001. A commit in flight is resolved at the next
//! primary. State that cannot be restored ends the session with a reason.

mod attach;
pub mod commit_outcome;
pub mod context;
pub mod login;
mod pooling;
mod primary_watcher;
mod registry;
pub mod remote;
mod restore;
pub mod startup;

use crate::backend::Server;
use crate::backend::abandoned::Abandoned;
use crate::cancel::CancelKey;
use crate::codec::gate_message::{Control, End};
use crate::codec::header::HEADER_BYTES;
use crate::codec::reply::{ErrorReply, amended, command_complete, field, ready_for_query};
use crate::config::{FAREWELL_DEADLINE, LAST_WORD, LISTEN_PAUSE, RETRY_PAUSE};
use crate::gate::Door;
use crate::protocol::backend_exit::farewell;
use crate::protocol::params::Params;
use crate::protocol::requests::Loss;
use crate::protocol::restore::{failing, steps};
use crate::relay::{Event, Relay};
use crate::route::{Place, Primary, Target, place};
use crate::session_handle::Slot;
use attach::Attached;
use context::Shared;
use pooling::Member;
use primary_watcher::Denied;
use quorate_throttle::Permit;
use registry::RouteEntry;
use restore::{Failure, rebuild};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use tokio::time::{Instant, timeout, timeout_at};

pub struct Made {
    pub target: Target,
    pub parameters: Vec<(String, String)>,
    pub primary: Primary,
    pub key: CancelKey,
    pub entry: RouteEntry,
    pub permit: Permit,
    /// Some if the session is pooled.
    pub member: Option<Member>,
}

pub struct Session {
    shared: Arc<Shared>,
    relay: Relay,
    target: Target,
    parameters: Vec<(String, String)>,
    /// The location of the current or last backend.
    primary: Primary,
    /// Some if the session is pooled.
    member: Option<Member>,
    /// Until then a former primary's gate may report what it delivered.
    last_word: Option<Instant>,
    /// The backend that the session had when it sent a fatal error.
    abandoned: Option<Box<Abandoned>>,
    // Released when the session ends.
    _key: CancelKey,
    _entry: RouteEntry,
    _permit: Permit,
}

const MOVED: &str = "another replica has become the primary";

/// Whether the session goes on.
enum Next {
    GoOn,
    /// Any error was already sent.
    End,
}

pub(crate) fn stopping() -> ErrorReply {
    ErrorReply::fatal("57P01", "terminating connection due to administrator command")
        .detail("The node that this client is connected to is being stopped.")
        .hint("Connect to another node of the cluster.")
}

/// PostgreSQL's wording.
fn cancelled() -> ErrorReply {
    ErrorReply::error("57014", "canceling statement due to user request")
}

/// Returns when the client cancels its waiting request. Another future of the task must register the handle's
/// waker.
async fn wait_cancelled(slot: &Slot) {
    poll_fn(|_| if slot.is_wait_cancelled() { Poll::Ready(()) } else { Poll::Pending }).await;
}

impl Session {
    pub fn new(shared: Arc<Shared>, relay: Relay, made: Made) -> Self {
        let Made { target, parameters, primary, key, entry, permit, member } = made;
        Session {
            shared,
            relay,
            target,
            parameters,
            primary,
            member,
            last_word: None,
            abandoned: None,
            _key: key,
            _entry: entry,
            _permit: permit,
        }
    }

    /// Runs the session. Rare steps are boxed to keep an idle session small.
    pub async fn run(mut self: Box<Self>) {
        loop {
            let event = match self.last_word {
                None => self.relay.event().await,
                Some(until) => timeout_at(until, self.relay.event())
                    .await
                    .unwrap_or_else(|_| Event::ServerLost(MOVED.to_owned())),
            };
            let next = match event {
                Event::Signal => Box::pin(self.look()).await,
                Event::Request if self.member.is_some() => match self.take_shared() {
                    Some(line) => Box::pin(self.attach_shared(line)).await,
                    None => Next::GoOn,
                },
                Event::Request => Box::pin(self.attach()).await,
                Event::Idle => self.release(),
                Event::Barrier => Box::pin(self.barrier()).await,
                Event::Parked if self.keeps_server() => {
                    self.relay.parking = false;
                    Next::GoOn
                }
                Event::Parked => {
                    Box::pin(self.lost_here(End::Released, "the primary is being moved to another node"))
                        .await
                }
                Event::ServerLost(why) => Box::pin(self.lost_here(End::Lost, &why)).await,
                Event::ServerEnded(why) => Box::pin(self.lost_here(End::Over, &why)).await,
                Event::Control(Control::Ended { why, end, delivered, rest }) => {
                    Box::pin(self.lost(end, &why, Some(delivered), Some(rest))).await
                }
                Event::Control(Control::NotOpen { why }) => Box::pin(self.lost_here(End::Lost, &why)).await,
                // Handled during attach or by the relay.
                Event::Control(Control::Entered { .. } | Control::Executed(_) | Control::Holds { .. }) => {
                    Next::GoOn
                }
                // After a half-close the client still reads the remaining output.
                Event::ClientClosed => Next::End,
                Event::ClientMalformed(why) => {
                    Box::pin(self.fatal(ErrorReply::fatal("08P01", why))).await;
                    Next::End
                }
            };
            if matches!(next, Next::End) {
                let abandoned = self.abandoned.take().or_else(|| self.relay.abandon());
                return Box::pin(self.end(abandoned)).await;
            }
        }
    }

    /// Reacts to a change of the gate or map, or to a shutdown.
    async fn look(&mut self) -> Next {
        if self.shared.stop.is_cancelled() {
            self.fatal(stopping()).await;
            return Next::End;
        }
        let Some(server) = &self.relay.server else { return Next::GoOn };
        match server.pass.as_ref().map(|p| p.door()) {
            Some(Door::Ended { end, why }) => return self.lost_here(end, &why).await,
            Some(door) => self.relay.parking = door == Door::Parking,
            None => {}
        }
        // A pooled backend is replaced when it is released.
        self.relay.parking |=
            self.member.is_none() && self.shared.pools.is_replaced(self.target.database, server.since);
        self.relay.outcomes = self.shared.tracks_outcomes(self.target.database);
        let now = place(&self.shared.map.borrow(), self.target.database);
        self.relay.paused = matches!(now, Place::Nowhere(_));
        match now {
            Place::At { replica, epoch, .. }
                if replica != self.primary.replica && epoch > self.primary.epoch =>
            {
                if self.relay.awaits_last_word() {
                    self.last_word.get_or_insert(Instant::now() + LAST_WORD);
                    return Next::GoOn;
                }
                self.lost_here(End::Lost, MOVED).await
            }
            _ => Next::GoOn,
        }
    }

    /// A reconnect spares a backend whose state cannot be restored. A draining gate does not.
    fn keeps_server(&self) -> bool {
        let pass = self.relay.server.as_ref().and_then(|server| server.pass.as_ref());
        pass.is_none_or(|pass| pass.door() == Door::Open) && self.relay.tracker.describe().is_some()
    }

    async fn barrier(&mut self) -> Next {
        if self.relay.barrier().await {
            self.relay.barrier_passed();
            return Next::GoOn;
        }
        self.lost_here(End::Lost, "a barrier after a cancelled commit did not pass").await
    }

    async fn lost_here(&mut self, end: End, why: &str) -> Next {
        // A remote gate reports its backend's remaining output itself.
        let is_local = self.relay.server.as_ref().is_some_and(|server| server.pass.is_some());
        let rest = if is_local { self.relay.rest() } else { (end == End::Over).then(Vec::new) };
        self.lost(end, why, None, rest).await
    }

    /// Handles the loss of the backend. `delivered`: bytes that a remote gate took. `rest`: output not sent
    /// to the client.
    async fn lost(&mut self, end: End, why: &str, delivered: Option<u64>, rest: Option<Vec<u8>>) -> Next {
        self.last_word = None;
        let at_boundary = self.relay.down.at_boundary();
        let released = end == End::Released;
        if let Some(delivered) = delivered {
            self.relay.take_back(delivered, released);
        }
        // After a cancelled quorum wait the exit message would suggest that the commit failed.
        if self.relay.backend_exit.withheld.is_empty()
            && !self.relay.is_dropping()
            && let Some(said) = rest.as_deref().and_then(farewell)
        {
            self.relay.backend_exit.withheld = said.to_vec();
        }
        let said_all = end == End::Over && rest.is_some();
        let loss = match self.relay.tracker.loss(rest.as_deref().unwrap_or_default(), said_all) {
            // The gate answered all it took, so nothing in flight was executed.
            Loss::Unknown(kept) if released => kept.map_or(Loss::Aborted, Loss::State),
            loss => loss,
        };
        let pass = self.relay.detach().and_then(|server| server.pass);
        if let Some(member) = &mut self.member {
            member.place = None;
        }
        if released && let Some(pass) = pass {
            pass.release();
        }
        if self.relay.backend_exit.fatal_sent || !at_boundary {
            self.say_rest().await;
            return Next::End;
        }
        tracing::debug!(database = %self.target.database, why, ?loss, "a session lost its server");
        match loss {
            Loss::Keep => Next::GoOn,
            Loss::Synced(answers) => {
                self.relay.answer_with(&ready_for_query(b'I').repeat(answers));
                Next::GoOn
            }
            Loss::Opened(tag) => {
                // Drivers do not expect BEGIN to fail (it breaks asyncpg's session), so the next request gets
                // the error.
                self.relay.answer_with(&[command_complete(tag), ready_for_query(b'T').to_vec()].concat());
                self.relay.tracker.is_told(b'T');
                self.relay.abort_with(aborted(why).bytes());
                Next::GoOn
            }
            Loss::Aborted => {
                self.relay.abort_with(aborted(why).bytes());
                Next::GoOn
            }
            Loss::State(kept) => self.lost_state(why, &kept).await,
            Loss::Committing(committing) => self.resolve(*committing, why).await,
            Loss::Unknown(kept) => self.unknown(why, None, kept).await,
        }
    }

    /// Gets a server for the request that waits.
    async fn attach(&mut self) -> Next {
        let until = Instant::now() + self.shared.config.hold;
        let slot = Arc::clone(&self.relay.slot);
        let _waits = slot.waiting();
        let prepared = self.relay.tracker.prepared();
        let mut all = steps(self.relay.tracker.state(), prepared.statements(), prepared.style());
        all.extend((self.relay.tracker.status() == b'E').then(failing));
        let attaching = async {
            loop {
                let mut attached = self.shared.attach(&slot, &self.target, &self.parameters, until).await?;
                match rebuild(&mut attached.server.stream, &mut attached.answer, &all).await {
                    Ok(failed) => return Ok((attached, failed)),
                    Err(Failure::Refused { what, why }) => {
                        return Err(Denied::Ours(not_rebuilt(&what, &why)));
                    }
                    Err(Failure::Lost) if Instant::now() >= until => {
                        return Err(Denied::Ours(not_rebuilt("the session's state", "no reply in time")));
                    }
                    // The next attempt finds where the primary is now.
                    Err(Failure::Lost) => tokio::time::sleep(RETRY_PAUSE).await,
                }
            }
        };
        let attached: Result<(Attached, _), Denied> = tokio::select! {
            attached = attaching => attached,
            () = self.relay.client_gone() => return Next::End,
            () = wait_cancelled(&slot) => Err(Denied::Ours(cancelled())),
            () = self.shared.stop.cancelled() => Err(Denied::Ours(stopping())),
        };
        let attached = match attached {
            Ok((attached, failed)) => {
                failed.iter().for_each(|name| self.relay.tracker.forget_statement(name));
                attached
            }
            Err(denied) => return self.denied(denied).await,
        };
        let Attached { server, primary, answer } = attached;
        let mut params = Params::default();
        for (name, value) in &answer.params {
            params.set(name, value);
        }
        self.go_on_at(server, primary, params, &answer.rest);
        // The gate or map may have changed meanwhile.
        self.look_again()
    }

    /// There is no server for the request that waits.
    async fn denied(&mut self, denied: Denied) -> Next {
        match denied {
            Denied::Ours(error) if error.severity == "ERROR" => self.refused(error).await,
            denied => {
                self.relay.down.insert(&denied.fatal());
                self.say_rest().await;
                Next::End
            }
        }
    }

    /// Fails the waiting request. A client that only listens has none, so the attach is retried.
    async fn refused(&mut self, error: ErrorReply) -> Next {
        if !self.relay.asks_nothing() {
            self.relay.abort_with(error.bytes());
            return Next::GoOn;
        }
        tracing::debug!(database = %self.target.database, why = error.message, "a listening client has no backend yet");
        match timeout(LISTEN_PAUSE, self.relay.client_gone()).await {
            Ok(()) => Next::End,
            Err(_) => Next::GoOn,
        }
    }

    /// Attaches a backend and sends the client changed parameters. `rest`: output already read from it.
    fn go_on_at(&mut self, server: Server, primary: Primary, params: Params, rest: &[u8]) {
        self.relay.tell_parameters(params);
        self.relay.down.put_back(rest);
        self.primary = primary;
        self.relay.attach(server);
    }

    fn look_again(&self) -> Next {
        self.relay.slot.signal();
        Next::GoOn
    }

    /// Sends a fatal error if the stream allows it.
    async fn fatal(&mut self, error: ErrorReply) {
        self.end_with(&error.bytes()).await;
    }

    /// Ends the session after its backend. PostgreSQL's exit message takes precedence over `error`.
    async fn ends_with_server(&mut self, error: ErrorReply) {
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
                let code = if field(body, b'C') == Some(b"57P02") { "57P02" } else { error.code };
                let message = String::from_utf8_lossy(field(body, b'M').unwrap_or_default()).into_owned();
                let error = ErrorReply { code, message, ..error };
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
        self.say_rest().await;
    }

    /// Closes the client's connection. The permits are released once the backend has exited.
    async fn end(self: Box<Self>, abandoned: Option<Box<Abandoned>>) {
        let Session { shared, relay, member, _key, _entry, _permit, .. } = *self;
        let (client, slot) = (relay.client, relay.slot);
        let server = async move {
            if let Some(abandoned) = abandoned {
                tokio::select! {
                    () = abandoned.end(|| shared.cancels.cancel_session(&slot)) => {}
                    () = shared.stop.cancelled() => {}
                }
            }
            drop((member, _key, _entry, _permit));
        };
        tokio::join!(startup::end(client, &[]), server);
    }

    async fn say_rest(&mut self) {
        // The deadline covers a client that does not read.
        let _ = timeout(FAREWELL_DEADLINE, self.relay.flush_client()).await;
    }
}

fn not_rebuilt(what: &str, why: &str) -> ErrorReply {
    ErrorReply::fatal(
        "57P01",
        format!("the session's server is gone, and {what} could not be restored on the new one"),
    )
    .detail(format!("Reason: {why}"))
    .hint("Connect again and recreate the session's state.")
}

fn aborted(why: &str) -> ErrorReply {
    ErrorReply::error("40001", format!("the transaction was lost with its server: {why}"))
        .detail("Nothing of it has been committed.")
        .hint("Retry the transaction.")
}
