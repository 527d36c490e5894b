//! Answers the requests for a gate or the sessions of this node. A login is first counted against its database's limits
//! and its server's budget.

use super::context::ProxyContext;
use super::registry::MAX_LISTED;
use crate::gate::Gate;
use crate::rpc::{ProxyRequest, ProxyResponse, answer, local_sessions};
use crate::session_facts::SessionFilter;
use futures::StreamExt;
use quorate_model::{NodeId, Term};
use quorate_throttle::{Level, Resource, Verdict};
use quorate_transport::{Service, encode};
use std::collections::BTreeSet;
use std::time::Duration;

/// Logins at the limit wait for it.
const CENSUS_DEADLINE: Duration = Duration::from_millis(500);
/// A hung primary must leave time to report the others.
const LISTING_DEADLINE: Duration = Duration::from_millis(1_500);
const LISTINGS_AT_ONCE: usize = 16;

impl ProxyContext {
    pub async fn answer(&self, from: NodeId, question: ProxyRequest) -> ProxyResponse {
        match &question {
            &(ProxyRequest::Login { database, session, .. } | ProxyRequest::Admit { database, session }) => {
                if let Some(gate) = self.gates.find(database) {
                    // A gate that opens a moment later must not let it pass uncounted.
                    if let Err(why) = gate.passing() {
                        return ProxyResponse::NotOpen(why.to_string());
                    }
                    let admitted = async {
                        let ask = |nodes| self.sessions_on(nodes, ProxyRequest::Sessions { database });
                        gate.admit_login((from, session), ask).await?;
                        self.admit_to_budget(&gate, (from, session)).await
                    };
                    if let Err(verdict) = admitted.await {
                        return ProxyResponse::Throttled(verdict);
                    }
                }
            }
            &ProxyRequest::AdmitToServer { database, session, budget } => {
                let Some(gate) = self.gates.find(database).filter(|gate| gate.passing().is_ok()) else {
                    return ProxyResponse::NotOpen("the gate is not open".to_owned());
                };
                let counted = self.count_for_server(&gate, session, (budget, false)).await;
                return counted.map_or_else(ProxyResponse::BudgetFull, |()| ProxyResponse::Done);
            }
            &ProxyRequest::Movable { database } => {
                let (count, pinned) = self.sessions.movable(database);
                let pooled = self
                    .pools
                    .rows()
                    .into_iter()
                    .find(|pool| pool.database == database)
                    .map_or(0, |pool| pool.idle);
                return ProxyResponse::Movable { count: count + pooled as u32, pinned };
            }
            &ProxyRequest::ListenerLeft { database, .. } => {
                // A replica that wakes may have no gate yet.
                let map = self.map.borrow();
                if map
                    .databases
                    .get(&database)
                    .is_some_and(|of| !of.is_asleep() && of.replicas_on(self.config.node).next().is_some())
                {
                    self.gates.gate(database);
                }
            }
            ProxyRequest::ListSessions(filter) => {
                let (count, sessions) = self.sessions.list(filter);
                return ProxyResponse::SessionList { count, sessions };
            }
            ProxyRequest::ListDetached(filter) => return Box::pin(self.list_detached(filter)).await,
            ProxyRequest::KillSessions(filter) => return ProxyResponse::Killed(self.sessions.kill(filter)),
            ProxyRequest::GrantedSessions => return ProxyResponse::GrantedSessions(self.tickets.sessions()),
            _ => {}
        }
        let (ProxyRequest::Role { database, role, .. } | ProxyRequest::Login { database, role, .. }) =
            &question
        else {
            return answer(&self.gates, question).await;
        };
        match (answer(&self.gates, question.clone()).await, self.server_agent.get()) {
            (ProxyResponse::Role(Some(record)), Some(agent)) => {
                let checked = agent.check_login(*database, role, record).await;
                checked.map_or_else(ProxyResponse::NotOpen, ProxyResponse::Role)
            }
            (reply, _) => reply,
        }
    }

