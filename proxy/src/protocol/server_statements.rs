//! Follows the replies to statements that concern the logical server. See [`crate::sql::server`].

use crate::codec::gate_message::GATE_MESSAGE_TAG;
use crate::codec::header::{HEADER_BYTES, peek};
use crate::codec::reply::{amended, command_complete, field, fields, ready_for_query};
use crate::sql::server::{BY_ITSELF, NOTICE_PREFIX, RewriteNotice, ServerRewrite};
use quorate_model::SqlError;
use std::collections::BTreeSet;

/// Names that a session remembers until its transaction ends.
const MAX_MENTIONED: usize = 4_096;

/// As the only mentioned name, this means that there is nothing to spread unless a login has changed. No role can have it.
pub const POSSIBLE_REVOCATION: &str = "";

/// What the session must do before a reply goes on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerTask {
    Order(String),
    /// With the names that its statements have mentioned.
    Spread(Vec<String>),
}

#[derive(Debug, PartialEq, Eq)]
pub enum ServerReply {
    Same,
    /// May be empty.
    Other(Vec<u8>),
    Wait(ServerTask),
    /// The client would take a statement for skipped that has run.
    Unsound,
}

/// Whether statements about roles that have these words take a login or a password away.
pub fn revokes_login(mentioned: &[String]) -> bool {
    let has = |word: &str| mentioned.iter().any(|found| found == word);
    has("drop") || has("alter") && ["nologin", "password", "rename", "valid"].into_iter().any(has)
}

/// Messages for the client, as on the wire.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerAnswer {
    pub notices: Vec<u8>,
    pub error: Option<Vec<u8>>,
}

#[derive(Debug, Default)]
pub struct ServerReplies {
    pub mark: u64,
    /// The stream offset of the client's message that was last examined.
    pub examined: Option<u64>,
    /// The tag and the order of a block that has given its notice.
    announced: Option<(String, Option<String>)>,
    pub answer: Option<ServerAnswer>,
    /// An order of the current batch has failed.
    has_failed: bool,
    /// Stays set, because a prepared block runs again without being examined.
    has_blocks: bool,
    /// A statement that revokes a login was examined. This stays set for the same reason.
    has_revocations: bool,
    /// A statement about the session's own database is on its way.
    changes_database: bool,
    /// Roles, extensions or the database may have changed.
    is_unspread: bool,
    mentioned: BTreeSet<String>,
    /// The names in the last prepared transaction that revokes a login.
    prepared: Vec<String>,
    /// One of so many next requests calls a function that may revoke a login.
    pub revoking_requests: usize,
    /// The session has created such a function, which the proxy's catalog may lack yet.
    has_revoking_function: bool,
    /// The current transaction may revoke a login by a statement that the proxy has not seen.
    may_revoke: bool,
    /// The changes of the last statement have been spread.
    has_spread: bool,
}

impl ServerReplies {
    pub fn new(mark: u64) -> ServerReplies {
        ServerReplies { mark, ..ServerReplies::default() }
    }

    pub fn on_rewrite(&mut self, found: &ServerRewrite) {
        self.has_blocks |= found.has_block;
        self.has_revoking_function |= found.defines_revocation;
        self.has_revocations |= revokes_login(&found.mentioned);
        self.changes_database |= found.changes_database;
        let room = MAX_MENTIONED.saturating_sub(self.mentioned.len());
        self.mentioned.extend(found.mentioned.iter().take(room).cloned());
    }

    pub fn on_detach(&mut self) {
        (self.announced, self.answer, self.has_failed) = (None, None, false);
    }

