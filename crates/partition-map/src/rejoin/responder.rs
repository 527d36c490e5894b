//! Answers the startup checks of other nodes.

use crate::rollback::{Acknowledgements, DurableMark, KnownVoters, OUTDATED_INCARNATION};
use crate::store::{LogStore, PublishedMap};
use crate::types::LogId;
use crate::wire::{EndOfLog, IncomingMap, KnownIncarnation, MapRequest, NotServed};
use async_trait::async_trait;
use quorate_model::NodeId;
use quorate_transport::{Protocol, Replied, RequestHandler, RpcError};

/// Answers peers until Raft runs.
pub(crate) struct StartupResponder {
    pub(crate) log: LogStore,
    pub(crate) shown: PublishedMap,
    pub(crate) is_empty: bool,
    pub(crate) acknowledged: Acknowledgements,
    pub(crate) voters: KnownVoters,
}

#[async_trait]
impl RequestHandler for StartupResponder {
    type Protocol = MapRequest;

    async fn handle(&self, from: NodeId, request: MapRequest) -> Result<Replied<MapRequest>, RpcError> {
        Ok(match request.into_incoming() {
            IncomingMap::LastIncarnation { reply } => {
                reply.with(last_incarnation(&self.log, &self.shown, from, !self.is_empty, false))
            }
            IncomingMap::Evidence { reply } => {
                reply.with((durable_mark(&self.log, &self.acknowledged, from), self.voters.clone()))
            }
            IncomingMap::Announce { incarnation, reply } => {
                reply.with(self.log.record_incarnation(from, incarnation).await.is_ok())
            }
            IncomingMap::Status { reply } => reply.with(Some(!self.is_empty)),
            IncomingMap::LogEnd { reply } => reply.with(log_end(&self.log, self.voters.as_of)),
            IncomingMap::Propose { reply, .. } => reply.with(Err(NotServed::Uncertain)),
            IncomingMap::ReadIndex { reply } => reply.with(Err(NotServed::Uncertain)),
            IncomingMap::Leave { reply, .. } => reply.with(Err(NotServed::Uncertain)),
            IncomingMap::Applied { reply } => reply.with(Err(NotServed::Uncertain)),
            IncomingMap::WouldVote { reply, .. } => reply.with(None),
            IncomingMap::Rejoin { reply } => reply.with(false),
        })
    }
}

pub(crate) fn last_incarnation(
    log: &LogStore,
    shown: &PublishedMap,
    from: NodeId,
    initialised: bool,
    leads: bool,
) -> KnownIncarnation {
    // The log is not applied until Raft runs.
    let registered = shown.map.borrow().nodes.contains_key(&from) || log.registers(from);
    // The copy of a removed node is outdated for good, so a former majority does not form again.
    let incarnation = if shown.is_removed(from) { Some(u64::MAX / 2) } else { log.incarnation_of(from) };
    KnownIncarnation { incarnation, registered, initialised, leads }
}

pub(crate) fn log_end(log: &LogStore, last: Option<LogId>) -> EndOfLog {
    EndOfLog { last, is_outdated: log.incarnation() == Some(OUTDATED_INCARNATION) }
}

/// What `from` is known to have had on its disk.
pub(crate) fn durable_mark(log: &LogStore, acknowledged: &Acknowledgements, from: NodeId) -> DurableMark {
    acknowledged.of(from).max(log.written_by(from))
}
