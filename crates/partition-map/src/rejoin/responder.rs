//! Answers the startup checks of other nodes.

use crate::rollback::{Acknowledgements, KnownVoters, OUTDATED_INCARNATION};
use crate::store::{LogStore, PublishedMap};
use crate::types::LogId;
use crate::wire::{MapRequest, MapResponse};
use async_trait::async_trait;
use bytes::Bytes;
use quorate_model::NodeId;
use quorate_transport::{Handler, RpcError, decode, encode};

/// Answers peers until Raft runs.
pub(crate) struct StartupResponder {
    pub(crate) log: LogStore,
    pub(crate) shown: PublishedMap,
    pub(crate) is_empty: bool,
    pub(crate) acknowledged: Acknowledgements,
    pub(crate) voters: KnownVoters,
}

#[async_trait]
impl Handler for StartupResponder {
    async fn call(&self, from: NodeId, body: Bytes) -> Result<Bytes, RpcError> {
        Ok(encode(&match decode(&body)? {
            MapRequest::LastIncarnation => {
                last_incarnation(&self.log, &self.shown, from, !self.is_empty, false)
            }
            MapRequest::Evidence => evidence(&self.log, &self.acknowledged, from, self.voters.clone()),
            MapRequest::Announce { incarnation } => record_incarnation(&self.log, from, incarnation).await,
            MapRequest::Status => MapResponse::Status { initialised: !self.is_empty },
            MapRequest::LogEnd => log_end(&self.log, self.voters.as_of),
            _ => MapResponse::Uncertain,
        }))
    }
}

pub(crate) fn last_incarnation(
    log: &LogStore,
    shown: &PublishedMap,
    from: NodeId,
    initialised: bool,
    leads: bool,
) -> MapResponse {
    // The log is not applied until Raft runs.
    let registered = shown.map.borrow().nodes.contains_key(&from) || log.registers(from);
    // The copy of a removed node is outdated for good, so a former majority does not form again.
    let incarnation = if shown.is_removed(from) { Some(u64::MAX / 2) } else { log.incarnation_of(from) };
    MapResponse::LastIncarnation { incarnation, registered, initialised, leads }
}

pub(crate) fn log_end(log: &LogStore, last: Option<LogId>) -> MapResponse {
    MapResponse::LogEnd { last, is_outdated: log.incarnation() == Some(OUTDATED_INCARNATION) }
}

pub(crate) fn evidence(
    log: &LogStore,
    acknowledged: &Acknowledgements,
    from: NodeId,
    voters: KnownVoters,
) -> MapResponse {
    MapResponse::Evidence { durable: acknowledged.of(from).max(log.written_by(from)), voters }
}

pub(crate) async fn record_incarnation(log: &LogStore, from: NodeId, incarnation: u64) -> MapResponse {
    match log.record_incarnation(from, incarnation).await {
        Ok(()) => MapResponse::Recorded,
        Err(_) => MapResponse::Uncertain,
    }
}
