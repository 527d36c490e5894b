//! A node's enrolment calls to the others.

use super::wire::{CanSign, EnrolmentRefusal, EnrolmentRequest, EnrolmentResponse, GetAuthorityKey};
use crate::directory::Directory;
use futures::StreamExt;
use quorate_model::NodeId;
use quorate_transport::enrolment::{self, ClusterTrust, EnrolmentError};
use quorate_transport::{Identity, Request, decode, encode};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(3);
const CALLS_AT_ONCE: usize = 16;

pub struct EnrolmentAnswer<T> {
    pub node: NodeId,
    /// The address from which this machine reaches that node.
    pub local: IpAddr,
    pub outcome: Result<T, EnrolmentRefusal>,
}

/// Makes one call, for a caller that has no [`EnrolmentLink`] yet.
pub async fn ask_at<R: Request<Protocol = EnrolmentRequest>>(
    to: SocketAddr,
    trust: &ClusterTrust,
    request: R,
    deadline: Duration,
) -> Result<EnrolmentAnswer<R::Reply>, EnrolmentError> {
    let EnrolmentAnswer { node, local, outcome } =
        exchange(to, trust, &request.into_message(), deadline).await?;
    let outcome = match outcome {
        Ok(response) => Ok(R::read_reply(response)?),
        Err(refusal) => Err(refusal),
    };
    Ok(EnrolmentAnswer { node, local, outcome })
}

async fn exchange(
    to: SocketAddr,
    trust: &ClusterTrust,
    request: &EnrolmentRequest,
    deadline: Duration,
) -> Result<EnrolmentAnswer<EnrolmentResponse>, EnrolmentError> {
    let reply = enrolment::call(to, trust, &encode(request), deadline).await?;
    Ok(EnrolmentAnswer { node: reply.node, local: reply.local, outcome: decode(&reply.body)? })
}

#[derive(Clone)]
pub struct EnrolmentLink {
    pub identity: Arc<Identity>,
    pub directory: Arc<Directory>,
}

impl EnrolmentLink {
    /// Asks whichever node is at the address, and returns its id too.
    pub async fn request<R: Request<Protocol = EnrolmentRequest>>(
        &self,
        address: &str,
        request: R,
    ) -> anyhow::Result<(NodeId, R::Reply)> {
        let (node, response) = self.ask(address, &request.into_message()).await?;
        Ok((node, R::read_reply(response)?))
    }

    /// [`EnrolmentLink::request`] with the messages in their wire form.
    pub async fn ask(
        &self,
        address: &str,
        request: &EnrolmentRequest,
    ) -> anyhow::Result<(NodeId, EnrolmentResponse)> {
        let to = self.directory.resolve(address).await?;
        let trust = ClusterTrust::Member(self.identity.clone());
        let reply = exchange(to, &trust, request, DEADLINE).await?;
        // A removed node still has a certificate, and may have an old address of a member.
        anyhow::ensure!(
            !self.directory.is_removed(reply.node),
            "{} was removed from the cluster",
            reply.node
        );
        Ok((reply.node, reply.outcome?))
    }

    /// The first reply that one of these nodes gives.
    pub async fn first_reply<R: Request<Protocol = EnrolmentRequest>>(
        &self,
        nodes: &BTreeSet<NodeId>,
        request: &R,
    ) -> Option<R::Reply> {
        self.first_readable::<R>(nodes, &request.clone().into_message()).await
    }

    #[deprecated(note = "use `first_reply`")]
    pub async fn ask_for_pem(&self, nodes: &BTreeSet<NodeId>, request: &EnrolmentRequest) -> Option<String> {
        self.first_readable::<GetAuthorityKey>(nodes, request).await
    }

    async fn first_readable<R: Request<Protocol = EnrolmentRequest>>(
        &self,
        nodes: &BTreeSet<NodeId>,
        message: &EnrolmentRequest,
    ) -> Option<R::Reply> {
        let mut answers = self.ask_all(nodes, message);
        while let Some((_, answer)) = answers.next().await {
            if let Ok(reply) = R::read_reply(answer) {
                return Some(reply);
            }
        }
        None
    }

    /// Those of these nodes that answer and have the authority's key.
    pub async fn signers(&self, nodes: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let answers: Vec<_> = self.ask_all(nodes, &CanSign.into_message()).collect().await;
        answers
            .into_iter()
            .filter_map(|(node, answer)| CanSign::read_reply(answer).ok()?.then_some(node))
            .collect()
    }

    /// The answers in the order of their arrival. This node is asked at its own port like any other.
    fn ask_all<'a>(
        &'a self,
        nodes: &BTreeSet<NodeId>,
        request: &'a EnrolmentRequest,
    ) -> futures::stream::BoxStream<'a, (NodeId, EnrolmentResponse)> {
        let me = self.identity.node();
        let mut addresses = self.directory.addresses();
        let targets: Vec<String> = nodes
            .iter()
            .filter_map(|node| match *node == me {
                true => Some(self.directory.own_port().to_string()),
                false => addresses.remove(node).map(|known| known.address),
            })
            .collect();
        futures::stream::iter(targets)
            .map(move |address| async move { self.ask(&address, request).await.ok() })
            .buffer_unordered(CALLS_AT_ONCE)
            .filter_map(std::future::ready)
            .boxed()
    }
}
