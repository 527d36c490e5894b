//! The console's sessions, in this node's memory, so that a login needs no majority and a logout ends one for good. Pure.

use quorate_admin::auth::{AdminCaller, api_token_hash};
use std::collections::VecDeque;

pub const LIFETIME_MS: u64 = 12 * 3_600_000;
/// A further one ends that operator's oldest.
const MAX_OF_OPERATOR: usize = 16;

struct Session {
    /// Of its cookie, so that the time of a comparison tells nothing.
    hash: [u8; 32],
    caller: AdminCaller,
    until_ms: u64,
}

#[derive(Default)]
pub struct ConsoleSessions(VecDeque<Session>);

impl ConsoleSessions {
    pub fn begin(&mut self, cookie: &str, caller: AdminCaller, now_ms: u64) {
        self.0.retain(|session| now_ms < session.until_ms);
        let own = self.0.iter().enumerate().filter(|(_, session)| session.caller.name == caller.name);
        if let Some((oldest, _)) = own.rev().nth(MAX_OF_OPERATOR - 1) {
            self.0.remove(oldest);
        }
        self.0.push_back(Session { hash: api_token_hash(cookie), caller, until_ms: now_ms + LIFETIME_MS });
    }

    pub fn find(&self, cookie: &str, now_ms: u64) -> Option<AdminCaller> {
        let hash = api_token_hash(cookie);
        self.0
            .iter()
            .find(|session| session.hash == hash && now_ms < session.until_ms)
            .map(|session| session.caller.clone())
    }

    pub fn end(&mut self, cookie: &str) {
        let hash = api_token_hash(cookie);
        self.0.retain(|session| session.hash != hash);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_ends_by_time_or_by_its_own_operators_logins() {
        let mut sessions = ConsoleSessions::default();
        sessions.begin("first", AdminCaller::trusted("a".into()), 0);
        (0..=MAX_OF_OPERATOR)
            .for_each(|n| sessions.begin(&n.to_string(), AdminCaller::trusted("b".into()), 0));
        let asked = [("first", LIFETIME_MS - 1), ("first", LIFETIME_MS), ("0", 0), ("1", 0)];
        assert_eq!(
            asked.map(|(cookie, now_ms)| sessions.find(cookie, now_ms).is_some()),
            [true, false, false, true]
        );
    }
}
