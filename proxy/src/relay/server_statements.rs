//! Stops the relay at statements that concern the logical server, and at their replies. Entry node only.

use super::{Relay, RelayEvent, RelaySide};
use crate::codec::header::{HEADER_BYTES, Header, c_string, peek};
use crate::codec::reply::message;
use crate::protocol::server_statements::{ServerReplies, ServerReply, notice_of};
use crate::server_agent::ServerAnswer;
use crate::sql::guard::{self, TextFlags};
use crate::sql::server::{RewriteNotice, ServerRewrite, may_concern_server};

/// What precedes the text in a Query or Parse, the text, and what follows its terminator.
#[inline]
fn parts(tag: u8, body: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    match tag {
        b'Q' => Some((&[], body.strip_suffix(b"\0")?, &[])),
        b'P' => {
            let (name, rest) = c_string(body)?;
            c_string(rest).map(|(text, rest)| (&body[..=name.len()], text, rest))
        }
        _ => None,
    }
}

impl Relay {
    /// Whether the session must examine the next message first.
    #[inline]
    pub(super) fn stops_for_examination(&mut self, header: Header, marks: TextFlags) -> bool {
        let body = &self.up.unprocessed()[HEADER_BYTES..header.total];
        let stops = self.role == RelaySide::Entry
            && parts(header.tag, body).is_some_and(|(_, text, _)| {
                marks.has(TextFlags::CONCERNS_SERVER) || may_concern_server(text, header.tag == b'P')
            })
            && self
                .server_statements
                .as_ref()
                .is_none_or(|state| state.examined != Some(self.up.processed()));
        if stops {
            self.from_client.stop = Some(Box::new(RelayEvent::ServerStatement));
        }
        stops
    }

    /// Lets `rewrite`, which gets the session's mark, replace the text of the next message.
    pub fn examine(&mut self, rewrite: impl FnOnce(&[u8], u64) -> ServerRewrite) {
        let state =
            self.server_statements.get_or_insert_with(|| Box::new(ServerReplies::new(rand::random())));
        let next = self.up.unprocessed();
        let header =
            peek(next).ok().flatten().filter(|header| self.up.at_boundary() && header.total <= next.len());

        if let Some(header) = header
            && let Some((before, text, after)) = parts(header.tag, &next[HEADER_BYTES..header.total])
            && let found = rewrite(text, state.mark)
            // The guard must see what it refuses.
            && (!guard::refuses(text) || found.notices.contains(&RewriteNotice::CommitsStaySynchronous))
        {
            state.on_rewrite(&found);
            if self.down.at_boundary() {
                found.notices.iter().for_each(|notice| self.down.insert(&notice_of(*notice).bytes()));
            }
            if let Some(text) = found.text {
                let mut other = Vec::new();
                message(&mut other, header.tag, |out| out.extend([before, &text, b"\0", after].concat()));
                self.up.remove(header.total);
                self.up.put_back(&other);
            }
        }
        state.examined = Some(self.up.processed());
    }

    #[inline]
    pub(super) fn reply_for_server(&mut self, header: Header) -> ServerReply {
        if header.tag == b'Z' && std::mem::take(&mut self.tracker.state_mut().may_revoke_login) {
            let (answers, has_batch) = self.tracker.outstanding();
            let state =
                self.server_statements.get_or_insert_with(|| Box::new(ServerReplies::new(rand::random())));
            state.revoking_requests = (answers + usize::from(has_batch)).max(1);
        }
        let Some(state) = &mut self.server_statements else { return ServerReply::Same };
        let (message, behind) = self.down.unprocessed().split_at(header.total);
        state.on_server_message(message, behind)
    }

    /// See [`ServerReplies::take_unspread`].
    pub fn take_unspread(&mut self) -> Option<Vec<String>> {
        self.server_statements.as_mut()?.take_unspread()
    }

    /// The reply that has waited was free to leave, and goes before any news of a lost backend.
    pub fn go_on_with(&mut self, answer: ServerAnswer) {
        if let Some(state) = &mut self.server_statements {
            state.answer = Some(answer);
        }
        self.process_server_messages();
    }
}
