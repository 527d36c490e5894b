//! Answers the requests for a gate or the sessions of this node. A login is first counted against its database's limits.

use super::context::ProxyContext;
use crate::rpc::{ProxyRequest, ProxyResponse, answer};
use quorate_model::{DatabaseId, NodeId};
use quorate_transport::{Service, encode};
use std::collections::BTreeSet;
use std::time::Duration;

/// Logins at the limit wait for it.
const CENSUS_DEADLINE: Duration = Duration::from_millis(500);

impl ProxyContext {
    pub async fn answer(&self, from: NodeId, question: ProxyRequest) -> ProxyResponse {
        match &question {
            &(ProxyRequest::Login { database, session, .. } | ProxyRequest::Admit { database, session }) => {
                if let Some(gate) = self.gates.find(database) {
                    // A gate that opens a moment later must not let it pass uncounted.
                    if let Err(why) = gate.passing() {
                        return ProxyResponse::NotOpen(why.to_string());
                    }
                    let admitted =
                        gate.admit_login((from, session), |nodes| self.sessions_on(nodes, database));
                    if let Err(verdict) = admitted.await {
                        return ProxyResponse::Throttled(verdict);
                    }
                }
            }
            ProxyRequest::ListSessions(filter) => {
                let (count, sessions) = self.sessions.list(filter);
                return ProxyResponse::SessionList { count, sessions };
            }
            ProxyRequest::KillSessions(filter) => return ProxyResponse::Killed(self.sessions.kill(filter)),
            _ => {}
        }
        answer(&self.gates, question).await
    }

    async fn sessions_on(
        &self,
        nodes: Option<BTreeSet<NodeId>>,
        database: DatabaseId,
    ) -> Vec<(NodeId, Vec<(u64, bool)>)> {
        let nodes =
            nodes.unwrap_or_else(|| self.peers.nodes().into_iter().chain([self.config.node]).collect());
        let asking = nodes.into_iter().map(|node| async move {
            if node == self.config.node {
                return Some((node, self.gates.sessions.of(database)));
            }
            let question = encode(&ProxyRequest::Sessions { database });
            let reply = self.peers.call(node, Service::Proxy, question, CENSUS_DEADLINE).await.ok()?;
            let ProxyResponse::Sessions(sessions) = ProxyResponse::parse(&reply).ok()? else { return None };
            Some((node, sessions))
        });
        futures::future::join_all(asking).await.into_iter().flatten().collect()
    }
}
