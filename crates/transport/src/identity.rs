//! A node's certificate, key and trusted authority.

use crate::certificate::{CertificateFacts, fingerprint, node_name};
use crate::verify::{AnyNode, AnyTime, ENROLMENT_ALPN, provider};
use parking_lot::Mutex;
use quorate_model::roster::Fingerprint;
use quorate_model::{ClusterId, NodeId, Release};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

pub const CA_FILE: &str = "ca.pem";
pub const CERTIFICATE_FILE: &str = "node.pem";
pub const KEY_FILE: &str = "node.key";

/// A node's client and server configuration for mutual TLS 1.3.
pub struct Identity {
    node: NodeId,
    dir: PathBuf,
    credentials: Mutex<Arc<NodeCredentials>>,
    /// The node's cluster, once known.
    cluster: OnceLock<ClusterId>,
    /// The release that the map has recorded for a node.
    pub(crate) recorded_release: OnceLock<Box<dyn Fn(NodeId) -> Option<Release> + Send + Sync>>,
}

/// What one reading of the files gave.
pub(crate) struct NodeCredentials {
    pub(crate) client: Arc<ClientConfig>,
    pub(crate) server: Arc<ServerConfig>,
    pub(crate) enrolment_client: Arc<ClientConfig>,
    pub(crate) enrolment_server: Arc<ServerConfig>,
    certificate: CertificateFacts,
    /// The node's chain, then the authorities.
    all: Vec<CertificateDer<'static>>,
    authority: Fingerprint,
}

#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    #[error("{path}: {source}")]
    File { path: PathBuf, source: std::io::Error },
    #[error("{path}: no usable PEM: {reason}")]
    Pem { path: PathBuf, reason: String },
    #[error("the certificate is of {found}, not of node {expected}")]
    NotMine { expected: NodeId, found: String },
    #[error("the certificate or its key cannot be used: {0}")]
    Tls(#[from] rustls::Error),
    #[error("the authority's certificate cannot be used: {0}")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
    #[error("making a certificate: {0}")]
    Making(#[from] rcgen::Error),
}

impl IdentityError {
    pub(crate) fn file(path: &Path, source: std::io::Error) -> Self {
        IdentityError::File { path: path.to_owned(), source }
    }
}

impl Identity {
    /// Loads what [`crate::authority::Authority::issue`] wrote into `dir`, and checks that it is this node's.
    pub fn load(node: NodeId, dir: &Path) -> Result<Arc<Identity>, IdentityError> {
        let credentials = Mutex::new(Arc::new(NodeCredentials::load(node, dir)?));
        let (cluster, recorded_release) = Default::default();
        Ok(Arc::new(Identity { node, dir: dir.to_owned(), credentials, cluster, recorded_release }))
    }

    /// Refuses a peer that is two releases older. If it names its releases by ALPN, the TLS handshake has done that.
    /// Those before 0.9 name none, so the map's record decides.
    pub(crate) fn check_release(&self, peer: NodeId, protocol: Option<&[u8]>) -> Result<(), String> {
        let (current, previous) = (Release::CURRENT, Release::PREVIOUS);
        match self.recorded_release.get().map(|of| of(peer)) {
            _ if protocol.is_some() => Ok(()),
            None => Err("this node has not read its map yet".to_owned()),
            Some(Some(release)) if release < previous => Err(format!(
                "{peer} was last recorded with release {release}, which cannot share a cluster with {current}; hint: \
                install {current} on it, or roll the others back and upgrade every node to {previous} first"
            )),
            Some(_) => Ok(()),
        }
    }

    /// Replaces the protocols of a new identity, to play another release.
    #[cfg(test)]
    pub(crate) fn offer(&self, protocols: &[&str]) -> Option<()> {
        let (mut credentials, protocols) =
            (self.credentials.lock(), protocols.iter().map(|name| name.as_bytes().to_vec()));
        let NodeCredentials { client, server, .. } = Arc::get_mut(&mut credentials)?;
        Arc::get_mut(client)?.alpn_protocols = protocols.clone().collect();
        Arc::get_mut(server)?.alpn_protocols = protocols.collect();
        Some(())
    }

    /// Reads the files again, for new connections. Returns whether a certificate has changed; after an error the
    /// former ones stay. Blocking.
    pub fn reload(&self) -> Result<bool, IdentityError> {
        let all = [certificates(&self.dir.join(CERTIFICATE_FILE))?, certificates(&self.dir.join(CA_FILE))?];
        if all.concat() == self.credentials().all {
            return Ok(false);
        }
        let loaded = Arc::new(NodeCredentials::load(self.node, &self.dir)?);
        *self.credentials.lock() = loaded;
        Ok(true)
    }

    pub fn node(&self) -> NodeId {
        self.node
    }

    pub fn certificate(&self) -> CertificateFacts {
        self.credentials().certificate.clone()
    }

    /// The hash of the public key of the authority that signed this node's chain.
    pub fn authority(&self) -> Fingerprint {
        self.credentials().authority
    }

    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster.get().copied()
    }

    /// Sets the cluster. Returns false if it was already set.
    pub(crate) fn join(&self, cluster: ClusterId) -> bool {
        self.cluster.set(cluster).is_ok()
    }

    pub(crate) fn credentials(&self) -> Arc<NodeCredentials> {
        self.credentials.lock().clone()
    }
}

