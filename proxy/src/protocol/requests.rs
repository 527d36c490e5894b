//! Tracks a session's unanswered requests, transaction status and backend state, which determine the
//! [`LossEffect`].
//!
//! The tracker sees messages of both directions, whole or by their start. It is conservative: a request that
//! might have committed counts as one that did.

mod client_messages;
mod loss;
mod outstanding;
mod own_queries;

use super::commit_outcome::{Batch, CommitOutcome, StatementKind};
use super::descriptions::Descriptions;
use super::prepared::PreparedStatements;
use super::session_state::SessionState;
use super::settings::ReadingStyle;
use super::state_query::{BackendState, StateRequest};
use crate::codec::frontend::used_statement;
use crate::sql::guard::{self, TextFlags};
pub use loss::{Committing, LossEffect};
use outstanding::{CopyIn, Outstanding, PendingReply};
pub use own_queries::XidQuery;
use std::collections::{BTreeSet, VecDeque};

/// At this many unanswered requests the relay stops reading from the client.
pub const MAX_OUTSTANDING: usize = 64 * 1024;

/// What a statement that was prepared may do to the transaction block.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct StatementEffect {
    commits: bool,
    /// May commit or roll back.
    ends: bool,
    /// Is certainly meant to end the block.
    leaves: bool,
}

impl StatementEffect {
    fn more(&mut self, marks: TextFlags) {
        self.commits |= marks.has(TextFlags::MAY_COMMIT);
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
    /// The client expects to be outside a block afterwards.
    leaves: bool,
    /// A Query was sent inside a batch, so replies cannot be matched to requests.
    mixes: bool,
    /// Requests were pipelined.
    piped: bool,
}

/// What the replies since the last ReadyForQuery reported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct SinceReady {
    /// A transaction block ended.
    ended_block: bool,
    /// A transaction block committed.
    committed_block: bool,
    /// The last command was a ROLLBACK, and none committed.
    rolled_back: bool,
    /// Any command completed.
    completed: bool,
    /// A transaction block opened.
    opened_block: bool,
    /// An error arrived.
    failed: bool,
}

/// Progress of the query for the transaction id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct XidQueryState {
    /// The current request contains the query.
    sent: bool,
    /// When it was sent, no block was open or a request in flight might have ended it.
    sent_too_late: bool,
    /// The reply to a query inside a batch has begun.
    reply_started: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestTracker {
    /// Of the last ReadyForQuery: idle `I`, in a transaction `T`, in a failed one `E`.
    status: u8,
    waits: Outstanding,
    /// Extended-protocol messages were sent and no Sync after them.
    batch: bool,
    /// Only Syncs without a batch are in flight.
    bare_sync: bool,
    /// The command tag, if only a BEGIN Query is in flight and none of its reply has arrived.
    opens: Option<&'static str>,
    /// The server waits for the client's copy data.
    copy_in: bool,
    /// The unnamed statement, and all named ones together.
    unnamed: StatementEffect,
    named: StatementEffect,
    /// A statement that may commit was bound in this transaction.
    bound_commits: bool,
    state: SessionState,
    prepared: PreparedStatements,
    /// Indexes of unanswered Parse messages that the proxy inserted.
    ours: VecDeque<u32>,
    descriptions: Descriptions,
    outcome: CommitOutcome,
    /// The kinds of statements bound in the current batch.
    bound: Batch,
    unnamed_kind: StatementKind,
    /// This is the entry node, which moves the session to a new backend.
    remembers: bool,
    /// Counts started requests, so that a cancel can identify one.
    requests: u64,
    in_flight: InFlight,
    since_ready: SinceReady,
    xid_query: XidQueryState,
}

impl Default for RequestTracker {
    fn default() -> Self {
        RequestTracker {
            status: b'I',
            waits: Outstanding::default(),
            batch: false,
            bare_sync: false,
            opens: None,
            copy_in: false,
            unnamed: StatementEffect::default(),
            named: StatementEffect::default(),
            bound_commits: false,
            state: SessionState::default(),
            prepared: PreparedStatements::default(),
            ours: VecDeque::new(),
            descriptions: Descriptions::default(),
            outcome: CommitOutcome::default(),
            bound: Batch::default(),
            unnamed_kind: StatementKind::Other,
            remembers: false,
            in_flight: InFlight::default(),
            since_ready: SinceReady::default(),
            xid_query: XidQueryState::default(),
            requests: 0,
        }
    }
}

impl RequestTracker {
    pub fn at_entry() -> RequestTracker {
        RequestTracker { remembers: true, ..RequestTracker::default() }
    }

