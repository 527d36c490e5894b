//! What a session is in the middle of: the requests whose answers are outstanding, the transaction, and what the
//! backend keeps for it. From this follows what can be done for the client when the backend is lost ([`loss`]).
//!
//! The tracker is told of every message in both directions, whole or by its beginning. It errs towards caution: a
//! request that might have committed something counts as one that did.

mod client_messages;
mod loss;
mod outstanding;
mod own_queries;

use super::commit_outcome::{Batch, Kind, Outcome};
use super::prepared::PreparedStatements;
use super::session_state::SessionState;
use super::settings::ReadingStyle;
use super::state_query::{Answer, Asks};
use crate::sql::guard::{self, Marks};
pub use loss::{Committing, Loss};
use outstanding::{CopyIn, Outstanding, Wait};
pub use own_queries::Question;
use std::collections::{BTreeSet, VecDeque};

/// Requests without an answer that a session may have; above this the relay stops reading from the client.
pub const MAX_OUTSTANDING: usize = 64 * 1024;

/// What a statement that was prepared may do to the transaction block.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Does {
    commits: bool,
    /// Commits it or rolls it back.
    ends: bool,
    /// Is there for that.
    leaves: bool,
}

impl Does {
    fn more(&mut self, marks: Marks) {
        self.commits |= marks.has(Marks::MAY_COMMIT);
        self.ends |= marks.may_end_block();
        self.leaves |= marks.leaves_block();
    }
}

/// What the unanswered requests may have done. Cleared when all are answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct InFlight {
    /// A request in flight may have executed something.
    executes: bool,
    /// A request in flight may have committed something.
    commits: bool,
    /// A request in flight may have ended the transaction block.
    ends: bool,
    /// Who sent the requests in flight means to be in no block behind them.
    leaves: bool,
    /// Within a batch a Query was sent: which of the answers is whose cannot be told until there is none to come.
    mixes: bool,
    /// Requests were in flight behind others since nothing was.
    piped: bool,
}

/// What the CommandComplete messages since the last ReadyForQuery reported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct SinceReady {
    /// The transaction block of the last ReadyForQuery has ended since, within a request of several statements.
    ended_block: bool,
    /// And what it did was committed.
    committed_block: bool,
    /// Or the last that was said of it is that it was taken back.
    rolled_back: bool,
    /// A command was completed since the last ReadyForQuery.
    completed: bool,
    /// A transaction block was opened since the last ReadyForQuery.
    opened_block: bool,
}

/// Progress of the query for the transaction id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct XidQueryState {
    /// A question stands in the batch that was begun.
    sent: bool,
    /// When the last question was sent, a request in flight might have ended the transaction, or there was none.
    sent_too_late: bool,
    /// The answer to a question within a batch has begun.
    reply_started: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tracker {
    /// Of the last ReadyForQuery: idle `I`, in a transaction `T`, in a failed one `E`.
    status: u8,
    waits: Outstanding,
    /// Extended-protocol messages were sent and no Sync after them.
    batch: bool,
    /// What was begun last is a Sync that ends nothing, and so is all before it that has no answer.
    bare_sync: bool,
    /// All that is in flight is a Query that opens a block, and nothing of its answer has come. This is what it is.
    opens: Option<&'static str>,
    /// The server waits for the client's copy data.
    copy_in: bool,
    /// The unnamed statement, and all named ones together.
    unnamed: Does,
    named: Does,
    /// A statement that may commit was bound in this transaction.
    bound_commits: bool,
    state: SessionState,
    prepared: PreparedStatements,
    /// Parse messages of ours that are not answered, by their numbers among all.
    ours: VecDeque<u32>,
    outcome: Outcome,
    /// What is bound in the batch that was begun.
    bound: Batch,
    unnamed_kind: Kind,
    /// Whether the session will be moved by whoever keeps this: what its backend holds is remembered.
    remembers: bool,
    /// Requests begun, for those who have to tell one from the next.
    requests: u64,
    in_flight: InFlight,
    since_ready: SinceReady,
    xid_query: XidQueryState,
}

