//! Lists, cancels and ends the sessions of all nodes.

use super::{CALLS_AT_ONCE, SessionControl};
use crate::rpc::{
    CancelStatement, EndSessions, ListBackends, ListDetached, ListDetachedOf, ListSessions, ListSessionsOf,
    ListTransactions, TerminateBackends,
};
use crate::session_facts::{BackendFacts, CancelOutcome, SessionFacts, SessionFilter, TransactionFacts};
use futures::StreamExt;
use futures::future::BoxFuture;
use quorate_model::{DatabaseId, Feature, NodeId, ServerId};
use std::collections::{BTreeMap, BTreeSet};

/// Rows of one listing, over all nodes.
const MAX_ROWS: usize = 50_000;

#[derive(Default)]
pub struct SessionListing {
    /// With their entry nodes, oldest first.
    pub sessions: Vec<(NodeId, SessionFacts, Option<BackendFacts>)>,
    /// The nodes that did not answer.
    pub silent: Vec<NodeId>,
    /// Sessions that match and are not listed.
    pub omitted: u64,
}

impl SessionControl {
    pub async fn list(&self, filter: &SessionFilter) -> SessionListing {
        self.list_of(filter, None).await
    }

    async fn list_of(&self, filter: &SessionFilter, servers: Option<&BTreeSet<ServerId>>) -> SessionListing {
        let mut listing = SessionListing::default();
        let mut answers = match servers {
            Some(servers) => {
                self.ask_all(ListSessionsOf { filter: filter.clone(), servers: servers.clone() })
            }
            None => self.ask_all(ListSessions(filter.clone())),
        };
        while let Some((node, answer)) = answers.next().await {
            let Some((count, mut sessions)) = answer else {
                listing.silent.push(node);
                continue;
            };
            sessions.truncate(MAX_ROWS - listing.sessions.len());
            listing.omitted += count.saturating_sub(sessions.len() as u64);
            listing.sessions.extend(sessions.into_iter().map(|session| (node, session, None)));
        }
        let place = |session: &SessionFacts| session.backend.map(|(node, _)| (node, session.database));
        let replicas =
            BTreeSet::from_iter(listing.sessions.iter().filter_map(|(_, session, _)| place(session)));
        let ask =
            |(node, database)| async move { (database, self.ask(node, ListBackends { database }).await) };
        let mut answers = futures::stream::iter(replicas).map(ask).buffer_unordered(CALLS_AT_ONCE);
        let mut backends = BTreeMap::new();
        while let Some((database, (node, answer))) = answers.next().await {
            if let Some(found) = answer {
                backends.extend(
                    found.into_iter().map(|backend| ((database, Some((node, backend.pid))), backend)),
                );
            }
        }
        for (_, session, backend) in &mut listing.sessions {
            *backend = backends.remove(&(session.database, session.backend));
        }
        listing.sessions.sort_by_key(|(_, session, _)| (session.since_ms, session.id));
        listing
    }

    /// Returns how many sessions were told to end, and the nodes that did not answer.
    pub async fn kill(&self, filter: &SessionFilter) -> (u64, Vec<NodeId>) {
        let mut killed = 0;
        let mut silent = Vec::new();
        let mut answers = self.ask_all(EndSessions(filter.clone()));
        while let Some((node, answer)) = answers.next().await {
            match answer {
                Some(count) => killed += count,
                _ => silent.push(node),
            }
        }
        (killed, silent)
    }

