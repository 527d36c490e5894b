//! The handle by which the rest of the daemon writes and reads the trail.

use crate::copier;
use crate::event::AuditEvent;
use crate::page::{AuditPage, AuditQuery};
use crate::service::{AuditService, GetTrailFault, SearchTrail};
use crate::state::{AuditParts, AuditProgress, AuditState};
use futures::StreamExt;
use futures::future::{BoxFuture, join_all};
use quorate_clock::unix_ms;
use quorate_model::NodeId;
use quorate_transport::{CallError, TypedCalls};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

const FAULT_DEADLINE: Duration = Duration::from_secs(1);
const PROBE_DEADLINE: Duration = Duration::from_secs(3);
const SEARCH_DEADLINE: Duration = Duration::from_secs(60);
const SEARCHES_AT_ONCE: usize = 8;

#[derive(Clone)]
pub struct AuditTrail(Arc<AuditState>);

impl std::fmt::Debug for AuditTrail {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("AuditTrail")
    }
}

impl AuditTrail {
    /// How long a result waits for the copy of its record.
    pub const RESULT_WAIT: Duration = Duration::from_secs(3);
    /// How long an action waits for the record of its start. Emergencies must not wait for a failing disk.
    pub const START_WAIT: Duration = Duration::from_millis(500);

    pub fn start(parts: AuditParts, stop: &CancellationToken) -> AuditTrail {
        let state = Arc::new(AuditState::new(parts));
        state.parts.peers.serve_requests(AuditService(state.clone()));
        state.clone().writer(stop).spawn();
        copier::task(state.clone(), stop).spawn();
        AuditTrail(state)
    }

    /// Queues the event without waiting. Returns false if the queue is full, so that the event is only counted.
    pub fn record(&self, event: AuditEvent) -> bool {
        self.0.enqueue(|queue| queue.push(event, unix_ms()))
    }

    /// Returns whether this node's records so far have reached a second node's disk within the limit.
    pub fn until_copied(&self, limit: Duration) -> BoxFuture<'_, bool> {
        let number = self.0.queue.lock().last_number;
        let keepers = self.0.other_keepers();
        let is_settled = move |now: &AuditProgress| {
            let has_failed = |keeper: &NodeId| now.failed.get(keeper) >= Some(&number);
            now.copied >= number
                || now.write_error.is_some()
                || now.written >= number && keepers.iter().all(has_failed)
        };
        Box::pin(async move {
            let mut progress = self.0.progress.subscribe();
            matches!(timeout(limit, progress.wait_for(is_settled)).await, Ok(Ok(now)) if now.copied >= number)
        })
    }

    /// Saves the counts of repeated events, before the daemon stops.
    pub async fn flush(&self) {
        self.0.enqueue(|queue| queue.end_period(unix_ms()));
        self.0.until_written(Self::RESULT_WAIT).await;
        self.until_copied(Self::START_WAIT).await;
    }

    /// Merges the records of all nodes that answer. The result has one gap for each node that was not read whole.
    pub fn search(&self, query: AuditQuery) -> BoxFuture<'_, AuditPage> {
        Box::pin(async move {
            let query = &query;
            // The probe spares a silent node the long deadline of a search.
            let search = |node: NodeId| async move {
                let found = match self.fault_of(node, PROBE_DEADLINE).await {
                    Ok(_) => self.0.parts.peers.ask(node, SearchTrail(query.clone()), SEARCH_DEADLINE).await,
                    Err(error) => Err(error),
                };
                (node, found)
            };
            let mut answers =
                futures::stream::iter(self.nodes()).map(search).buffer_unordered(SEARCHES_AT_ONCE);
            let mut page = AuditPage::default();
            while let Some((node, found)) = answers.next().await {
                let name = (self.0.parts.map)().name_of(node);
                match found {
                    Ok(found) => {
                        if !found.gaps.is_empty() {
                            page.gaps.push(format!("{name}: {}", found.gaps.join(", ")));
                        }
                        page.merge(found, query.limit);
                    }
                    Err(error) => page.gaps.push(format!("{name}: {error}")),
                }
            }
            page
        })
    }

    /// Says why nodes cannot write or copy their records. Nodes that do not answer are left out.
    pub fn faults(&self) -> BoxFuture<'_, BTreeMap<NodeId, String>> {
        let fault =
            move |node: NodeId| async move { Some((node, self.fault_of(node, FAULT_DEADLINE).await.ok()??)) };
        let asking = join_all(self.nodes().into_iter().map(fault));
        Box::pin(async move { asking.await.into_iter().flatten().collect() })
    }

    async fn fault_of(&self, node: NodeId, deadline: Duration) -> Result<Option<String>, CallError> {
        self.0.parts.peers.ask(node, GetTrailFault, deadline).await
    }

    fn nodes(&self) -> BTreeSet<NodeId> {
        let parts = &self.0.parts;
        let map = (parts.map)();
        map.nodes.keys().copied().chain(parts.peers.nodes()).chain([parts.peers.me()]).collect()
    }
}
