//! The calls of a machine that has a token and no certificate yet.

use super::exit;
use quorate_config::token::JoinToken;
use quorate_model::NodeId;
use quorate_node::address;
use quorate_node::enrolment::link::ask_at;
use quorate_node::enrolment::wire::{EnrolmentRefusal, JoinCall, JoinStep};
use quorate_transport::Request;
use quorate_transport::enrolment::{ClusterTrust, EnrolmentError};
use std::net::IpAddr;
use std::time::Duration;

/// An admission waits for the map, for the nodes' reports and for a signature.
const DEADLINE: Duration = Duration::from_secs(25);

pub struct JoiningMachine {
    pub token: JoinToken,
    pub public_key: Vec<u8>,
    /// The address that its peer port listens on.
    pub listen: IpAddr,
}

#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error(transparent)]
    Refused(#[from] EnrolmentRefusal),
    #[error("{0}: {1}")]
    Call(String, EnrolmentError),
}

/// A node's response.
pub struct JoinReply<T> {
    pub response: T,
    pub node: NodeId,
    /// This machine's address on the way to that node.
    pub local: IpAddr,
}

impl JoiningMachine {
    pub async fn ask<R: Request<Protocol = JoinStep>>(
        &self,
        address: &str,
        step: R,
    ) -> Result<JoinReply<R::Reply>, JoinError> {
        let failed = |error| JoinError::Call(address.to_owned(), error);
        let to = address::resolve(address, self.listen)
            .await
            .map_err(EnrolmentError::NotConnected)
            .map_err(failed)?;
        let step = step.into_message();
        let request = JoinCall { secret: self.token.secret, public_key: self.public_key.clone(), step };
        let trust = ClusterTrust::Pinned(self.token.authority);
        let reply = ask_at(to, &trust, request, DEADLINE).await.map_err(failed)?;
        let response = R::read_reply(reply.outcome?).map_err(|error| failed(error.into()))?;
        Ok(JoinReply { response, node: reply.node, local: reply.local })
    }
}

impl JoinError {
    pub fn changed_nothing(&self) -> bool {
        !matches!(
            self,
            JoinError::Refused(EnrolmentRefusal::Unfinished(_))
                | JoinError::Call(_, EnrolmentError::NoAnswer(_))
        )
    }
}

/// One error for the failures at all addresses. A node's own word says more than a silent address.
pub fn most_telling(errors: &[JoinError]) -> anyhow::Error {
    let mut refusals = errors.iter().filter(|error| matches!(error, JoinError::Refused(_)));
    if let Some(refusal) =
        refusals.clone().find(|error| matches!(error, JoinError::Refused(EnrolmentRefusal::Refused(_))))
    {
        return exit::with(exit::FAILED, refusal);
    }
    if let Some(unavailable) = refusals.next() {
        return exit::with(exit::NO_MAJORITY, unavailable);
    }
    let all = errors.iter().map(JoinError::to_string).collect::<Vec<_>>().join("; ");
    match errors.iter().any(|error| matches!(error, JoinError::Call(_, EnrolmentError::OtherAuthority))) {
        true => exit::with_hint(
            exit::FAILED,
            format!("the token does not match the node at its address: {all}"),
            "it is mistyped or of an earlier cluster; \"quorate token create\" on any node makes a new one",
        ),
        false => exit::with_hint(
            exit::UNREACHED,
            format!("no node of the cluster answers by TCP: {all}"),
            "start its daemon and open that port, or name another node with --seed",
        ),
    }
}
