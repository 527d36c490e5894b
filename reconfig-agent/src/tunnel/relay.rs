//! Forwards both directions of a connection in one task.
//!
//! This is on the path of every commit, so it uses no channel, per-message lock or copy, and parses only
//! message heads. Timers serve only the delays of `batched_feed`, `learner_delay` and `apply_delay`.
//! Replication has no half-open connections: when one side closes, its last bytes are delivered and the relay
//! ends.

use super::apply_delay::Applied;
use super::half_duplex::{Pass, Pump, PumpError, Step};
use super::parser::{KEEPALIVE_REQUEST, Sighting, Tap, Tidings};
use super::scan::Malformed;
use super::telemetry::Traffic;
use quorate_transport::{LocalStream, PeerStream};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, Sleep};

/// How long one side may take for the last bytes of the other.
const DRAIN_LIMIT: Duration = Duration::from_secs(2);

/// Rounds before the relay yields to other tasks, and releases its lock for a cut.
const ROUNDS_PER_POLL: u32 = 16;

/// Observes and paces a relay. Called inside its poll, so it must not block.
pub trait Observe: Send + Unpin {
    /// Called before the bytes are forwarded.
    fn saw(&mut self, event: Sighting);
    /// Whether the primary is asked for a keepalive when a stream begins.
    fn asks_for_keepalive(&self) -> bool {
        false
    }
    /// Whether to drop write-only reports and delay apply-only reports.
    fn thins_reports(&self) -> bool {
        false
    }
    /// Until when to pause reads from the primary, because another standby acknowledges first.
    fn waits_until(&self) -> Option<Instant> {
        None
    }
    /// Until when to hold the bytes read from the primary. The relay asks again then.
    fn holds_until(&mut self) -> Option<Instant> {
        None
    }
    /// Reports the size of one read from the primary.
    fn took_from_primary(&mut self, _bytes: usize) {}
    /// Everything received from the standby so far was handed to the primary's side.
    fn delivered_to_primary(&mut self) {}
}

/// A side of a relay.
pub trait Side: AsyncRead + AsyncWrite + Unpin {
    /// Suppresses wake-ups until the next read. Only a hint.
    fn mute(&mut self) {}
}

impl Side for LocalStream {
    fn mute(&mut self) {
        LocalStream::mute(self);
    }
}

impl Side for PeerStream {}

/// How a relay ended.
#[derive(Debug, thiserror::Error)]
pub enum End {
    #[error("the standby's side closed the connection")]
    Standby,
    #[error("the primary's side closed the connection")]
    Primary,
    #[error("the connection broke: {0}")]
    Broken(std::io::Error),
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("one side did not take the last bytes of the other")]
    Undelivered,
    #[error("it was cut")]
    Cut,
}

impl From<PumpError> for End {
    fn from(error: PumpError) -> End {
        match error {
            PumpError::Sink(error) => End::Broken(error),
            PumpError::Malformed(malformed) => End::Malformed(malformed),
        }
    }
}

/// `S` is the standby's side, `P` the primary's.
pub struct Relay<S, P, O> {
    standby: S,
    primary: P,
    observer: O,
    tap: Tap,
    applied: Applied,
    down: Pump,
    up: Pump,
    drain: Option<Pin<Box<Sleep>>>,
    turn: Option<Pin<Box<Sleep>>>,
    alarm: Option<Pin<Box<Sleep>>>,
    traffic: Traffic,
}

