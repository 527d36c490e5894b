//! Puts a [`Restriction`] between the relay and its backend while the database's mode refuses something.

use super::Relay;
use crate::codec::header::{HEADER_BYTES, Header};
use crate::gate::throttled;
use crate::protocol::restriction::{ReplyFate, Restriction};
use quorate_throttle::Mode;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::AsyncWrite;

impl Relay {
    #[inline]
    fn restriction(&self) -> Option<&Restriction> {
        self.throttle.as_ref()?.restriction.as_ref()
    }

    #[inline]
    pub(super) fn is_restricted(&self) -> bool {
        self.restriction().is_some()
    }

    pub(super) fn hides_replies(&self) -> bool {
        self.restriction().is_some_and(Restriction::hides_replies)
    }

    /// Begins, changes or ends the restriction before a message. Returns false if earlier requests must end first.
    #[inline]
    pub(super) fn follow_mode(&mut self) -> bool {
        let Some(throttle) = &mut self.throttle else { return true };
        if throttle.restriction.is_none() && throttle.allowance.mode() == Mode::None {
            return true;
        }
        let verdict = throttle.allowance.verdict();
        let mode = verdict.as_ref().map_or(Mode::None, |verdict| verdict.mode);
        if let Some(verdict) = &verdict {
            throttle.mode_error = throttled(verdict).bytes();
        }
        let is_still = self.tracker.is_quiet() && !self.tracker.expects_own_reply() && !self.up.has_unsent();
        match &mut throttle.restriction {
            Some(restriction) => restriction.mode = mode,
            None if is_still => throttle.restriction = Some(Restriction::new(mode, self.tracker.status())),
            // An open batch is answered only once it is complete.
            None => return self.tracker.outstanding().1,
        }
        throttle.restriction.take_if(|restriction| is_still && restriction.is_finished());
        self.handle.set_restricted(mode != Mode::None);
        true
    }

    /// Like [`Relay::poll_write_server`]. What the restriction holds back goes on after the next reply.
    pub(super) fn poll_write_restricted(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Relay { throttle, server, up, tracker, pooling, .. } = self;
        let restriction = throttle.as_mut().and_then(|throttle| throttle.restriction.as_mut());
        let Some((restriction, server)) = restriction.zip(server.as_mut()) else { return Poll::Ready(()) };
        loop {
            if restriction.out.is_empty() && up.has_unsent() {
                let text_of = |name: &[u8]| match &pooling.names {
                    Some(names) => names.on_server().text_of(name),
                    None => tracker.prepared().get(name).map(|statement| statement.text()),
                };
                let taken = restriction.take(up.unsent(), text_of);
                up.advance(taken);
            }
            if server.write_failed {
                restriction.out.clear();
                up.discard_unsent();
            }
            if restriction.out.is_empty() {
                return if up.has_unsent() { Poll::Pending } else { Poll::Ready(()) };
            }
            if server.permit.as_ref().is_some_and(|pass| !pass.may_enter()) {
                return Poll::Pending;
            }
            match ready!(Pin::new(&mut server.stream).poll_write(cx, &restriction.out)) {
                Ok(written) if written > 0 => drop(restriction.out.drain(..written)),
                _ => server.write_failed = true,
            }
        }
    }

    /// Shows the server's next message to the restriction, once, and returns whether it answers an added one.
    #[inline]
    pub(super) fn is_reply_to_restriction(&mut self, header: Header) -> bool {
        let Some(throttle) = &mut self.throttle else { return false };
        let Some(restriction) = &mut throttle.restriction else { return false };
        let (at, seen) = (self.down.processed(), self.down.unprocessed());
        if at < throttle.next_reply {
            return false;
        }
        throttle.next_reply = at + header.total as u64;
        let fate = restriction.on_reply(header.tag, &seen[HEADER_BYTES..header.total.min(seen.len())]);
        throttle.is_mode_error = fate == ReplyFate::Reword;
        fate == ReplyFate::Hide && header.total <= seen.len()
    }
}
