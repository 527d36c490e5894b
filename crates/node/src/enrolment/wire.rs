//! The enrolment calls. Since 0.4. Secrets are in them, so nothing here implements `Debug`.

use crate::directory::book::{AddressBook, Announcement};
use crate::token::TokenSecret;
use quorate_model::{ClusterId, NodeId, NodeRecord};
use quorate_ring::port_check::PortCheckNonce;
use quorate_transport::CommonRefusal;
use quorate_transport::authority::SigningRequest;
use serde::{Deserialize, Serialize};

quorate_transport::requests! {
    #[derive(Serialize, Deserialize)]
    pub enum EnrolmentRequest -> EnrolmentResponse, handled as IncomingEnrolment {
        /// From a node, even if its certificate has expired: here I am, where are the others?
        Greet { cluster: Option<ClusterId>, own: Announcement } as GreetNode -> AddressBook => Book,
        /// From a node, even if its certificate has expired: the same key and names with a new date, and `host` too.
        Renew { lifetime_s: u64, host: Option<String> } as RenewCertificate -> String => Pem,
        /// From a node: whether the receiver has the authority's key.
        CanSign as CanSign -> bool => CanSign,
        /// From a node that is to keep the authority's key.
        AuthorityKey as GetAuthorityKey -> String => Pem,
        /// From the node that has admitted another.
        SignJoining(request: SigningRequest) as SignJoining -> String => Pem,
        /// From a machine with a token.
        Join { secret: TokenSecret, public_key: Vec<u8>, step: JoinStep }
            as JoinCall -> EnrolmentResponse => _,
        /// From a node: a certificate for this other key, with the node's hosts, to show to clients. Since 0.7.
        SignForClients { public_key: Vec<u8> } as SignForClients -> String => Pem,
        /// From a node that has not announced itself yet: where are all nodes, this one included? Since 0.9.
        Addresses { cluster: ClusterId } as GetAddresses -> AddressBook => Book,
    }
}

quorate_transport::requests! {
    #[derive(Clone, Serialize, Deserialize)]
    pub enum JoinStep -> EnrolmentResponse, handled as IncomingJoin {
        /// Changes nothing.
        Inspect as InspectCluster -> ClusterOutline => Cluster,
        /// Changes nothing. The receiver sends the nonce to the address by TCP and UDP, and waits for it at its ring.
        CheckPorts { address: String, nonce: PortCheckNonce } as CheckJoinPorts -> (Option<String>, bool) => {
            (tcp_error, udp_arrived) = Ports { tcp_error, udp_arrived },
        },
        Admit { record: Box<NodeRecord>, replaces: Option<NodeId> }
            as AdmitMachine -> Box<Welcome> => Admitted,
    }
}

#[derive(Serialize, Deserialize)]
pub enum EnrolmentResponse {
    Book(AddressBook),
    /// A certificate or a key.
    Pem(String),
    CanSign(bool),
    Cluster(ClusterOutline),
    Ports {
        tcp_error: Option<String>,
        udp_arrived: bool,
    },
    Admitted(Box<Welcome>),
}

pub type EnrolmentOutcome = Result<EnrolmentResponse, EnrolmentRefusal>;

/// Tells the caller that it was removed from the cluster.
pub(super) struct NodeRemoved(pub NodeId);

impl CommonRefusal<EnrolmentRequest> for NodeRemoved {
    fn into_response(self) -> EnrolmentResponse {
        EnrolmentResponse::Book(AddressBook { removed: [self.0].into(), ..AddressBook::default() })
    }
}

/// What a joining machine checks itself against.
#[derive(Serialize, Deserialize)]
pub struct ClusterOutline {
    pub name: String,
    pub id: ClusterId,
    /// Unix milliseconds by the clock of the node that answers.
    pub now_ms: u64,
    pub members: Vec<MemberOutline>,
    /// The PostgreSQL majors of the databases.
    pub majors_in_use: Vec<u32>,
    /// The settings that every node takes over, as TOML.
    pub settings: String,
    /// The id that this key was admitted with before.
    pub admitted_as: Option<NodeId>,
}

#[derive(Serialize, Deserialize)]
pub struct MemberOutline {
    /// Its `peer` is the address as the answering node knows it.
    pub record: NodeRecord,
    pub answers: bool,
    /// Empty if unknown.
    pub majors: Vec<u32>,
}

/// What an admitted node needs in order to start.
#[derive(Serialize, Deserialize)]
pub struct Welcome {
    pub id: NodeId,
    pub certificate: String,
    pub authorities: String,
    pub cluster_key: String,
    pub admin_user: String,
    pub admin_password: String,
}

/// The texts are printed as they are, and may have a hint in a second line.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
pub enum EnrolmentRefusal {
    /// Nothing has changed.
    #[error("{0}")]
    Refused(String),
    /// Nothing has changed, and another node may be able to help.
    #[error("{0}")]
    Unavailable(String),
    /// The request may have been carried out. It can be repeated.
    #[error("{0}")]
    Unfinished(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_messages() {
        quorate_recorded::records!("enrolment")
            .postcard::<EnrolmentRequest>("request")
            .postcard::<EnrolmentOutcome>("outcome")
            .check();
    }
}
