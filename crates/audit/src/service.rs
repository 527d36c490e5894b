//! `Service::Audit`: what nodes ask each other about the trail.

use crate::page::{AuditPage, AuditQuery};
use crate::policy::{AuditIndex, AuditSegment};
use crate::state::AuditState;
use crate::store;
use bytes::Bytes;
use quorate_clock::unix_ms;
use quorate_model::NodeId;
use quorate_transport::{CallError, Handler, RpcError, Service, decode, encode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// How long a search waits for the node's queued records.
const WRITE_WAIT: Duration = Duration::from_secs(3);

#[derive(Serialize, Deserialize)]
pub enum AuditRequest {
    /// The answer lists the segments of which the keeper wants more, with the lengths that it has.
    Offer(AuditIndex),
    /// The answer is the segment's length.
    Extend {
        segment: AuditSegment,
        offset: u64,
        bytes: Bytes,
        last_ms: u64,
    },
    Search(AuditQuery),
    Fault,
}

pub async fn ask<T: DeserializeOwned>(
    state: &AuditState,
    node: NodeId,
    request: AuditRequest,
    deadline: Duration,
) -> Result<T, CallError> {
    let answer = state.parts.peers.call(node, Service::Audit, encode(&request), deadline).await?;
    decode(&answer).map_err(CallError::Refused)
}

pub struct AuditService(pub Arc<AuditState>);

#[async_trait::async_trait]
impl Handler for AuditService {
    async fn call(&self, _: NodeId, body: Bytes) -> Result<Bytes, RpcError> {
        let state = &self.0;
        let answer = match decode(&body)? {
            AuditRequest::Offer(offered) => wanted(state, offered).await.map(|wanted| encode(&wanted)),
            AuditRequest::Extend { segment, offset, bytes, last_ms } => {
                let limits = state.limits();
                let extending = state.with_store(move |store| {
                    let length = store.extend(segment, offset, &bytes, last_ms)?;
                    store.prune(limits, unix_ms()).map(|()| encode(&length))
                });
                let extended = extending.await;
                state.note_write(extended.as_ref().err());
                extended
            }
            AuditRequest::Search(query) => search(state, query).await.map(|page| encode(&page)),
            AuditRequest::Fault => Ok(encode(&state.fault())),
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
    let mut page = tokio::task::spawn_blocking(move || store::search(&directory, &index, &query)).await?;
    if !is_written {
        page.gaps.push("its latest records are not written yet".to_owned());
    }
    Ok(page)
}