impl Default for Tracker {
    fn default() -> Self {
        Tracker {
            status: b'I',
            waits: Outstanding::default(),
            batch: false,
            bare_sync: false,
            opens: None,
            copy_in: false,
            unnamed: Does::default(),
            named: Does::default(),
            bound_commits: false,
            state: SessionState::default(),
            prepared: PreparedStatements::default(),
            ours: VecDeque::new(),
            outcome: Outcome::default(),
            bound: Batch::default(),
            unnamed_kind: Kind::Other,
            remembers: false,
            in_flight: InFlight::default(),
            since_ready: SinceReady::default(),
            xid_query: XidQueryState::default(),
            requests: 0,
        }
    }
}

impl Tracker {
    /// One that remembers what a backend holds for the session.
    pub fn remembering() -> Tracker {
        Tracker { remembers: true, ..Tracker::default() }
    }

    /// One next to a server whose client entered at another node.
    pub fn at_gate() -> Tracker {
        Tracker { prepared: PreparedStatements::default().at_gate(), ..Tracker::default() }
    }

    /// What the client prepares has other names on its servers ([`StatementNames`](crate::protocol::statement_names::StatementNames)).
    pub fn share_servers(&mut self) {
        self.prepared.rename();
    }

    /// A Parse of ours is sent within what the client sends, behind `before` others.
    pub fn prepare_ours(&mut self, before: u32) {
        self.ours.push_back(before);
        self.prepared.prepare(b"", b"", false);
    }

    /// No answer is outstanding and no request begun.
    #[inline]
    pub fn is_quiet(&self) -> bool {
        self.waits.answers() == 0 && !self.batch && !self.copy_in
    }

    /// What is waited for next is the end of a transaction, which a quorum has to have first.
    #[inline]
    pub fn awaits_end(&self) -> bool {
        self.in_flight.ends
            && !matches!(
                self.waits.front(),
                Some(Wait::Call | Wait::Own | Wait::Restore | Wait::Statement(_))
            )
    }