    async fn list_detached(&self, filter: &SessionFilter) -> ProxyResponse {
        let map = self.map.borrow().clone();
        let mut listings = Vec::new();
        for gate in self.gates.all() {
            if let Some(server) = map.databases.get(&gate.database()).map(|database| database.server)
                && filter.covers(server, gate.database())
            {
                listings.push(async move { gate.detached_backends(self.config.node, server).await });
            }
        }
        let mut missing = listings.len();
        let mut answers = futures::stream::iter(listings).buffer_unordered(LISTINGS_AT_ONCE);
        let mut backends = Vec::new();
        let deadline = tokio::time::Instant::now() + LISTING_DEADLINE;
        while backends.len() < MAX_LISTED
            && let Ok(Some(answer)) = tokio::time::timeout_at(deadline, answers.next()).await
        {
            let Ok(found) = answer else { continue };
            missing -= 1;
            backends.extend(found.into_iter().filter(|(session, _)| filter.matches(session)));
        }
        ProxyResponse::Detached { backends, is_complete: missing == 0 }
    }

    /// The gate of a server's oldest database with a primary counts for it. While that does not answer, each gate counts by itself, so
    /// that one database's outage does not lock clients out of the others.
    async fn admit_to_budget(&self, gate: &Gate, session: (NodeId, u64)) -> Result<(), Verdict> {
        let Some(budget) = gate.allowance.budget(Term::Sessions) else { return Ok(()) };
        let map = self.map.borrow().clone();
        let Some(own) = map.databases.get(&gate.database()) else { return Ok(()) };
        let oldest = map.databases_of(own.server).find(|database| database.primary().is_some());
        let mut counted = None;
        if let Some((database, node)) = oldest.and_then(|oldest| Some((oldest.id, oldest.primary_node()?))) {
            if node != self.config.node {
                let question = encode(&ProxyRequest::AdmitToServer { database, session, budget });
                let reply = self.peers.call(node, Service::Proxy, question, 3 * CENSUS_DEADLINE).await;
                counted = match reply.ok().and_then(|reply| ProxyResponse::parse(&reply).ok()) {
                    Some(ProxyResponse::Done) => Some(Ok(())),
                    Some(ProxyResponse::BudgetFull(count)) => Some(Err(count)),
                    _ => None,
                };
            } else if let Some(counter) = self.gates.find(database) {
                counted = Some(self.count_for_server(&counter, session, (budget, false)).await);
            }
        }
        let counted = match counted {
            Some(counted) => counted,
            None => self.count_for_server(gate, session, (budget, true)).await,
        };
        counted.map_err(|count| {
            gate.allowance.reached(
                Resource::BudgetSessions,
                Level::Hard,
                (count, budget),
                quorate_clock::unix_ms(),
            )
        })
    }

    async fn count_for_server(
        &self,
        gate: &Gate,
        session: (NodeId, u64),
        budget: (u64, bool),
    ) -> Result<(), u64> {
        let ask = |nodes| {
            let map = self.map.borrow().clone();
            let server = map.databases.get(&gate.database()).map(|database| database.server);
            let all =
                server.into_iter().flat_map(|server| map.databases_of(server)).map(|database| database.id);
            self.sessions_on(nodes, ProxyRequest::SessionsOfAll(all.collect()))
        };
        gate.admit_to_server(session, budget, ask).await.map_err(|(count, _)| count)
    }

    async fn sessions_on(
        &self,
        nodes: Option<BTreeSet<NodeId>>,
        question: ProxyRequest,
    ) -> Vec<(NodeId, Vec<(u64, bool)>)> {
        let nodes =
            nodes.unwrap_or_else(|| self.peers.nodes().into_iter().chain([self.config.node]).collect());
        let question = &question;
        let asking = nodes.into_iter().map(|node| async move {
            if node == self.config.node {
                return Some((node, local_sessions(&self.gates, question)?));
            }
            let reply =
                self.peers.call(node, Service::Proxy, encode(question), CENSUS_DEADLINE).await.ok()?;
            let ProxyResponse::Sessions(sessions) = ProxyResponse::parse(&reply).ok()? else { return None };
            Some((node, sessions))
        });
        futures::future::join_all(asking).await.into_iter().flatten().collect()
    }
}