    /// `behind` is what has arrived after the message. After [`ServerReply::Wait`] the same message comes again.
    pub fn on_server_message(&mut self, message: &[u8], behind: &[u8]) -> ServerReply {
        let body = &message[HEADER_BYTES..];
        if message[0] == b'Z' && self.answer.is_none() {
            let has_spread = std::mem::take(&mut self.has_spread);
            self.may_revoke |= !has_spread && (self.revoking_requests > 0 || self.has_revoking_function);
            self.revoking_requests = self.revoking_requests.saturating_sub(1);
        }
        match message[0] {
            b'N' if field(body, b'M') == Some(format!("{NOTICE_PREFIX}{}", self.mark).as_bytes()) => {
                let tag = String::from_utf8_lossy(field(body, b'D').unwrap_or_default()).into_owned();
                self.announced = Some((tag, field(body, b'H').and_then(from_hex)));
                ServerReply::Other(Vec::new())
            }
            b'E' => self.on_error(body),
            b'C' if self.has_failed => ServerReply::Unsound,
            b'C' if body == b"PREPARE TRANSACTION\0" => self.on_prepare(),
            b'C' => {
                let ends_with = |status| after_reports(behind).starts_with(&ready_for_query(status));
                let is_chained = body == b"COMMIT\0" && ends_with(b'T');
                self.on_complete(message, ends_with(b'I') || is_chained)
            }
            b'Z' if body == b"I" && (self.is_unspread || self.may_revoke) => self.spread(),
            b'Z' => {
                (self.announced, self.has_failed) = (None, false);
                match self.answer.take() {
                    Some(answer) => ServerReply::Other(amend_reply(message, answer)),
                    None => ServerReply::Same,
                }
            }
            _ => ServerReply::Same,
        }
    }

    /// Returns the names that were mentioned, if the session's statements may have changed its server.
    pub fn take_unspread(&mut self) -> Option<Vec<String>> {
        let may_revoke = std::mem::take(&mut self.may_revoke);
        if !std::mem::take(&mut self.is_unspread) {
            return may_revoke.then(|| vec![POSSIBLE_REVOCATION.to_owned()]);
        }
        Some(Vec::from_iter(std::mem::take(&mut self.mentioned)))
    }

    fn assume_revocation(&mut self) {
        self.is_unspread = true;
        self.mentioned.extend(["alter", "password"].map(str::to_owned));
    }

    fn spread(&mut self) -> ServerReply {
        ServerReply::Wait(ServerTask::Spread(self.take_unspread().unwrap_or_default()))
    }

    fn on_prepare(&mut self) -> ServerReply {
        let mentioned = Vec::from_iter(self.mentioned.iter().cloned());
        if self.is_unspread && revokes_login(&mentioned) {
            self.prepared = mentioned;
        }
        ServerReply::Same
    }

    /// `is_last`: its transaction has ended.
    fn on_complete(&mut self, message: &[u8], is_last: bool) -> ServerReply {
        let own = || String::from_utf8_lossy(&message[HEADER_BYTES..]).trim_end_matches('\0').to_owned();
        let (tag, order) = self.announced.clone().unwrap_or_default();
        // A query that gives an order keeps its tag.
        let tag = if tag.is_empty() { own() } else { tag };
        if self.answer.is_none() {
            if let Some(order) = order {
                return ServerReply::Wait(ServerTask::Order(order));
            }
            // Another session may have prepared the transaction.
            self.may_revoke |= tag == "COMMIT PREPARED";
            if tag == "COMMIT PREPARED" && !self.prepared.is_empty() {
                self.is_unspread = true;
                self.mentioned.extend(std::mem::take(&mut self.prepared));
            }
            // The words of a prepared statement that runs again are unknown, so it counts as a revocation.
            if self.has_revocations
                && self.mentioned.is_empty()
                && ["ALTER ROLE", "DROP ROLE"].contains(&&*tag)
            {
                self.assume_revocation();
            }
            self.is_unspread |= tag.ends_with(" ROLE")
                || tag.ends_with(" EXTENSION")
                || tag == "DO" && self.has_blocks
                || tag == "COMMENT" && !self.mentioned.is_empty()
                || ["ALTER DATABASE", "COMMENT", "GRANT", "REVOKE"].contains(&&*tag)
                    && std::mem::take(&mut self.changes_database);
            self.has_spread = self.is_unspread && is_last;
            if self.has_spread {
                return self.spread();
            }
        }
        let is_replaced = self.announced.take().is_some();
        match self.answer.take() {
            Some(ServerAnswer { notices, error: Some(error) })
                if order.is_some() || fails_with(&tag, &error) =>
            {
                self.has_failed = true;
                ServerReply::Other([notices, error].concat())
            }
            None if !is_replaced => ServerReply::Same,
            answer => {
                ServerReply::Other([as_notices(answer.unwrap_or_default()), command_complete(&tag)].concat())
            }
        }
    }