    /// Quiet and outside a transaction: here a session may change its backend.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.status == b'I' && self.is_quiet()
    }

    pub fn status(&self) -> u8 {
        self.status
    }

    pub fn in_transaction(&self) -> bool {
        self.status != b'I'
    }

    /// Whether what is in flight was to end the transaction block.
    pub fn leaves_block(&self) -> bool {
        self.in_flight.leaves
    }

    /// What a statement that was prepared does. One of which nothing is remembered may do what any of them does.
    fn does(&self, statement: &[u8]) -> Does {
        if statement.is_empty() {
            return self.unnamed;
        }
        let Some(prepared) = self.prepared.get(statement).filter(|_| self.named.ends) else {
            return self.named;
        };
        let mut does = Does::default();
        does.more(guard::read(prepared.text()));
        does
    }

    /// Whether a statement that was prepared is there to end a transaction block.
    pub fn leaves_block_by(&self, statement: &[u8]) -> bool {
        self.does(statement).leaves
    }

    /// The client has been told that it is in a block: an open one (`T`), or one that has failed (`E`).
    pub fn is_told(&mut self, status: u8) {
        self.status = status;
    }

    /// The client, which is in none, has been told that its transaction block is open; its server has not been asked for it.
    pub fn opens_here(&mut self) {
        self.prepared.close(b"");
    }

    /// The server is asked to open that block now, in front of the client's next message or `alone`.
    pub fn open_block(&mut self, alone: bool) {
        self.waits.push(Wait::Open { alone });
        self.status = b'T';
        self.bare_sync = false;
        self.opens = None;
    }

    /// What the server says next is about such a block.
    #[inline]
    pub fn is_opening(&self) -> bool {
        matches!(self.waits.next(), Some(Wait::Open { .. }))
    }

    /// The server has yet to open such a block, whatever it is to answer before: the client's message belongs to it.
    pub fn has_sent_opening(&self) -> bool {
        self.waits.opens()
    }

    /// What the server says next is about such a block, and what the client sends meanwhile has to wait.
    #[inline]
    pub fn is_opening_alone(&self) -> bool {
        matches!(self.waits.next(), Some(Wait::Open { alone: true }))
    }

    pub fn requests(&self) -> u64 {
        self.requests
    }

    /// What the server holds for the session.
    pub fn state(&self) -> &SessionState {
        &self.state
    }

    pub fn state_mut(&mut self) -> &mut SessionState {
        &mut self.state
    }

    /// What the client has prepared by the protocol.
    pub fn prepared(&self) -> &PreparedStatements {
        &self.prepared
    }

    pub fn prepared_mut(&mut self) -> &mut PreparedStatements {
        &mut self.prepared
    }

    /// Whether the server has, or may have, what no other client of it must find, or what this one would miss at another.
    #[inline]
    pub fn holds(&self) -> bool {
        self.state.holds() || self.prepared.are_too_many()
    }

    /// What that is, in words.
    pub fn describe_hold(&self) -> Option<String> {
        self.state.describe_hold().or_else(|| self.prepared.describe())
    }

    /// What the server is to be asked for.
    pub fn ask_for_state(&mut self) -> &Asks {
        self.state.ask()
    }

    /// The first thing that is lost with the server, in words.
    pub fn describe(&self) -> Option<String> {
        self.state.describe().or_else(|| self.prepared.describe())
    }

    /// As [`Tracker::describe`], when the transaction that is open is lost with it.
    pub fn describe_after_abort(&self) -> Option<String> {
        self.state.describe_after_abort().or_else(|| self.prepared.describe())
    }

    pub fn is_overfull(&self) -> bool {
        self.waits.len() >= MAX_OUTSTANDING
    }

    /// Answers that are outstanding, and whether a batch was begun behind them.
    pub fn outstanding(&self) -> (usize, bool) {
        (self.waits.answers(), self.batch)
    }

    /// `ReadyForQuery`.
    #[inline]
    pub fn ready(&mut self, status: u8) {
        if let Some(Wait::Sync(parses)) = self.waits.answered() {
            self.prepared.synced(parses);
            while self.ours.front().is_some_and(|number| (parses.wrapping_sub(*number) as i32) > 0) {
                self.ours.pop_front();
            }
        }
        if self.waits.questions() == 0 {
            self.outcome.answered();
        } else {
            self.outcome.answered_before();
        }
        self.xid_query.reply_started = false;
        self.prepared.ready();
        let was_open = self.in_transaction();
        self.status = status;
        self.copy_in = false;
        let SinceReady { committed_block: committed, rolled_back, completed, .. } =
            std::mem::take(&mut self.since_ready);
        let rolled_back = rolled_back && was_open;
        if status == b'I' && self.waits.answers() == 0 {
            self.bound_commits = false;
        }
        if committed && (status != b'I' || self.waits.answers() > 0) {
            self.state.chained();
        }
        if self.waits.answers() > 0 || self.batch {
            // Its client knows of some of it.
            self.state.answered();
            self.in_flight.piped = true;
        } else {
            let InFlight { commits, piped, .. } = std::mem::take(&mut self.in_flight);
            self.waits.clear();
            if status == b'I' {
                if rolled_back && !piped {
                    self.state.rolled_back();
                }
                self.state.settle(commits);
            } else {
                if status == b'E' && !completed && !piped {
                    self.state.done_nothing();
                }
                self.state.answered();
            }
        }
    }

    /// `CopyInResponse`: what the server reads until the copy's end is data, and a Sync among it is ignored.
    pub fn copy_in_response(&mut self) {
        let copy = self.waits.copies_in();
        self.copy_in = copy != CopyIn::Ended;
        self.batch |= copy == CopyIn::GoesInBatch;
    }

    /// Whether a CommandComplete or ReadyForQuery, not told to the tracker yet, may tell of a commit. Outside a
    /// transaction block every statement commits by itself, and so does the end of a batch.
    pub fn may_tell_of_commit(&self, tag: u8, body: &[u8]) -> bool {
        let command = body.strip_suffix(b"\0").unwrap_or(body);
        match tag {
            b'C' => {
                let begins = matches!(command, b"BEGIN" | b"START TRANSACTION");
                let ends = command.starts_with(b"COMMIT") || command == b"PREPARE TRANSACTION";
                let inside = self.in_transaction() || self.since_ready.opened_block;
                ends || !begins && (!inside || self.since_ready.ended_block)
            }
            b'Z' => body.first() == Some(&b'I') && self.in_flight.executes,
            _ => false,
        }
    }

    /// The body of a CommandComplete.
    #[inline]
    pub fn complete(&mut self, body: &[u8]) {
        let command = body.strip_suffix(b"\0").unwrap_or(body);
        self.outcome.tell();
        self.since_ready.completed = true;
        self.opens = None;
        self.since_ready.ended_block |= matches!(command, b"COMMIT" | b"ROLLBACK" | b"PREPARE TRANSACTION");
        self.since_ready.committed_block |= matches!(command, b"COMMIT" | b"PREPARE TRANSACTION");
        self.since_ready.rolled_back = command == b"ROLLBACK" && !self.since_ready.committed_block;
        self.since_ready.opened_block |= matches!(command, b"BEGIN" | b"START TRANSACTION");
        match command {
            b"DISCARD ALL" => {
                self.state.discarded_all();
                self.prepared.clear();
            }
            b"DEALLOCATE ALL" => self.prepared.clear(),
            _ => {}
        }
    }

    /// In a transaction that has failed nothing is carried out before its end.
    #[inline]
    pub fn carries_out(&self) -> bool {
        self.status != b'E' || self.in_flight.ends
    }

    /// The server has answered with an error, or was to be heard with one.
    #[inline]
    pub fn request_failed(&mut self) {
        self.state.request_failed();
        self.since_ready.rolled_back = false;
    }

    /// `ParseComplete`. False: of a Parse of ours.
    #[inline]
    pub fn parse_complete(&mut self) -> bool {
        let is_ours = self.ours.front().is_some_and(|number| *number == self.prepared.parses_answered());
        if is_ours {
            self.ours.pop_front();
        } else {
            self.outcome.tell();
        }
        self.prepared.parse_complete();
        !is_ours
    }

    /// PostgreSQL has said how it reads literals from now on.
    pub fn set_style(&mut self, style: ReadingStyle) {
        self.prepared.set_style(style);
    }

    /// The server was asked what it holds, and said this.
    /// Returns the names of statements of the protocol that it has, if it was asked for them and they are not the client's.
    pub fn learn(&mut self, answer: Option<Answer>) -> Option<BTreeSet<Box<[u8]>>> {
        let parsed = self.state.learn(answer, self.prepared.style())?;
        if self.prepared.are_renamed() {
            return Some(parsed);
        }
        self.prepared.learn(&parsed);
        None
    }

    /// A statement could not be prepared again.
    pub fn forget_statement(&mut self, name: &[u8]) {
        self.prepared.close(name);
    }

    /// Whether the answer that comes next is that of a Query.
    pub fn answers_simple(&self) -> bool {
        self.waits.front() == Some(Wait::Simple)
    }

    /// Nothing is in flight any more: it never reached a server, or the session has been told that it was lost.
    pub fn reset(&mut self) {
        let mut state = std::mem::take(&mut self.state);
        state.forget_fresh();
        let mut prepared = std::mem::take(&mut self.prepared);
        prepared.forget_pending();
        *self = Tracker {
            state,
            prepared,
            requests: self.requests,
            remembers: self.remembers,
            // Of statements that are prepared again.
            unnamed: self.unnamed,
            named: self.named,
            ..Tracker::default()
        };
    }
}

#[cfg(test)]
mod tests;
