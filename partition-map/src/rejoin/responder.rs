//! Answers the startup checks of other nodes.

use crate::rollback::{Acknowledgements, KnownVoters};
use crate::store::{LogStore, Shown};
use crate::wire::{Answer, Question};
use async_trait::async_trait;
use bytes::Bytes;
use quorate_model::NodeId;
use quorate_transport::{Fault, Handler, decode, encode};

/// Answers peers until Raft runs.
pub(crate) struct Entrance {
    pub(crate) log: LogStore,
    pub(crate) shown: Shown,
    pub(crate) is_empty: bool,
    pub(crate) acknowledged: Acknowledgements,
    pub(crate) voters: KnownVoters,
}

#[async_trait]
impl Handler for Entrance {
    async fn call(&self, from: NodeId, body: Bytes) -> Result<Bytes, Fault> {
        Ok(encode(&match decode(&body)? {
            Question::Recall => recall(&self.log, &self.shown, from, !self.is_empty, false),
            Question::Evidence => evidence(&self.log, &self.acknowledged, from, self.voters.clone()),
            Question::Live { life } => note(&self.log, from, life).await,
            Question::Status => Answer::Status { initialised: !self.is_empty },
            _ => Answer::Uncertain,
        }))
    }
}

pub(crate) fn recall(log: &LogStore, shown: &Shown, from: NodeId, initialised: bool, leads: bool) -> Answer {
    // The log is not applied until Raft runs.
    let registered = shown.map.borrow().nodes.contains_key(&from) || log.registers(from);
    Answer::Recalled { life: log.life_of(from), registered, initialised, leads }
}

pub(crate) fn evidence(
    log: &LogStore,
    acknowledged: &Acknowledgements,
    from: NodeId,
    voters: KnownVoters,
) -> Answer {
    Answer::Evidence { durable: acknowledged.of(from).max(log.written_by(from)), voters }
}

pub(crate) async fn note(log: &LogStore, from: NodeId, life: u64) -> Answer {
    match log.remember(from, life).await {
        Ok(()) => Answer::Noted,
        Err(_) => Answer::Uncertain,
    }
}
