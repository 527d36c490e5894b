//! Decides what the loss of its backend means for a session, from the tracker and the backend's withheld
//! output.

use super::{PendingReply, RequestTracker};
use crate::codec::gate_message::{GATE_MESSAGE_TAG, GateMessage};
use crate::codec::header::{HEADER_BYTES, peek};
use crate::protocol::backend_exit::find_exit_message;
use crate::protocol::commit_outcome::XidReply;
use crate::protocol::prepared::StatementTexts;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LossEffect {
    /// Nothing: the next request goes to another backend.
    Keep,
    /// Only this many bare Syncs were in flight. The proxy answers them.
    Synced(usize),
    /// Only a BEGIN with this command tag was in flight. The proxy answers it, and the transaction is lost.
    Opened(&'static str),
    /// The transaction certainly did not commit.
    Aborted,
    /// The named state cannot be restored.
    State(String),
    /// A transaction with a known id was committing.
    Committing(Box<Committing>),
    /// A statement's outcome is unknown. Also names any state that cannot be restored.
    Unknown(Option<String>),
}

/// A commit whose answer was lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committing {
    /// The transaction's id.
    pub id: u64,
    /// The reply to send if it committed.
    pub answer: Vec<u8>,
    /// State that cannot be restored, for each outcome.
    pub kept_if_committed: Option<String>,
    pub kept_if_aborted: Option<String>,
}

impl RequestTracker {
    /// `rest`: the backend's withheld output. `said_all`: no output is missing after it.
    pub fn loss(&self, rest: &[u8], said_all: bool) -> LossEffect {
        if self.waits.questions() == 0 {
            return self.loss_with(Vec::new(), said_all, false);
        }
        // Work on a copy, because the client has not received these messages.
        let mut heard = self.clone();
        let (held, unread) = heard.read_remaining_replies(rest);
        // The message with which a backend exits answers nothing.
        let is_end = find_exit_message(unread).unwrap_or_default() == unread;
        heard.loss_with(held, said_all, said_all && is_end)
    }

    /// The named statements that the requests in flight prepare if they succeed, with the types that `rest` shows.
    pub(crate) fn statements_in_flight(&self, rest: &[u8]) -> StatementTexts {
        if self.prepared.pending_names().next().is_none() {
            return StatementTexts::new();
        }
        let mut heard = self.clone();
        heard.read_remaining_replies(rest);
        let names = self.prepared.pending_names();
        names.filter_map(|name| Some((name.into(), heard.prepared.get(name)?.clone()))).collect()
    }

    pub(crate) fn add_statements(&mut self, statements: StatementTexts) {
        statements.into_iter().for_each(|(name, statement)| self.prepared.insert(name, statement));
    }

    /// Consumes replies to the proxy's queries. Returns the client's messages that preceded their end, and
    /// what was not consumed.
    fn read_remaining_replies<'a>(&mut self, mut rest: &'a [u8]) -> (Vec<u8>, &'a [u8]) {
        let mut held = Vec::new();
        while self.waits.questions() > 0
            && let Ok(Some(header)) = peek(rest)
            && header.total <= rest.len()
        {
            let (unread, (message, more)) = (rest, rest.split_at(header.total));
            rest = more;
            if header.tag == GATE_MESSAGE_TAG {
                // A message of the remote gate.
                if let Some(GateMessage::Executed(report)) = GateMessage::parse(&message[HEADER_BYTES..]) {
                    self.state.executed(&report.reading());
                }
                continue;
            }
            let (is_hidden, description) =
                self.descriptions.on_server_message(header.tag, &message[HEADER_BYTES..]);
            if let Some(description) = description {
                self.prepared.described(&description);
            }
            if is_hidden {
                continue;
            }
            if self.expects_own_reply() && self.consume_own_reply(header.tag, &message[HEADER_BYTES..]) {
                continue;
            }
            let is_clients = self.waits.next().is_some_and(PendingReply::is_clients);
            match header.tag {
                // An earlier request ended inside the same block. After COMMIT AND CHAIN the status is also
                // `T`, but the xid would belong to another transaction.
                b'Z' if is_clients && message.last() == Some(&b'T') && !self.xid_query.sent_too_late => {
                    self.ready(b'T')
                }
                b'C' if is_clients => self.complete(&message[HEADER_BYTES..]),
                // A request ended its transaction or failed, so later replies do not apply.
                b'Z' | b'E' => return (held, unread),
                b'1' if !self.parse_complete() => continue,
                b'S' | b'N' | b'A' => continue,
                _ => {}
            }
            held.extend_from_slice(message);
        }
        (held, rest)
    }

    /// `heard_all`: the tracker has seen all of the backend's output.
    fn loss_with(&self, held: Vec<u8>, said_all: bool, heard_all: bool) -> LossEffect {
        if self.is_idle() {
            return self.describe().map_or(LossEffect::Keep, LossEffect::State);
        }
        if self.in_flight.mixes {
            return LossEffect::State(
                "requests whose answers cannot be told apart (a Query within a batch)".to_owned(),
            );
        }
        if self.bare_sync {
            return self.describe().map_or(LossEffect::Synced(self.waits.answers()), LossEffect::State);
        }
        if self.status == b'E' && self.is_quiet() {
            // The client already knows that the transaction failed.
            return self.describe_after_abort().map_or(LossEffect::Keep, LossEffect::State);
        }
        let aborted = || self.describe_after_abort().map_or(LossEffect::Aborted, LossEffect::State);
        if let Some(tag) = self.opens {
            return self.describe().map_or(LossEffect::Opened(tag), LossEffect::State);
        }
        let alone = self.waits.answers() + usize::from(self.batch) <= 1;
        let next = self.waits.next();
        if said_all
            && matches!(
                next,
                Some(
                    PendingReply::Call
                        | PendingReply::Own
                        | PendingReply::Restore
                        | PendingReply::Statement(_)
                        | PendingReply::Open { .. }
                )
            )
        {
            // The server answers the proxy's query before it starts the commit.
            return aborted();
        }
        if heard_all && self.waits.questions() > 0 && !self.xid_query.sent_too_late {
            // The same holds behind unanswered requests that end nothing, as when a driver pipelines Close
            // and COMMIT.
            return aborted();
        }
        if self.waits.answers() == 1
            && !self.batch
            && self.waits.are_all_clients()
            && let Some((learnt, answer)) = self.outcome.at_loss()
        {
            let XidReply::Id(id) = learnt else { return aborted() };
            return LossEffect::Committing(Box::new(Committing {
                id,
                answer: [held, answer].concat(),
                kept_if_committed: self.describe(),
                kept_if_aborted: self.describe_after_abort(),
            }));
        }
        let unknown = || LossEffect::Unknown(self.describe_after_abort());
        if self.in_transaction() {
            // Of several requests in flight the first may have ended the transaction.
            let certain = self.is_quiet() || !self.in_flight.executes || (alone && !self.in_flight.commits);
            return if certain { aborted() } else { unknown() };
        }
        if self.in_flight.executes { unknown() } else { aborted() }
    }
}
