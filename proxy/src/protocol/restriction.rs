//! Enforces a throttling mode on the stream to a backend. Pure.
//!
//! It sits below all other features, sees the bytes as PostgreSQL will, and hides the replies to what it adds:
//!
//! - A refused statement is replaced by a syntax error, so the server fails the transaction and replies in order.
//! - Any other statement that may write runs read-only. In a block that takes a savepoint, whose release is the only way
//!   back for a DELETE that follows.
//!
//! It lets one request pass at a time, so that it knows the transaction's status, and counts the replies to tell whose
//! they are. It must therefore begin while nothing is in flight.

use super::executed::PROXY_NAME_PREFIX;
use crate::codec::header::{HEADER_BYTES, Header, c_string, peek};
use crate::codec::reply::{field, is_fatal, message, put_c_string};
use crate::sql::access::{Access, BlockEffect, DataAccess};
use quorate_throttle::Mode;
use std::collections::{HashMap, VecDeque};

/// Of the statements and portals that are added.
const NAME: &[u8] = b"\x01quorate_mode";
const REFUSED_TEXT: &[u8] = b"quorate_throttled";
const SAVEPOINT: &[u8] = b"SAVEPOINT quorate_read_only";
const RELEASE: &[u8] = b"RELEASE quorate_read_only";
const READ_ONLY: &[u8] = b"SET LOCAL transaction_read_only = on";
/// Statements and portals that are remembered. Others count as unknown.
const MAX_NAMES: usize = 4096;
/// Functions in `pg_proc.dat`: the proxy's query for the transaction id, and those that write large objects.
const XID_FUNCTION: u32 = 5060;
const WRITING_FUNCTIONS: [u32; 8] = [715, 955, 957, 964, 1004, 3172, 3457, 3460];
/// It may be anything, even COMMIT.
const UNKNOWN: Access = Access { data: DataAccess::Reads, block: BlockEffect::Ends };

/// What was done to a statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Treatment {
    Untouched,
    ReadOnly,
    Refused,
}

/// A message whose last reply has not come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unanswered {
    Added,
    /// Parse, Bind, Describe or Close.
    Step,
    Execute(Treatment),
    /// Query, FunctionCall or Sync.
    Request(Treatment),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyFate {
    Pass,
    Hide,
    /// An error that the mode has caused.
    Reword,
}

#[derive(Debug)]
pub struct Restriction {
    pub mode: Mode,
    /// For the backend.
    pub out: Vec<u8>,
    /// As of the last message that was taken, if all before it succeed.
    status: u8,
    /// The savepoint exists.
    is_wrapped: bool,
    /// The block is read-only to its end, and needs no savepoint.
    stays_read_only: bool,
    /// The transaction was made read-only without a savepoint.
    was_made_read_only: bool,
    unanswered: VecDeque<Unanswered>,
    /// After an error the server ignores everything up to the next Sync.
    is_skipping: bool,
    is_copying: bool,
    is_flushed: bool,
    /// What was sent ahead of the Query that waits.
    prepared_query: Option<Treatment>,
    /// The rest of a large message, and whether it is dropped.
    left: (usize, bool),
    /// Parsed in this request, and the unnamed one.
    statements: HashMap<Box<[u8]>, Access>,
    portals: HashMap<Box<[u8]>, Access>,
}

impl Restriction {
    pub fn new(mode: Mode, status: u8) -> Restriction {
        Restriction {
            mode,
            out: Vec::new(),
            status,
            is_wrapped: false,
            stays_read_only: false,
            was_made_read_only: false,
            unanswered: VecDeque::new(),
            is_skipping: false,
            is_copying: false,
            is_flushed: false,
            prepared_query: None,
            left: (0, false),
            statements: HashMap::new(),
            portals: HashMap::new(),
        }
    }

    /// Whether the stream can go on without it.
    pub fn is_finished(&self) -> bool {
        self.mode == Mode::None
            && !self.is_wrapped
            && self.unanswered.is_empty()
            && self.out.is_empty()
            && self.left.0 == 0
    }

    /// Whether replies to added messages are outstanding.
    pub fn hides_replies(&self) -> bool {
        self.unanswered.contains(&Unanswered::Added)
    }