impl NodeCredentials {
    fn load(node: NodeId, dir: &Path) -> Result<NodeCredentials, IdentityError> {
        let authorities = certificates(&dir.join(CA_FILE))?;
        let mut roots = RootCertStore::empty();
        for certificate in &authorities {
            roots.add(certificate.clone())?;
        }
        let chain = certificates(&dir.join(CERTIFICATE_FILE))?;
        let certificate = match CertificateFacts::of(&chain[0]) {
            Some(facts) if facts.node == Some(node) => facts,
            other => {
                let found = other.and_then(|facts| facts.node);
                let found = found.map_or("no node".to_owned(), |found| format!("node {found}"));
                return Err(IdentityError::NotMine { expected: node, found });
            }
        };
        let key_path = dir.join(KEY_FILE);
        let key = PrivateKeyDer::from_pem_file(&key_path).map_err(|e| pem_error(&key_path, &e))?;
        let roots = Arc::new(roots);
        let client = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13])?;
        let server = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13])?;
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider());
        let all = [&chain[..], &authorities].concat();

        let mut enrolment_client = client
            .clone()
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AnyNode::SignedBy(roots.clone())))
            .with_client_auth_cert(chain.clone(), key.clone_key())?;
        enrolment_client.alpn_protocols = vec![ENROLMENT_ALPN.to_vec()];
        // With the authorities, which a joining machine knows only by their hash.
        let mut enrolment_server = server
            .clone()
            .with_client_cert_verifier(Arc::new(AnyTime(verifier.clone().allow_unauthenticated().build()?)))
            .with_single_cert(all.clone(), key.clone_key())?;
        enrolment_server.alpn_protocols = vec![ENROLMENT_ALPN.to_vec()];
        // Each call proves the key anew.
        enrolment_server.send_tls13_tickets = 0;

        let keys = authorities.iter().filter_map(|der| CertificateFacts::of(der));
        let mut hashes = keys.map(|authority| fingerprint(&authority.public_key));
        let signer = hashes.find(|hash| AnyNode::Pinned(*hash).check(&all[0], &all[1..]).is_ok());
        let mut client =
            client.with_root_certificates(roots).with_client_auth_cert(chain.clone(), key.clone_key())?;
        let mut server = server.with_client_cert_verifier(verifier.build()?).with_single_cert(chain, key)?;
        let releases =
            [Release::CURRENT, Release::PREVIOUS].map(|release| format!("quorate/{release}").into_bytes());
        (client.alpn_protocols, server.alpn_protocols) = (releases.to_vec(), releases.to_vec());
        Ok(NodeCredentials {
            client: Arc::new(client),
            server: Arc::new(server),
            enrolment_client: Arc::new(enrolment_client),
            enrolment_server: Arc::new(enrolment_server),
            certificate,
            all,
            // Without one, the other nodes refuse this one and say why.
            authority: signer.unwrap_or_default(),
        })
    }
}

/// The name that the certificate of `node` must carry.
pub(crate) fn server_name(node: NodeId) -> Option<ServerName<'static>> {
    ServerName::try_from(node_name(node)).ok()
}

/// At least one.
pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
    let found: Vec<_> =
        CertificateDer::pem_file_iter(path).and_then(Iterator::collect).map_err(|e| pem_error(path, &e))?;
    if found.is_empty() {
        return Err(IdentityError::Pem { path: path.to_owned(), reason: "no certificate in it".to_owned() });
    }
    Ok(found)
}

fn pem_error(path: &Path, error: &rustls::pki_types::pem::Error) -> IdentityError {
    IdentityError::Pem { path: path.to_owned(), reason: error.to_string() }
}
