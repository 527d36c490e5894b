//! What the relay does for a session in transaction pooling mode.

use super::Relay;
use crate::codec::header::{HEADER_BYTES, Header, c_string, peek};
use crate::protocol::restore::{closing, prelude_with};
use crate::protocol::startup_settings::{StartupSettings, restoring};
use crate::protocol::statement_names::{MessageToRewrite, RewriteBuffer, StatementNames};
use crate::sql::{self, Catalog};
use std::cell::RefCell;
use std::sync::LazyLock;

thread_local! {
    /// The beginning of a message that is renamed.
    static RENAMED: RefCell<RewriteBuffer> = RefCell::default();
}

/// State of a session that shares its backends.
#[derive(Debug, Default)]
pub struct PoolingState {
    /// Some exactly if the session is pooled.
    pub names: Option<Box<StatementNames>>,
    pub startup_settings: StartupSettings,
    /// Sent before the next request, which does not wait for it. Its failure is tolerated.
    pub prelude: Option<Vec<u8>>,
    /// The reason for pinning was published.
    pub pinned: bool,
    /// Requests that had begun when the server was attached.
    pub requests_before: u64,
}

impl Relay {
    /// Adapts a pooled backend to this client before its message with that tag.
    #[inline]
    pub(super) fn send_prelude(&mut self, tag: u8) {
        if let Some(prelude) = self.pooling.prelude.take() {
            self.exchange_first(&prelude);
        }
        if self.tracker.state().misses_settings() && self.tracker.is_idle() {
            let prelude = prelude_with(self.tracker.state().missing_on_server());
            self.tracker.state_mut().mark_settings_restored();
            self.restore_first(&prelude);
        }
        // Otherwise statements are closed when a backend changes hands, which that of a pinned session never does.
        if let Some(naming) = &mut self.pooling.names
            && tag == b'P'
            && self.tracker.is_quiet()
            && let Some(step) = closing(&naming.to_close())
        {
            self.exchange_first(&step.bytes);
        }
    }

    fn exchange_first(&mut self, messages: &[u8]) {
        self.up.insert(messages);
        self.sent_up += messages.len() as u64;
        self.tracker.exchange();
    }

    fn restore_first(&mut self, messages: &[u8]) {
        self.up.insert(messages);
        self.sent_up += messages.len() as u64;
        self.tracker.restore();
    }

    /// Restores startup settings after a possible RESET. Returns false while that request is unanswered; the
    /// next message must wait.
    #[cold]
    pub(super) fn restores_start(&mut self, tag: u8) -> bool {
        let (answers, batch) = self.tracker.outstanding();
        if batch || !matches!(tag, b'Q' | b'P' | b'B' | b'F') {
            return true;
        }
        if answers > 0 {
            return false;
        }
        self.pooling.startup_settings.are_restored();
        // A failed block rolls its RESET back. Between transactions `send_prelude` may already know what is
        // missing.
        let is_known = self.tracker.is_idle() && self.tracker.state().misses_settings();
        if self.tracker.status() != b'E' && !is_known {
            let restoring = restoring(self.tracker.state().start());
            self.restore_first(&restoring);
        }
        true
    }

