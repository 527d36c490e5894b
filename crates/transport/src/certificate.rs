//! What Quorate reads from a certificate.

use quorate_model::NodeId;
use quorate_model::roster::Fingerprint;
use sha2::{Digest, Sha256};
use std::net::IpAddr;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

const DOMAIN: &str = "quorate";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFacts {
    /// The one node that it names. Trustworthy only if its chain was verified.
    pub node: Option<NodeId>,
    /// Its other host names and addresses.
    pub hosts: Vec<String>,
    /// A DER SubjectPublicKeyInfo.
    pub public_key: Vec<u8>,
    /// Unix seconds.
    pub not_before: u64,
    pub not_after: u64,
}

impl CertificateFacts {
    pub fn of(der: &[u8]) -> Option<CertificateFacts> {
        let (_, parsed) = X509Certificate::from_der(der).ok()?;
        let names = parsed.subject_alternative_name().ok()?;
        let (mut nodes, mut hosts) = (Vec::new(), Vec::new());
        for name in names.iter().flat_map(|names| &names.value.general_names) {
            match *name {
                GeneralName::DNSName(name) => match node_named(name) {
                    Some(node) => nodes.push(node),
                    None => hosts.push(name.to_owned()),
                },
                GeneralName::IPAddress(bytes) => {
                    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
                    let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
                    hosts.extend(address.ok().map(|address| address.to_string()));
                }
                _ => {}
            }
        }
        let seconds = |time: x509_parser::time::ASN1Time| u64::try_from(time.timestamp()).unwrap_or(0);
        Some(CertificateFacts {
            // A certificate for two nodes would let one impersonate the other.
            node: nodes.first().copied().filter(|_| nodes.len() == 1),
            hosts,
            public_key: parsed.public_key().raw.to_vec(),
            not_before: seconds(parsed.validity().not_before),
            not_after: seconds(parsed.validity().not_after),
        })
    }
}

pub fn fingerprint(bytes: &[u8]) -> Fingerprint {
    Sha256::digest(bytes).into()
}

/// The name in the certificate of a node.
pub(crate) fn node_name(node: NodeId) -> String {
    format!("{node}.{DOMAIN}")
}

/// The inverse of [`node_name`].
fn node_named(name: &str) -> Option<NodeId> {
    let id = name.strip_suffix(DOMAIN)?.strip_suffix('.')?.strip_prefix('n')?.parse().ok().map(NodeId)?;
    // Rejects other spellings, such as `n007`.
    (node_name(id) == name).then_some(id)
}

/// Whether TLS could match this name with a node's, in any letter case or as a wildcard.
pub(crate) fn may_name_a_node(host: &str) -> bool {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    host == format!("*.{DOMAIN}") || node_named(&host).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_nodes_match_one_to_one() {
        assert_eq!(node_named(&node_name(NodeId(12))), Some(NodeId(12)));
        for wrong in [
            "n012.quorate",
            "n.quorate",
            "12.quorate",
            "n12",
            "n12.quorate.",
            "n12.quorate.org",
            "n+1.quorate",
        ] {
            assert_eq!(node_named(wrong), None, "{wrong}");
        }
    }
}