impl<S, P, O> Relay<S, P, O>
where
    S: Side,
    P: Side,
    O: Observe,
{
    /// `received` was already read from the primary's side: whole messages or a part of one, less than a buffer.
    pub fn new(
        standby: S,
        primary: P,
        observer: O,
        received: &[u8],
        traffic: Traffic,
    ) -> Result<Self, Malformed> {
        let mut relay = Relay {
            standby,
            primary,
            observer,
            tap: Tap::default(),
            applied: Applied::default(),
            down: Pump::preloaded(received),
            up: Pump::default(),
            drain: None,
            turn: None,
            alarm: None,
            traffic,
        };
        relay.tap.primary_said(received, |event| relay.observer.saw(event))?;
        Ok(relay)
    }

    /// Whether reads from the primary pause. They do only while nothing is buffered.
    fn waits_its_turn(&mut self, cx: &mut Context<'_>) -> bool {
        if !self.down.is_idle() {
            return false;
        }
        let Some(until) = self.observer.waits_until() else { return false };
        self.sleeps(cx, until)
    }

    /// Whether `until` is in the future. If so, schedules a wake-up.
    fn sleeps(&mut self, cx: &mut Context<'_>, until: Instant) -> bool {
        let turn = self.turn.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(until)));
        if turn.deadline() != until {
            turn.as_mut().reset(until);
        }
        turn.as_mut().poll(cx).is_pending()
    }

    /// Releases held bytes when the observer allows it or the primary's side has closed.
    fn look_at_held(&mut self, cx: &mut Context<'_>) {
        while self.down.is_held() {
            match self.observer.holds_until().filter(|_| !self.down.source_ended()) {
                Some(until) if self.sleeps(cx, until) => return,
                Some(_) => {}
                None => self.down.release(),
            }
        }
    }

    /// Resumes reads from the standby, or sends the delayed apply report, when due.
    fn look_at_applied(&mut self, cx: &mut Context<'_>) {
        let Some(due) = self.applied.due() else { return };
        // An early wake-up is cheaper than resetting the timer for every report.
        let alarm = self.alarm.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(due)));
        if alarm.as_mut().poll(cx).is_pending() {
            return;
        }
        if alarm.deadline() < due {
            alarm.as_mut().reset(due);
            if alarm.as_mut().poll(cx).is_pending() {
                return;
            }
        }
        self.applied.listens();
        // Otherwise the report follows the bytes in flight, or they supersede it.
        if self.up.is_idle()
            && self.tap.is_between_messages_of_standby()
            && let Some(report) = self.applied.take()
        {
            self.up.inject(&report);
        }
    }

    fn round(&mut self, cx: &mut Context<'_>) -> Result<bool, End> {
        self.look_at_held(cx);
        self.look_at_applied(cx);
        let waits = self.waits_its_turn(cx);
        let Relay { standby, primary, observer, tap, applied, down, up, traffic, .. } = self;
        let (mut began, mut all_flushed) = (false, false);
        let (mut downward, mut upward) = (Step::default(), Step::default());
        if waits {
            primary.mute();
        } else {
            downward = down.step(cx, primary, standby, |bytes| {
                tap.primary_said(bytes, |event| {
                    began |= event == Sighting::CopyBothBegan;
                    observer.saw(event);
                })?;
                Ok(if observer.holds_until().is_some() { Pass::Hold } else { Pass::Forward })
            })?;
        }
        if downward.read > 0 {
            observer.took_from_primary(downward.read);
        }
        if downward.wrote > 0 {
            applied.spoken_to();
        }
        if began && observer.asks_for_keepalive() && tap.is_between_messages_of_standby() {
            up.inject(&KEEPALIVE_REQUEST);
        }
        if !applied.is_quiet() {
            upward = up.step(cx, standby, primary, |bytes| {
                let tidings = if observer.thins_reports() { tap.tidings(bytes) } else { Tidings::Other };
                match tidings {
                    Tidings::Written => return Ok(Pass::Withhold),
                    Tidings::Applied if applied.put_aside(bytes, Instant::now()) => {
                        return Ok(Pass::Withhold);
                    }
                    Tidings::Applied | Tidings::Other => {}
                }
                let mut reports = false;
                tap.standby_said(bytes, |event| {
                    if matches!(event, Sighting::Flushed { .. }) {
                        applied.superseded();
                        reports = true;
                    }
                    observer.saw(event);
                })?;
                all_flushed = reports && tidings == Tidings::Other && tap.is_all_flushed();
                Ok(Pass::Forward)
            })?;
        }
        if all_flushed && observer.thins_reports() && up.is_idle() && applied.all_flushed(Instant::now()) {
            standby.mute();
        }
        if upward.delivered {
            observer.delivered_to_primary();
        }
        traffic.count(downward.wrote, upward.wrote);
        Ok(downward.read + downward.wrote + upward.read + upward.wrote > 0)
    }

    fn ended(&mut self, cx: &mut Context<'_>) -> Option<End> {
        if self.down.closed() {
            return Some(End::Primary);
        }
        if self.up.closed() {
            return Some(End::Standby);
        }
        if self.down.source_ended() || self.up.source_ended() {
            let drain = self.drain.get_or_insert_with(|| Box::pin(tokio::time::sleep(DRAIN_LIMIT)));
            if drain.as_mut().poll(cx).is_ready() {
                return Some(End::Undelivered);
            }
        }
        None
    }
}

impl<S, P, O> Future for Relay<S, P, O>
where
    S: Side,
    P: Side,
    O: Observe,
{
    type Output = End;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<End> {
        let relay = self.get_mut();
        for _ in 0..ROUNDS_PER_POLL {
            let moved = match relay.round(cx) {
                Ok(moved) => moved,
                Err(end) => return Poll::Ready(end),
            };
            if let Some(end) = relay.ended(cx) {
                return Poll::Ready(end);
            }
            if !moved {
                relay.down.rest();
                relay.up.rest();
                return Poll::Pending;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }
}