    /// Rewrites statement names in a message of which `seen` bytes are buffered. `begins`: no other request
    /// is in flight. Returns false if unchanged. The rest of a large message stays unprocessed.
    #[cold]
    pub(super) fn rename(&mut self, header: Header, seen: usize, begins: bool) -> bool {
        let Some(naming) = &mut self.pooling.names else { return false };
        if !matches!(header.tag, b'Q' | b'P' | b'B' | b'D' | b'C') {
            return false;
        }
        let is_parse = header.tag == b'P';
        if is_parse && naming.is_full() {
            self.malformed("too many prepared statements");
            return false;
        }
        let prepared = self.tracker.prepared();
        let whole = seen >= header.total;
        let is_named = self.up.unprocessed().get(HEADER_BYTES).is_some_and(|first| *first != 0);
        let known = whole && !(is_parse && is_named && !prepared.remembers_last());
        // The tracker has counted this one already.
        let parses = prepared.parses_sent().wrapping_sub(u32::from(is_parse));
        if begins {
            naming.set_plan_settings(self.tracker.state().settings(), prepared.style());
        }
        RENAMED.with_borrow_mut(|out| {
            out.clear();
            let seen = &self.up.unprocessed()[..seen.min(header.total)];
            let (failed, in_block) = (self.tracker.status() == b'E', self.tracker.status() != b'I');
            let message = MessageToRewrite { seen, whole: known, parses, begins, failed, in_block };
            let Some(rewritten) = naming.rewrite(message, out) else { return false };
            if !whole {
                self.up.begin_large(header);
            }
            self.up.remove(rewritten.head);
            if rewritten.exchanges > 0 {
                self.up.insert(&out.exchanges);
                self.sent_up += out.exchanges.len() as u64;
                self.replay.comes_behind(out.exchanges.len());
                self.tracker.exchange_before(rewritten.exchanges, header.tag == b'Q');
            }
            self.up.insert(&out.head);
            self.sent_up += out.head.len() as u64;
            if whole {
                let rest = header.total - rewritten.head;
                self.up.pass(rest);
                self.sent_up += rest as u64;
            }
            if rewritten.parses {
                self.tracker.prepare_ours(parses);
            }
            if rewritten.checks.is_some() {
                self.tracker.descriptions_mut().check(parses, rewritten.checks, header.tag);
            }
            true
        })
    }

    /// Whether the backend can return to the pool.
    #[inline]
    pub(super) fn may_release(&mut self) -> bool {
        if self.pooling.names.is_none()
            || self.server.is_none()
            || !self.tracker.is_idle()
            || self.up.has_unsent()
            || self.down.has_unprocessed()
            || self.state_query.running.is_some()
            // The request that the backend was attached for has not been sent yet.
            || self.tracker.requests() == self.pooling.requests_before && self.up.has_unprocessed()
        {
            return false;
        }
        if self.tracker.holds() || self.evidence.changed_since_startup() {
            self.note_pinned();
            return false;
        }
        // A cancel in flight must not hit the next client. Publish the activity first: a cancel that is not
        // seen below then finds the session idle.
        self.note_activity();
        self.guard.is_done()
            && self.failed_block.pending.is_none()
            && !self.client_state.ended
            && self.up.at_boundary()
            && self.down.at_boundary()
            && self.server.as_ref().is_some_and(|s| {
                !s.write_failed && !s.unflushed && !s.write_closed && !s.cancelled_commit.is_dropping()
            })
            && !self.handle.is_cancelling()
    }

    /// Publishes why the session is pinned, once that is known.
    #[cold]
    fn note_pinned(&mut self) {
        if self.pooling.pinned || self.may_query_state() {
            return;
        }
        self.pooling.pinned = true;
        let why = self.tracker.describe_hold();
        self.handle.set_pinned(Some(why.unwrap_or_else(|| "a setting that could not be judged".to_owned())));
    }

    /// Custom variables that the buffered requests set before anything could read them. A read of an unset
    /// variable must return NULL, not an empty string left by another client.
    pub fn makes_variables(&self) -> Vec<Box<[u8]>> {
        static NOTHING_DEFINED: LazyLock<Catalog> = LazyLock::new(Catalog::default);
        let mut names = Vec::new();
        let mut rest = self.up.unprocessed();
        while let Ok(Some(header)) = peek(rest)
            && let Some((message, behind)) = rest.split_at_checked(header.total)
        {
            let body = &message[HEADER_BYTES..];
            let text = match header.tag {
                b'Q' => c_string(body),
                b'P' => c_string(body).and_then(|(_, rest)| c_string(rest)),
                b'B' if names.is_empty() => break,
                _ => None,
            };
            if let Some((text, _)) = text {
                let made = sql::analyse(text, Some(&NOTHING_DEFINED)).placeholders;
                if made.is_empty() || reads_variables(text) {
                    break;
                }
                names.extend(made);
            }
            rest = behind;
        }
        names
    }
}

fn reads_variables(text: &[u8]) -> bool {
    let word = b"current_setting";
    text.windows(word.len()).any(|part| part.eq_ignore_ascii_case(word))
}