    /// A tracker for the gate's side of a remote session.
    pub fn at_gate() -> RequestTracker {
        RequestTracker { prepared: PreparedStatements::default().at_gate(), ..RequestTracker::default() }
    }

    /// Marks the session as pooled: its statements have generated names on the server.
    pub fn share_servers(&mut self) {
        self.prepared.rename();
    }

    /// Records a Parse that the proxy inserts after `before` others.
    pub fn prepare_ours(&mut self, before: u32) {
        self.ours.push_back(before);
        self.prepared.count_parse();
    }

    /// No answer is outstanding and no request begun.
    #[inline]
    pub fn is_quiet(&self) -> bool {
        self.waits.answers() == 0 && !self.batch && !self.copy_in
    }

    /// Whether the next reply may end a transaction and so wait for the quorum.
    #[inline]
    pub fn awaits_end(&self) -> bool {
        self.in_flight.ends
            && !matches!(
                self.waits.front(),
                Some(
                    PendingReply::Call
                        | PendingReply::Own
                        | PendingReply::Restore
                        | PendingReply::Statement(_)
                )
            )
    }

    /// Quiet and outside a transaction: here a session may change its backend.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.status == b'I' && self.is_quiet()
    }

    /// The server waits for the client's copy data.
    pub fn is_copying_in(&self) -> bool {
        self.copy_in
    }

    pub fn status(&self) -> u8 {
        self.status
    }

    pub fn in_transaction(&self) -> bool {
        self.status != b'I'
    }

    /// Whether the requests in flight are meant to end the block.
    pub fn leaves_block(&self) -> bool {
        self.in_flight.leaves
    }

    /// A statement that is not remembered gets the combined effects of all named ones.
    fn effect_of(&self, statement: &[u8]) -> StatementEffect {
        if statement.is_empty() {
            return self.unnamed;
        }
        let Some(prepared) = self.prepared.get(statement).filter(|_| self.named.ends) else {
            return self.named;
        };
        let mut does = StatementEffect::default();
        does.more(guard::read(prepared.text()));
        does
    }

    /// Whether a prepared statement is meant to end the block.
    pub fn leaves_block_by(&self, statement: &[u8]) -> bool {
        self.effect_of(statement).leaves
    }

    /// Records the status of a ReadyForQuery that the proxy sent itself.
    pub fn set_status(&mut self, status: u8) {
        self.status = status;
    }

    /// The proxy answered a BEGIN, which like any Query destroys the unnamed statement.
    pub fn opens_here(&mut self) {
        self.prepared.close(b"");
    }

    /// The deferred BEGIN is sent, before the client's next message or `alone`.
    pub fn open_block(&mut self, alone: bool) {
        self.waits.push(PendingReply::Open { alone });
        self.status = b'T';
        self.bare_sync = false;
        self.opens = None;
    }

    /// Whether the next reply belongs to a deferred BEGIN.
    #[inline]
    pub fn is_opening(&self) -> bool {
        matches!(self.waits.next(), Some(PendingReply::Open { .. }))
    }

    /// Whether a deferred BEGIN is among the unanswered requests.
    pub fn has_sent_opening(&self) -> bool {
        self.waits.opens()
    }

    /// Whether the next reply belongs to a BEGIN sent alone. Client messages must wait for it.
    #[inline]
    pub fn is_opening_alone(&self) -> bool {
        matches!(self.waits.next(), Some(PendingReply::Open { alone: true }))
    }

    pub fn requests(&self) -> u64 {
        self.requests
    }

    pub fn state(&self) -> &SessionState {
        &self.state
    }

    pub fn state_mut(&mut self) -> &mut SessionState {
        &mut self.state
    }

    pub fn prepared(&self) -> &PreparedStatements {
        &self.prepared
    }

    pub fn prepared_mut(&mut self) -> &mut PreparedStatements {
        &mut self.prepared
    }

    pub fn descriptions(&self) -> &Descriptions {
        &self.descriptions
    }

    pub fn descriptions_mut(&mut self) -> &mut Descriptions {
        &mut self.descriptions
    }

    /// Whether the open batch has failed, so that the server answers nothing before its Sync. After a Query within a
    /// batch, any error may be that batch's.
    pub fn skips_batch(&self) -> bool {
        self.since_ready.failed && (self.waits.answers() == 0 || self.in_flight.mixes)
    }

    /// Whether the client's next message uses a statement whose Parse in an earlier batch may still fail. The name
    /// would then mean an older statement, on a pooled backend even another client's.
    #[inline]
    pub fn awaits_parse(&self, tag: u8, body: &[u8]) -> bool {
        self.remembers
            && self.waits.answers() > 0
            && !self.in_flight.mixes
            && used_statement(tag, body).is_some_and(|name| self.prepared.is_undecided(name))
    }

    /// Whether the session is pinned to its backend.
    #[inline]
    pub fn holds(&self) -> bool {
        self.state.holds() || self.prepared.are_too_many()
    }

    /// Why the session is pinned.
    pub fn describe_hold(&self) -> Option<String> {
        self.state.describe_hold().or_else(|| self.prepared.describe())
    }

    /// Starts a state query.
    pub fn ask_for_state(&mut self) -> &StateRequest {
        self.state.start_query()
    }

    /// Names the first state that cannot be restored.
    pub fn describe(&self) -> Option<String> {
        self.state.describe().or_else(|| self.prepared.describe())
    }

    /// Like [`RequestTracker::describe`] if the open transaction is rolled back.
    pub fn describe_after_abort(&self) -> Option<String> {
        self.state.describe_after_abort().or_else(|| self.prepared.describe())
    }

    pub fn is_overfull(&self) -> bool {
        self.waits.len() >= MAX_OUTSTANDING
    }

    /// The number of outstanding replies, and whether an unfinished batch follows them.
    pub fn outstanding(&self) -> (usize, bool) {
        (self.waits.answers(), self.batch)
    }

    /// Whether a whole request is in flight whose answer is sure to come. PostgreSQL skips a Query in a failed batch.
    #[inline]
    pub fn awaits_answer(&self) -> bool {
        self.waits.answers() > 0 && !self.batch && !self.in_flight.mixes
    }

    /// `ReadyForQuery`.
    #[inline]
    pub fn ready(&mut self, status: u8) {
        if let Some(PendingReply::Sync(parses)) = self.waits.answered() {
            self.prepared.synced(parses);
            self.descriptions.synced(parses);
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
            // The client has seen some of the effects.
            match status {
                b'I' => self.state.committed_in_pipeline(),
                _ => self.state.answered(),
            }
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

    /// Whether the next CommandComplete or ReadyForQuery may acknowledge a commit. Outside a block every
    /// statement and every Sync commits.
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
        self.outcome.count_forwarded();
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

    /// False in a failed block, unless a request in flight may end it.
    #[inline]
    pub fn executes_statements(&self) -> bool {
        self.status != b'E' || self.in_flight.ends
    }

    /// The server sent an error, or the proxy substituted one.
    #[inline]
    pub fn request_failed(&mut self) {
        self.state.request_failed();
        self.since_ready.rolled_back = false;
        self.since_ready.failed = true;
    }

    /// Handles a ParseComplete. Returns false if the proxy inserted that Parse.
    #[inline]
    pub fn parse_complete(&mut self) -> bool {
        let is_ours = self.ours.front().is_some_and(|number| *number == self.prepared.parses_answered());
        if is_ours {
            self.ours.pop_front();
        } else {
            self.outcome.count_forwarded();
        }
        self.descriptions.on_parse_complete(self.prepared.parses_answered());
        self.prepared.parse_complete();
        !is_ours
    }

    pub fn set_style(&mut self, style: ReadingStyle) {
        self.prepared.set_style(style);
    }

    /// Applies a state query's result. For a pooled session, returns the server's statement names if they
    /// were queried.
    pub fn learn(&mut self, answer: Option<BackendState>) -> Option<BTreeSet<Box<[u8]>>> {
        let parsed = self.state.learn(answer, self.prepared.style())?;
        if self.prepared.are_renamed() {
            return Some(parsed);
        }
        self.prepared.learn(&parsed);
        None
    }

    /// The client closed a statement while it had no backend.
    pub fn forget_statement(&mut self, name: &[u8]) {
        self.prepared.close(name);
    }

    /// Whether the answer that comes next is that of a Query.
    pub fn answers_simple(&self) -> bool {
        self.waits.front() == Some(PendingReply::Simple)
    }

    /// Forgets all requests in flight, which were undelivered or reported as lost.
    pub fn reset(&mut self) {
        let mut state = std::mem::take(&mut self.state);
        state.forget_fresh();
        let mut prepared = std::mem::take(&mut self.prepared);
        prepared.forget_pending();
        *self = RequestTracker {
            state,
            prepared,
            requests: self.requests,
            remembers: self.remembers,
            // These statements are prepared again on the next backend.
            unnamed: self.unnamed,
            named: self.named,
            ..RequestTracker::default()
        };
    }
}

#[cfg(test)]
mod tests;