    fn on_error(&mut self, body: &[u8]) -> ServerReply {
        let announced = self.announced.take();
        let was_announced = announced.is_some();
        if let Some((tag, Some(_))) = announced
            && field(body, b'C') == Some(b"2D000")
        {
            let error = SqlError::in_transaction(format!("{tag} cannot run inside a transaction block"));
            return ServerReply::Other(error.hint(BY_ITSELF).bytes());
        }
        // The client has sent none of the code that the context would show, with its password.
        let context = field(body, b'W').unwrap_or_default();
        let is_in_function = context.windows(b"schema.quorate_".len()).any(|part| part == b"schema.quorate_");
        let is_in_block = was_announced || field(body, b't') == Some(NOTICE_PREFIX.as_bytes());
        if !is_in_function && !is_in_block {
            return ServerReply::Same;
        }
        let kept = Vec::from_iter(fields(body).filter(|(of, _)| !b"WqpPt".contains(of)));
        ServerReply::Other(amended(b"\0", &kept))
    }
}

/// Whether the error of a committed change replaces this tag. For COMMIT, any but an unknown completion would say that
/// all was rolled back.
fn fails_with(tag: &str, error: &[u8]) -> bool {
    let is_of_drop = field(&error[HEADER_BYTES..], b'C') == Some(SqlError::HAS_DEPENDENTS.as_bytes());
    is_unconfirmed(error) || tag == "DROP ROLE" || tag == "ALTER ROLE" && !is_of_drop
}

/// Whether the error says that a revoked login may still work. The client must not see a success then.
fn is_unconfirmed(error: &[u8]) -> bool {
    field(&error[HEADER_BYTES..], b'C') == Some(SqlError::UNKNOWN_COMPLETION.as_bytes())
}

/// Adds the outcome of spreading a transaction's changes to the rest of its reply.
pub(crate) fn amend_reply(reply: &[u8], answer: ServerAnswer) -> Vec<u8> {
    let idle = ready_for_query(b'I');
    match (reply.strip_suffix(&idle[..]), answer) {
        (Some(results), ServerAnswer { notices, error: Some(error) }) if is_unconfirmed(&error) => {
            [results, &notices[..], &error[..], &idle[..]].concat()
        }
        (_, answer) => [&as_notices(answer)[..], reply].concat(),
    }
}

pub fn notice_of(notice: RewriteNotice) -> SqlError {
    match notice {
        RewriteNotice::CommitsStaySynchronous => SqlError::notice("synchronous_commit stays on")
            .detail("Every commit waits until a second copy has it, so the weaker value was replaced."),
        RewriteNotice::OnlyThisDatabase => {
            SqlError::warning("pg_stat_activity has only the sessions of this database")
                .hint("To signal those of another, name it: WHERE datname = 'other'.")
        }
    }
}

/// Another node's gate reports a statement's effects just before ReadyForQuery.
fn after_reports(mut bytes: &[u8]) -> &[u8] {
    while let Ok(Some(header)) = peek(bytes)
        && header.tag == GATE_MESSAGE_TAG
    {
        bytes = bytes.get(header.total..).unwrap_or_default();
    }
    bytes
}

