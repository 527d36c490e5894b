//! Limits the number of sessions per node and per logical server.
//!
//! The counts never exceed their limits. A [`Permit`] releases its session exactly once, on drop, and a
//! refusal changes nothing. One mutex guards both counts; it is taken when a session starts and ends, never
//! for a query.

use parking_lot::Mutex;
use quorate_model::ServerId;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// The session counts and limits of one node.
#[derive(Debug)]
pub struct SessionLimiter {
    max_node: u32,
    max_server: u32,
    counts: Mutex<Counts>,
}

#[derive(Debug, Default)]
struct Counts {
    /// Always the sum of `servers`.
    node: u32,
    /// Only servers that have a session: bounded by `max_node`, whatever names clients try.
    servers: BTreeMap<ServerId, u32>,
}

/// One admitted session, released on drop.
#[derive(Debug)]
#[must_use = "dropping the permit releases the session"]
pub struct Permit {
    admission: Arc<SessionLimiter>,
    server: ServerId,
}

/// Which limit was reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Scope {
    /// All sessions on the node.
    Node,
    /// One logical server's sessions on the node.
    Server,
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Scope::Node => "this node",
            Scope::Server => "this logical server on this node",
        })
    }
}

/// A session that was not admitted. Safe to show to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "too many connections: the limit of {limit} sessions of {scope} is reached; close idle connections or retry later"
)]
pub struct SessionLimitReached {
    pub scope: Scope,
    pub limit: u32,
}

impl SessionLimitReached {
    /// `too_many_connections`, as in PostgreSQL.
    pub const fn sqlstate(&self) -> &'static str {
        "53300"
    }
}

impl SessionLimiter {
    /// At most `max_node` sessions on this node, of which at most `max_server` of any one logical server.
    pub fn new(max_node: u32, max_server: u32) -> Arc<SessionLimiter> {
        Arc::new(SessionLimiter { max_node, max_server, counts: Mutex::default() })
    }

    /// Admits a session of `server`. The server's limit is checked first, because its owner can act on that
    /// one.
    pub fn admit(self: &Arc<Self>, server: ServerId) -> Result<Permit, SessionLimitReached> {
        self.admit_within(server, self.max_node)
    }

    /// Checks only the server's limit, for a caller that shares [`SessionLimiter::node_limit`] among the servers itself.
    pub fn admit_to_server(self: &Arc<Self>, server: ServerId) -> Result<Permit, SessionLimitReached> {
        self.admit_within(server, u32::MAX)
    }

    pub fn node_limit(&self) -> u32 {
        self.max_node
    }

    fn admit_within(
        self: &Arc<Self>,
        server: ServerId,
        max_node: u32,
    ) -> Result<Permit, SessionLimitReached> {
        let mut counts = self.counts.lock();
        let of_server = counts.servers.get(&server).copied().unwrap_or(0);
        if of_server >= self.max_server {
            return Err(SessionLimitReached { scope: Scope::Server, limit: self.max_server });
        }
        if counts.node >= max_node {
            return Err(SessionLimitReached { scope: Scope::Node, limit: max_node });
        }
        counts.node += 1;
        counts.servers.insert(server, of_server + 1);
        Ok(Permit { admission: Arc::clone(self), server })
    }

    /// Sessions admitted on this node now.
    pub fn in_use(&self) -> u32 {
        self.counts.lock().node
    }

    /// Sessions of one logical server admitted on this node now.
    pub fn in_use_by(&self, server: ServerId) -> u32 {
        self.counts.lock().servers.get(&server).copied().unwrap_or(0)
    }

    fn release(&self, server: ServerId) {
        let mut counts = self.counts.lock();
        counts.node = counts.node.saturating_sub(1);
        if let Some(count) = counts.servers.get_mut(&server) {
            *count = count.saturating_sub(1);
            if *count == 0 {
                counts.servers.remove(&server);
            }
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.admission.release(self.server);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering};

    const A: ServerId = ServerId(1);
    const B: ServerId = ServerId(2);

    #[test]
    fn a_server_is_stopped_at_its_own_limit() {
        let admission = SessionLimiter::new(10, 2);
        let first = admission.admit(A).unwrap();
        let _second = admission.admit(A).unwrap();
        let full = admission.admit(A).unwrap_err();
        assert_eq!(full, SessionLimitReached { scope: Scope::Server, limit: 2 });
        assert_eq!(full.sqlstate(), "53300");
        assert_eq!(
            full.to_string(),
            "too many connections: the limit of 2 sessions of this logical server on this node is reached; \
             close idle connections or retry later"
        );
        let _other = admission.admit(B).unwrap();
        drop(first);
        assert_eq!(admission.in_use_by(A), 1);
        let _third = admission.admit(A).unwrap();
        assert_eq!(admission.in_use(), 3);
    }

    #[test]
    fn a_node_is_stopped_at_its_limit() {
        let admission = SessionLimiter::new(2, 2);
        let a = admission.admit(A).unwrap();
        let _b = admission.admit(B).unwrap();
        assert_eq!(admission.admit(B).unwrap_err(), SessionLimitReached { scope: Scope::Node, limit: 2 });
        assert_eq!(admission.in_use(), 2, "a refusal changes nothing");
        drop(a);
        assert!(admission.admit(B).is_ok());
    }

    #[test]
    fn a_limit_of_zero_admits_nobody() {
        assert_eq!(SessionLimiter::new(0, 5).admit(A).unwrap_err().scope, Scope::Node);
        assert_eq!(SessionLimiter::new(5, 0).admit(A).unwrap_err().scope, Scope::Server);
    }

    #[test]
    fn idle_servers_are_forgotten() {
        let admission = SessionLimiter::new(4, 4);
        for server in 0..1_000 {
            let _ = admission.admit(ServerId(server)).unwrap();
        }
        assert!(admission.counts.lock().servers.is_empty());
        assert_eq!(admission.in_use(), 0);
    }

    #[test]
    fn threads_never_exceed_the_limits() {
        const NODE: u32 = 5;
        const SERVER: u32 = 3;
        let admission = SessionLimiter::new(NODE, SERVER);
        let held = [AtomicU32::new(0), AtomicU32::new(0)];
        let admitted = AtomicU32::new(0);
        std::thread::scope(|scope| {
            for thread in 0..8_usize {
                let (admission, held, admitted) = (&admission, &held, &admitted);
                scope.spawn(move || {
                    let which = thread % 2;
                    for _ in 0..20_000 {
                        let Ok(permit) = admission.admit(ServerId(which as u64)) else { continue };
                        admitted.fetch_add(1, Ordering::Relaxed);
                        let mine = held[which].fetch_add(1, Ordering::SeqCst) + 1;
                        assert!(mine <= SERVER, "{mine} sessions of one server");
                        let all = admission.in_use();
                        assert!(all <= NODE, "{all} sessions on the node");
                        held[which].fetch_sub(1, Ordering::SeqCst);
                        drop(permit);
                    }
                });
            }
        });
        assert!(admitted.load(Ordering::Relaxed) > 0);
        assert_eq!(admission.in_use(), 0);
        assert!(admission.counts.lock().servers.is_empty());
    }
}