    /// Takes as many of these bytes as may go now, and returns how many. They end inside a message only if that is too
    /// large to be buffered. `text_of` finds a statement that was prepared earlier.
    pub fn take<'a>(&mut self, bytes: &[u8], text_of: impl Fn(&[u8]) -> Option<&'a [u8]>) -> usize {
        let mut taken = 0;
        loop {
            let rest = &bytes[taken..];
            let (left, is_dropped) = self.left;
            let part = left.min(rest.len());
            if part > 0 {
                self.out.extend_from_slice(if is_dropped { &[] } else { &rest[..part] });
                (self.left.0, taken) = (left - part, taken + part);
                continue;
            }
            let Ok(Some(header)) = peek(rest) else { return taken };
            let body = &rest[HEADER_BYTES..header.total.min(rest.len())];
            let Some(passes) = self.decide(header, body, &text_of) else { return taken };
            self.left = (header.total, !passes);
            self.is_flushed = false;
        }
    }

    /// Whether the message passes. `None`: it waits for a reply.
    fn decide<'a>(
        &mut self,
        header: Header,
        body: &[u8],
        text_of: impl Fn(&[u8]) -> Option<&'a [u8]>,
    ) -> Option<bool> {
        if self.is_copying {
            self.is_copying = !matches!(header.tag, b'c' | b'f');
            return Some(true);
        }
        if matches!(self.unanswered.back(), Some(Unanswered::Request(_))) {
            return None;
        }
        let is_whole = HEADER_BYTES + body.len() == header.total;
        let (name, rest) = c_string(body).unwrap_or_default();
        let unanswered = match header.tag {
            b'Q' | b'F' => return self.decide_request(header.tag, body, is_whole),
            b'S' => Unanswered::Request(Treatment::Untouched),
            // Copy data waits until the server has asked for it, or has failed.
            b'd' | b'c' | b'f' => return self.is_answered().then_some(true),
            _ if self.is_skipping => return Some(true),
            b'P' => {
                let access = match c_string(rest).filter(|_| is_whole) {
                    _ if name.starts_with(PROXY_NAME_PREFIX) => Access::default(),
                    Some((text, _)) => Access::of(text),
                    None => Access::ANYTHING,
                };
                remember(&mut self.statements, name, access);
                Unanswered::Step
            }
            b'B' => {
                let known = |(statement, _)| {
                    let earlier = || Some(Access::of(c_string(text_of(statement)?)?.0));
                    self.statements.get(statement).copied().or_else(earlier)
                };
                let access = c_string(rest).and_then(known).unwrap_or(UNKNOWN);
                remember(&mut self.portals, name, access);
                Unanswered::Step
            }
            b'D' | b'C' => Unanswered::Step,
            b'E' => {
                let treatment = self.prepare_for(self.portals.get(name).copied().unwrap_or(UNKNOWN));
                self.unanswered.push_back(Unanswered::Execute(treatment));
                if treatment == Treatment::Refused {
                    parse(&mut self.out, REFUSED_TEXT);
                }
                return Some(treatment != Treatment::Refused);
            }
            _ => return Some(true),
        };
        self.unanswered.push_back(unanswered);
        Some(true)
    }

    /// The server would ignore a Query after a failed message, so it waits for the replies to all before it.
    fn decide_request(&mut self, tag: u8, body: &[u8], is_whole: bool) -> Option<bool> {
        if !self.is_answered() {
            return None;
        }
        let treatment = match self.prepared_query.take() {
            None if self.is_skipping => return Some(true),
            // The client has got the error of an added statement, and still needs its ReadyForQuery.
            Some(_) if self.is_skipping => {
                message(&mut self.out, b'S', |_| {});
                self.unanswered.push_back(Unanswered::Request(Treatment::Untouched));
                return Some(false);
            }
            Some(treatment) => treatment,
            None => {
                let treatment =
                    self.prepare_for(match (tag, body.first_chunk().copied().map(u32::from_be_bytes)) {
                        (b'Q', _) if is_whole => Access::of(body),
                        (b'Q', _) => Access::ANYTHING,
                        (_, Some(XID_FUNCTION)) => Access::default(),
                        (_, Some(function)) if !WRITING_FUNCTIONS.contains(&function) => {
                            Access { block: BlockEffect::None, ..UNKNOWN }
                        }
                        _ => Access { data: DataAccess::Writes, block: BlockEffect::None },
                    });
                if !self.is_answered() {
                    self.prepared_query = Some(treatment);
                    return None;
                }
                treatment
            }
        };
        if treatment == Treatment::Refused {
            message(&mut self.out, b'Q', |body| put_c_string(body, REFUSED_TEXT));
        }
        self.statements.remove(&b""[..]);
        self.unanswered.push_back(Unanswered::Request(treatment));
        Some(treatment != Treatment::Refused)
    }

    /// If not, asks the server to send what it has.
    fn is_answered(&mut self) -> bool {
        if !self.unanswered.is_empty() && !std::mem::replace(&mut self.is_flushed, true) {
            message(&mut self.out, b'H', |_| {});
        }
        self.unanswered.is_empty()
    }

    /// Adds what must precede a statement.
    fn prepare_for(&mut self, access: Access) -> Treatment {
        let Access { data, block } = access;
        let in_block = self.status == b'T';
        let treatment = match (self.mode, data) {
            (Mode::None, _) | (_, DataAccess::None) | (Mode::NoInsertUpdate, DataAccess::Frees) => {
                Treatment::Untouched
            }
            // The server refuses it anyway.
            _ if self.status == b'E' && block == BlockEffect::None => Treatment::Untouched,
            (Mode::Nothing, _) | (_, DataAccess::Frees | DataAccess::Writes) => return Treatment::Refused,
            (_, DataAccess::Procedure) if !in_block => return Treatment::Refused,
            (_, DataAccess::Reads | DataAccess::Procedure) => Treatment::ReadOnly,
        };
        let wraps = treatment == Treatment::ReadOnly
            && in_block
            && block == BlockEffect::None
            && !self.stays_read_only;
        // The client's savepoints must not end up inside this one.
        if self.is_wrapped != wraps {
            self.add(if wraps { SAVEPOINT } else { RELEASE });
            self.is_wrapped = wraps;
        }
        // A failed block would refuse it, and with it the ROLLBACK that an unknown statement may be.
        if treatment == Treatment::ReadOnly && self.status != b'E' {
            self.add(READ_ONLY);
            self.was_made_read_only |= !wraps;
        }
        match block {
            BlockEffect::Begins | BlockEffect::RollsBackTo => self.status = b'T',
            BlockEffect::Ends => (self.status, self.stays_read_only) = (b'I', false),
            BlockEffect::BeginsReadOnly => (self.status, self.stays_read_only) = (b'T', true),
            BlockEffect::ReadOnly => self.stays_read_only = true,
            BlockEffect::None | BlockEffect::Other => {}
        }
        // The server refuses it, and the client must learn why.
        if data == DataAccess::Frees && self.was_made_read_only { Treatment::ReadOnly } else { treatment }
    }

    /// Leaves the client's unnamed statement and portal alone. An error may have left the name behind.
    fn add(&mut self, sql: &[u8]) {
        let out = &mut self.out;
        let close = |out: &mut Vec<u8>| {
            for kind in *b"PS" {
                message(out, b'C', |body| {
                    body.push(kind);
                    put_c_string(body, NAME);
                });
            }
        };
        close(out);
        parse(out, sql);
        message(out, b'B', |body| body.extend_from_slice(&[NAME, &[0], NAME, &[0; 7]].concat()));
        message(out, b'E', |body| body.extend_from_slice(&[NAME, &[0; 5]].concat()));
        close(out);
        self.unanswered.extend([Unanswered::Added; 7]);
        self.is_flushed = false;
    }

    /// Must see each of the server's messages once.
    pub fn on_reply(&mut self, tag: u8, body: &[u8]) -> ReplyFate {
        match (tag, self.unanswered.front().copied()) {
            // From PostgreSQL 18 on, what was added ahead of a Query opens an implicit block. Only a Sync ends that, and
            // commits only after a message that starts a command.
            (b'Z', Some(Unanswered::Request(Treatment::ReadOnly))) if body == b"T" && self.status == b'I' => {
                self.unanswered.clear();
                self.add(b"");
                message(&mut self.out, b'S', |_| {});
                self.unanswered.push_back(Unanswered::Request(Treatment::Untouched));
                return ReplyFate::Hide;
            }
            (b'Z', _) => self.on_ready(body.first().copied().unwrap_or(b'I')),
            (b'E', front) if !is_fatal(body) => return self.on_error(front, body),
            // SET LOCAL warns outside a block.
            (b'N', Some(Unanswered::Added)) if field(body, b'C') == Some(b"25P01") => return ReplyFate::Hide,
            (b'1' | b'2' | b'3' | b'C' | b'I', Some(Unanswered::Added)) => {
                self.unanswered.pop_front();
                return ReplyFate::Hide;
            }
            (b'1' | b'2' | b'3' | b'T' | b'n', Some(Unanswered::Step))
            | (b'C' | b'I' | b's', Some(Unanswered::Execute(_))) => {
                self.unanswered.pop_front();
            }
            (b'G', front) => {
                self.is_copying = true;
                // During a copy the server ignores a Sync.
                if matches!(
                    (front, self.unanswered.back()),
                    (Some(Unanswered::Execute(_)), Some(Unanswered::Request(_)))
                ) {
                    self.unanswered.pop_back();
                }
            }
            _ => {}
        }
        ReplyFate::Pass
    }

    fn on_error(&mut self, front: Option<Unanswered>, body: &[u8]) -> ReplyFate {
        self.unanswered.retain(|message| matches!(message, Unanswered::Request(_)));
        self.is_skipping = self.unanswered.is_empty();
        // Whatever ends the failed state destroys the savepoint.
        (self.is_wrapped, self.is_copying) = (false, false);
        match front {
            Some(Unanswered::Execute(treatment) | Unanswered::Request(treatment))
                if treatment == Treatment::Refused
                    || treatment == Treatment::ReadOnly && field(body, b'C') == Some(b"25006") =>
            {
                ReplyFate::Reword
            }
            _ => ReplyFate::Pass,
        }
    }

    fn on_ready(&mut self, status: u8) {
        self.unanswered.clear();
        (self.status, self.is_skipping, self.is_copying) = (status, false, false);
        self.is_wrapped &= status == b'T';
        // The session's own records know which of the named ones the server has accepted.
        self.statements.retain(|name, _| name.is_empty());
        if status == b'I' {
            self.portals.clear();
            (self.stays_read_only, self.was_made_read_only) = (false, false);
        }
    }
}

fn parse(out: &mut Vec<u8>, sql: &[u8]) {
    message(out, b'P', |body| body.extend_from_slice(&[NAME, &[0], sql, &[0; 3]].concat()));
}

fn remember(names: &mut HashMap<Box<[u8]>, Access>, name: &[u8], access: Access) {
    if names.len() >= MAX_NAMES {
        names.clear();
    }
    names.insert(name.into(), access);
}