fn as_notices(ServerAnswer { notices, error }: ServerAnswer) -> Vec<u8> {
    let warning = error.map(|error| {
        let mut warning = amended(&error[HEADER_BYTES..], &[(b'S', b"WARNING"), (b'V', b"WARNING")]);
        warning[0] = b'N';
        warning
    });
    [notices, warning.unwrap_or_default()].concat()
}

fn from_hex(hex: &[u8]) -> Option<String> {
    let byte = |two: &[u8]| u8::from_str_radix(str::from_utf8(two).ok()?, 16).ok();
    String::from_utf8(hex.chunks(2).map(byte).collect::<Option<_>>()?).ok().filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notice(mark: u64, hint: &str) -> Vec<u8> {
        SqlError::notice(format!("{NOTICE_PREFIX}{mark}")).detail("DROP DATABASE").hint(hint).bytes()
    }

    #[test]
    fn only_the_sessions_own_block_gives_an_order_and_nothing_runs_unseen_behind_its_error() {
        let (mut state, done) = (ServerReplies::new(7), command_complete("DO"));
        assert_eq!(state.on_server_message(&notice(8, "78"), &[]), ServerReply::Same);
        assert_eq!(state.on_server_message(&done, &[]), ServerReply::Same);
        assert_eq!(state.on_server_message(&notice(7, "78"), &[]), ServerReply::Other(Vec::new()));
        assert_eq!(state.on_server_message(&done, &[]), ServerReply::Wait(ServerTask::Order("x".into())));
        let error = SqlError::unknown_database("no").bytes();
        state.answer = Some(ServerAnswer { notices: Vec::new(), error: Some(error.clone()) });
        assert_eq!(state.on_server_message(&done, &[]), ServerReply::Other(error));
        assert_eq!(state.on_server_message(&command_complete("INSERT 0 1"), &[]), ServerReply::Unsound);
    }

    #[test]
    fn roles_spread_at_the_end_of_their_transaction_whose_commit_never_fails_for_it() {
        let (mut state, commit) = (ServerReplies::new(7), command_complete("COMMIT"));
        assert_eq!(
            state.on_server_message(&command_complete("DROP ROLE"), &ready_for_query(b'T')),
            ServerReply::Same
        );
        assert_eq!(state.on_server_message(&ready_for_query(b'T'), &[]), ServerReply::Same);
        let idle = ready_for_query(b'I');
        assert_eq!(
            state.on_server_message(&commit, &idle),
            ServerReply::Wait(ServerTask::Spread(Vec::new()))
        );
        let error = Some(SqlError::has_dependents("no").bytes());
        state.answer = Some(ServerAnswer { notices: Vec::new(), error });
        let ServerReply::Other(told) = state.on_server_message(&commit, &idle) else { panic!() };
        assert!(told[0] == b'N' && told.ends_with(&commit));
        assert_eq!(state.on_server_message(&idle, &[]), ServerReply::Same);
    }

    #[test]
    fn a_revocation_that_is_not_confirmed_fails() {
        let error = SqlError::unknown_completion("not confirmed").bytes();
        let answer = Some(ServerAnswer { notices: Vec::new(), error: Some(error.clone()) });
        let idle = ready_for_query(b'I');
        for tag in ["ALTER ROLE", "COMMIT", "DO"] {
            let mut state = ServerReplies { answer: answer.clone(), ..ServerReplies::new(7) };
            assert_eq!(
                state.on_server_message(&command_complete(tag), &idle),
                ServerReply::Other(error.clone())
            );
        }
        let mut state = ServerReplies::new(7);
        assert_eq!(state.on_server_message(&command_complete("COMMIT PREPARED"), &idle), ServerReply::Same);
        let question = ServerTask::Spread(vec![POSSIBLE_REVOCATION.to_owned()]);
        assert_eq!(state.on_server_message(&idle, &[]), ServerReply::Wait(question));
        state.answer = answer;
        assert_eq!(state.on_server_message(&idle, &[]), ServerReply::Other([&error[..], &idle].concat()));
    }
}
