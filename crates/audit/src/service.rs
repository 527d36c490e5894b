//! `Service::Audit`: what nodes ask each other about the trail.

use crate::page::{AuditPage, AuditQuery};
use crate::policy::{AuditIndex, AuditSegment};
use crate::state::AuditState;
use crate::store;
use bytes::Bytes;
use quorate_clock::unix_ms;
use quorate_model::NodeId;
use quorate_transport::{BareReply, PeerProtocol, Protocol, Replied, RequestHandler, RpcError, Service};
use serde::{Deserialize, Serialize};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// How long a search waits for the node's queued records.
const WRITE_WAIT: Duration = Duration::from_secs(3);

quorate_transport::requests! {
    #[derive(Serialize, Deserialize)]
    pub enum AuditRequest -> BareReply, handled as IncomingAudit {
        /// The answer lists the segments of which the keeper wants more, with the lengths that it has.
        Offer(offered: AuditIndex) as OfferSegments -> Vec<(AuditSegment, u64)>,
        /// The answer is the segment's length.
        Extend { segment: AuditSegment, offset: u64, bytes: Bytes, last_ms: u64 } as ExtendSegment -> u64,
        Search(query: AuditQuery) as SearchTrail -> AuditPage,
        Fault as GetTrailFault -> Option<String>,
    }
}

impl PeerProtocol for AuditRequest {
    const SERVICE: Service = Service::Audit;
}

pub struct AuditService(pub Arc<AuditState>);

#[async_trait::async_trait]
impl RequestHandler for AuditService {
    type Protocol = AuditRequest;

    async fn handle(&self, _: NodeId, request: AuditRequest) -> Result<Replied<AuditRequest>, RpcError> {
        let state = &self.0;
        let answer = match request.into_incoming() {
            IncomingAudit::Offer { offered, reply } => {
                wanted(state, offered).await.map(|wanted| reply.with(wanted))
            }
            IncomingAudit::Extend { segment, offset, bytes, last_ms, reply } => {
                let limits = state.limits();
                let extending = state.with_store(move |store| {
                    let length = store.extend(segment, offset, &bytes, last_ms)?;
                    store.prune(limits, unix_ms()).map(|()| reply.with(length))
                });
                let extended = extending.await;
                state.note_write(extended.as_ref().err());
                extended
            }
            IncomingAudit::Search { query, reply } => search(state, query).await.map(|page| reply.with(page)),
            IncomingAudit::Fault { reply } => Ok(reply.with(state.fault())),
        };
        answer.map_err(|error| RpcError::new(error.to_string()))
    }
}

async fn wanted(state: &Arc<AuditState>, mut offered: AuditIndex) -> io::Result<Vec<(AuditSegment, u64)>> {
    let limits = state.limits();
    let choosing = state.with_store(move |store| {
        offered.retain(|segment, extent| extent.bytes > store.length(*segment));
        let mut together = store.index.clone();
        together.extend(&offered);
        let surplus = limits.surplus(&together, unix_ms());
        let kept = offered.into_keys().filter(|segment| !surplus.contains(segment));
        Ok(Vec::from_iter(kept.map(|segment| (segment, store.length(segment)))))
    });
    choosing.await
}

async fn search(state: &Arc<AuditState>, mut query: AuditQuery) -> io::Result<AuditPage> {
    state.enqueue(|queue| queue.end_period(unix_ms()));
    let is_written = state.until_written(WRITE_WAIT).await;
    query.since_ms = query.since_ms.max(state.limits().oldest_ms(unix_ms()));
    let index = state.with_store(|store| Ok(store.index.clone())).await?;
    let directory = state.parts.directory.clone();
    let mut page = quorate_tasks::spawn_blocking(move || store::search(&directory, &index, &query)).await?;
    if !is_written {
        page.gaps.push("its latest records are not written yet".to_owned());
    }
    Ok(page)
}
