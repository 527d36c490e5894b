//! Granted logins: an operator's passwords for a server's admin login, and one-time passwords for a superuser session.
//!
//! Their verifiers exist only in the memory of the node that has granted them, and its gates admit the daemon's role for
//! no other node. So no node can let itself into another's instances. The map lists the grants and says which are revoked.

use crate::scram::{self, ScramVerifier};
use crate::session_facts::SessionGrant;
use crate::session_handle::SessionHandle;
use parking_lot::Mutex;
use quorate_model::access::GrantRecord;
use quorate_model::{DatabaseId, PartitionMap};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;

pub use crate::config::SUPERUSER;
/// How long a superuser's password waits for its login.
pub const TICKET_LIFE: Duration = Duration::from_secs(300);
/// How long a granted login, or a superuser session, lasts. A large import opens connections days after it has begun.
pub const LOGIN_LIFE: Duration = Duration::from_secs(7 * 86_400);
const MAX_LOGINS: usize = 1_000;

/// Tells whether the credential that has asked for a grant is still an admin's, at a time in Unix milliseconds.
pub type GrantOwnerCheck = Box<dyn Fn(&PartitionMap, u64) -> bool + Send + Sync>;

/// What a client must prove to use a grant.
pub struct LoginGrant {
    pub name: String,
    pub record: GrantRecord,
    pub verifier: ScramVerifier,
}

struct HeldGrant {
    record: GrantRecord,
    /// `None` once a superuser's password has been used or replaced.
    verifier: Option<ScramVerifier>,
    has_owner: GrantOwnerCheck,
    /// By their ids.
    sessions: BTreeMap<u64, Weak<SessionHandle>>,
}

impl HeldGrant {
    fn is_valid(&self, name: &str, map: &PartitionMap, now_ms: u64) -> bool {
        now_ms < self.record.expires_ms
            && map.grants.get(name).is_none_or(|recorded| !recorded.0.is_revoked)
            && map.servers.contains_key(&self.record.server)
            && (self.has_owner)(map, now_ms)
    }

    fn for_login(&self, name: &str) -> Option<LoginGrant> {
        Some(LoginGrant {
            name: name.to_owned(),
            record: self.record.clone(),
            verifier: self.verifier.clone()?,
        })
    }
}

impl Drop for HeldGrant {
    /// No session outlives its grant.
    fn drop(&mut self) {
        self.sessions.values().filter_map(Weak::upgrade).for_each(|session| session.kill());
    }
}

/// The grants of this node, by name.
#[derive(Default)]
pub struct Tickets {
    held: Mutex<BTreeMap<String, HeldGrant>>,
    granted: watch::Sender<()>,
}

impl Tickets {
    /// Returns the grant's name and its password, unless there are too many. An emergency is not limited.
    pub fn grant(&self, record: GrantRecord, has_owner: GrantOwnerCheck) -> Option<(String, String)> {
        let name = format!("granted-{:016x}", rand::random::<u64>());
        let password = scram::random_password();
        let verifier = ScramVerifier::parse(&scram::verifier(&password));
        let mut all = self.held.lock();
        if record.superuser_of.is_some() {
            let replaced = all.values_mut().filter(|held| held.record.superuser_of == record.superuser_of);
            replaced.for_each(|held| held.verifier = None);
        } else if all.values().filter(|held| held.record.superuser_of.is_none()).count() >= MAX_LOGINS {
            return None;
        }
        all.insert(name.clone(), HeldGrant { record, verifier, has_owner, sessions: BTreeMap::new() });
        self.granted.send_replace(());
        Some((name, password))
    }

    pub fn watch(&self) -> watch::Receiver<()> {
        self.granted.subscribe()
    }

    pub fn find_login(&self, user: &str) -> Option<LoginGrant> {
        self.held.lock().get(user).filter(|held| held.record.superuser_of.is_none())?.for_login(user)
    }

    pub fn find_superuser(&self, database: DatabaseId) -> Option<LoginGrant> {
        let all = self.held.lock();
        let mut of_database = all.iter().filter(|(_, held)| held.record.superuser_of == Some(database));
        of_database.find_map(|(name, held)| held.for_login(name))
    }

    /// Ties a session to its grant. Returns false if the grant has ended, or another login has used it up.
    pub fn begin_session(
        &self,
        name: &str,
        id: u64,
        session: &Arc<SessionHandle>,
        map: &PartitionMap,
        now_ms: u64,
    ) -> bool {
        let mut all = self.held.lock();
        let usable =
            all.get_mut(name).filter(|held| held.verifier.is_some() && held.is_valid(name, map, now_ms));
        let Some(held) = usable else { return false };
        if held.record.superuser_of.is_some() {
            held.verifier = None;
            held.record.expires_ms = now_ms + LOGIN_LIFE.as_millis() as u64;
        }
        held.sessions.insert(id, Arc::downgrade(session));
        true
    }

    /// Returns false if there is no such grant.
    pub fn revoke(&self, name: &str) -> bool {
        self.held.lock().remove(name).is_some()
    }

    /// Ends the grants that are revoked, expired, used up or without their owner.
    pub fn sweep(&self, map: &PartitionMap, now_ms: u64) {
        self.held.lock().retain(|name, held| {
            held.sessions.retain(|_, session| session.strong_count() > 0);
            held.is_valid(name, map, now_ms) && (held.verifier.is_some() || !held.sessions.is_empty())
        });
    }

    pub fn records(&self) -> BTreeMap<String, GrantRecord> {
        self.held.lock().iter().map(|(name, held)| (name.clone(), held.record.clone())).collect()
    }

    /// The grant of each session that has one, by the session's id.
    pub fn sessions(&self) -> BTreeMap<u64, SessionGrant> {
        let mut sessions = BTreeMap::new();
        for (name, held) in self.held.lock().iter() {
            let grant = SessionGrant { name: name.clone(), owner: held.record.owner.clone() };
            sessions.extend(held.sessions.keys().map(|id| (*id, grant.clone())));
        }
        sessions
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_model::Command;

    #[test]
    fn a_session_ends_when_its_grant_expires() {
        let mut map = PartitionMap::default();
        map.apply(Command::CreateServer { name: "s".into(), admin: "a".into(), verifier: "v".into() })
            .unwrap();
        let server = map.server_named("s").unwrap().id;
        for (superuser_of, end_ms) in [(None, 10), (Some(DatabaseId(1)), LOGIN_LIFE.as_millis() as u64)] {
            let tickets = Tickets::default();
            let record = GrantRecord { server, superuser_of, expires_ms: 10, ..GrantRecord::default() };
            let (name, _) = tickets.grant(record, Box::new(|_, _| true)).unwrap();
            let session = Arc::new(SessionHandle::default());
            assert!(!tickets.begin_session(&name, 1, &session, &map, 10));
            assert!(tickets.begin_session(&name, 1, &session, &map, 0));
            assert_eq!(tickets.begin_session(&name, 2, &session, &map, 0), superuser_of.is_none());
            tickets.sweep(&map, end_ms - 1);
            assert!(!session.is_killed());
            tickets.sweep(&map, end_ms);
            assert!(session.is_killed() && tickets.records().is_empty());
        }
    }
}