    /// Like [`SessionControl::list`], with the backends that run a tenant's SQL without a session of this cluster.
    /// With `servers`, the sessions of other servers are neither listed nor counted.
    pub fn list_all<'a>(
        &'a self,
        filter: &'a SessionFilter,
        servers: Option<&'a BTreeSet<ServerId>>,
    ) -> BoxFuture<'a, SessionListing> {
        Box::pin(async move {
            let mut listing = self.list_of(filter, servers).await;
            let mut detached = self.detached(filter, servers, &mut listing.silent).await;
            let listed = BTreeSet::from_iter(listing.sessions.iter().map(|(_, session, _)| session.backend));
            detached.retain(|(_, session, _)| !listed.contains(&session.backend));
            listing
                .sessions
                .extend(detached.into_iter().map(|(node, session, backend)| (node, session, Some(backend))));
            listing.omitted += listing.sessions.len().saturating_sub(MAX_ROWS) as u64;
            listing.sessions.truncate(MAX_ROWS);
            listing.sessions.sort_by_key(|(_, session, _)| (session.since_ms, session.id));
            listing
        })
    }

    /// The open transactions at the replicas of the listed sessions, by database, node and pid. A replica that does not
    /// answer is added to the listing's silent nodes.
    pub fn transactions<'a>(
        &'a self,
        listing: &'a mut SessionListing,
    ) -> BoxFuture<'a, BTreeMap<(DatabaseId, NodeId, i32), TransactionFacts>> {
        Box::pin(async move {
            let mut all = BTreeMap::new();
            if !self.0.map.borrow().supports(Feature::SessionHistory) {
                return all;
            }
            // A replica that has told nothing of its backends is not waited for again.
            let mut replicas = BTreeSet::new();
            for (_, session, _) in listing.sessions.iter().filter(|(.., backend)| backend.is_some()) {
                replicas.extend(session.backend.map(|(node, _)| (node, session.database)));
            }
            let mut calls = Vec::new();
            for (node, database) in replicas {
                calls.push(async move { (database, self.ask(node, ListTransactions { database }).await) });
            }
            let mut answers = futures::stream::iter(calls).buffer_unordered(CALLS_AT_ONCE);
            while let Some((database, (node, answer))) = answers.next().await {
                match answer {
                    Some(found) => all.extend(found.into_iter().map(|one| ((database, node, one.pid), one))),
                    None if listing.silent.contains(&node) => {}
                    None => listing.silent.push(node),
                }
            }
            all
        })
    }

    /// Describes a transaction that has been open for `limit_ms` on a secondary of this node's primary.
    pub fn long_read(&self, database: DatabaseId, limit_ms: u64) -> BoxFuture<'_, Option<String>> {
        Box::pin(async move {
            if !self.has_secondary_reads(database) {
                return None;
            }
            let mut listing =
                self.list(&SessionFilter { database: Some(database), ..SessionFilter::default() }).await;
            listing.sessions.retain(|(_, session, _)| {
                session.backend.is_some_and(|(node, _)| node != self.0.config.node)
            });
            let transactions = self.transactions(&mut listing).await;
            listing.sessions.iter().find_map(|(_, session, _)| {
                let (node, pid) = session.backend?;
                let age_ms = transactions.get(&(database, node, pid))?.age_ms?.max(0).unsigned_abs();
                let role = &session.role;
                let seconds = age_ms / 1_000;
                (age_ms >= limit_ms)
                    .then(|| format!("a transaction of {role} has been open on a secondary for {seconds} s"))
            })
        })
    }

    /// Cancels the statement of a session that [`SessionControl::list_all`] has listed for `node`.
    pub fn cancel(
        &self,
        node: NodeId,
        session: &SessionFacts,
    ) -> BoxFuture<'_, Result<CancelOutcome, String>> {
        Box::pin(self.0.ask(node, CancelStatement { database: session.database, session: session.id }))
    }

    /// Like [`SessionControl::kill`], for all that [`SessionControl::list_all`] lists. A node on which such a backend
    /// remains counts as one that did not answer.
    pub fn kill_all<'a>(&'a self, filter: &'a SessionFilter) -> BoxFuture<'a, (u64, Vec<NodeId>)> {
        Box::pin(async move {
            // Sessions go first, so that a client cannot save its statement by leaving between the two steps.
            let (mut killed, mut silent) = self.kill(filter).await;
            let mut by_replica = BTreeMap::<_, Vec<i32>>::new();
            for (node, session, backend) in self.detached(filter, None, &mut silent).await {
                by_replica.entry((node, session.database)).or_default().push(backend.pid);
            }
            let mut calls = Vec::new();
            for ((node, database), pids) in by_replica {
                let count = pids.len() as u64;
                let request = TerminateBackends { database, pids };
                calls.push(async move { (count, self.ask(node, request).await) });
            }
            let mut answers = futures::stream::iter(calls).buffer_unordered(CALLS_AT_ONCE);
            while let Some((count, (node, answer))) = answers.next().await {
                match answer {
                    Some(true) => killed += count,
                    _ if silent.contains(&node) => {}
                    _ => silent.push(node),
                }
            }
            (killed, silent)
        })
    }

    /// Asks the nodes that are not in `silent`, and adds those to it whose answer is missing or incomplete.
    async fn detached(
        &self,
        filter: &SessionFilter,
        servers: Option<&BTreeSet<ServerId>>,
        silent: &mut Vec<NodeId>,
    ) -> Vec<(NodeId, SessionFacts, BackendFacts)> {
        let mut found = Vec::new();
        let map = self.0.map.borrow().clone();
        if !map.supports(Feature::AccessControl) {
            return found;
        }
        let nodes = Vec::from_iter(map.nodes.keys().copied().filter(|node| !silent.contains(node)));
        let mut answers = match servers {
            Some(servers) => {
                self.ask_each(nodes, ListDetachedOf { filter: filter.clone(), servers: servers.clone() })
            }
            None => self.ask_each(nodes, ListDetached(filter.clone())),
        };
        while let Some((node, answer)) = answers.next().await {
            match answer {
                Some((backends, is_complete)) if found.len() < MAX_ROWS => {
                    found.extend(backends.into_iter().map(|(session, backend)| (node, session, backend)));
                    silent.extend((!is_complete).then_some(node));
                }
                _ => silent.push(node),
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::PrimaryLocation;
    use crate::session::registry::{MAX_LISTED, SessionRegistry};
    use std::sync::Arc;

    #[test]
    fn sessions_of_other_servers_are_neither_counted_nor_take_rows() {
        let registry = Arc::<SessionRegistry>::default();
        let register = |id: u64, server: u64| {
            let facts = SessionFacts {
                id,
                server: ServerId(server),
                database: DatabaseId(server),
                role: "app".into(),
                application: "".into(),
                client: None,
                is_encrypted: false,
                since_ms: 0,
                is_waiting: false,
                is_busy: false,
                backend: None,
            };
            registry.register(facts, &Arc::default(), PrimaryLocation::Gone, false, Vec::new)
        };
        let _own = register(0, 1);
        let _others = Vec::from_iter((1..=MAX_LISTED as u64).map(|id| register(id, 2)));
        let (count, listed) = registry.list(&SessionFilter::default());
        assert!(count > listed.len() as u64);
        let (count, listed) = registry.list_of(&SessionFilter::default(), |server| server == ServerId(1));
        assert_eq!((count, Vec::from_iter(listed.iter().map(|session| session.id))), (1, vec![0]));
    }
}
