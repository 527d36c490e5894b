//! A node's enrolment calls to the others.

use super::wire::{EnrolmentOutcome, EnrolmentRequest, EnrolmentResponse};
use crate::directory::Directory;
use futures::StreamExt;
use quorate_model::NodeId;
use quorate_transport::enrolment::{self, ClusterTrust};
use quorate_transport::{Identity, decode, encode};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(3);
const CALLS_AT_ONCE: usize = 16;

#[derive(Clone)]
pub struct EnrolmentLink {
    pub identity: Arc<Identity>,
    pub directory: Arc<Directory>,
}

impl EnrolmentLink {
    /// Asks whichever node is at the address, and returns its id too.
    pub async fn ask(
        &self,
        address: &str,
        request: &EnrolmentRequest,
    ) -> anyhow::Result<(NodeId, EnrolmentResponse)> {
        let (to, trust) =
            (self.directory.resolve(address).await?, ClusterTrust::Member(self.identity.clone()));
        let reply = enrolment::call(to, &trust, &encode(request), DEADLINE).await?;
        // A removed node still has a certificate, and may have an old address of a member.
        anyhow::ensure!(
            !self.directory.is_removed(reply.node),
            "{} was removed from the cluster",
            reply.node
        );
        Ok((reply.node, decode::<EnrolmentOutcome>(&reply.body)??))
    }

    /// The first certificate or key that one of these nodes gives.
    pub async fn ask_for_pem(&self, nodes: &BTreeSet<NodeId>, request: &EnrolmentRequest) -> Option<String> {
        let mut answers = self.ask_all(nodes, request);
        while let Some((_, answer)) = answers.next().await {
            if let EnrolmentResponse::Pem(pem) = answer {
                return Some(pem);
            }
        }
        None
    }

    /// Those of these nodes that answer and have the authority's key.
    pub async fn signers(&self, nodes: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let answers: Vec<_> = self.ask_all(nodes, &EnrolmentRequest::CanSign).collect().await;
        let signers =
            answers.into_iter().filter(|(_, answer)| matches!(answer, EnrolmentResponse::CanSign(true)));
        signers.map(|(node, _)| node).collect()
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
