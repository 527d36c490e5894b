//! Calls at the peer port between paired clusters.
//!
//! Neither trusts the other's CA, whose nodes could do anything. Each cluster has one key for this purpose, and knows the
//! other's by its hash. A stranger's connection carries one request and one response, like an
//! [enrolment](crate::enrolment) call. That of a paired cluster lasts.

use crate::PeerStream;
use crate::certificate::fingerprint;
use crate::enrolment::{EnrolmentError, leaf};
use crate::identity::IdentityError;
use crate::read_ahead::ReadAhead;
use crate::verify::{AnyKey, REGION_ALPN, any_server, provider};
use async_trait::async_trait;
use bytes::Bytes;
use quorate_model::regions::RegionSecret;
use quorate_model::roster::Fingerprint;
use rcgen::{CertificateParams, KeyPair, PublicKeyData};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::version::TLS13;
use rustls::{ClientConfig, ServerConfig};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, TlsStream};

#[async_trait]
pub trait RegionHandler: Send + Sync + 'static {
    /// `None` while the cluster has no region.
    fn key(&self) -> Option<Arc<RegionKey>>;
    /// `caller` is the hash of a public key whose private half the caller has proved to hold. Anybody can make one.
    async fn call(&self, caller: Fingerprint, body: Bytes) -> Bytes;
    fn is_paired(&self, caller: &Fingerprint) -> bool;
    /// Serves a connection of a paired cluster to its end.
    async fn serve(&self, caller: Fingerprint, stream: PeerStream);
}

pub struct RegionKey {
    pub hash: Fingerprint,
    client: Arc<ClientConfig>,
    pub(crate) server: Arc<ServerConfig>,
}

impl RegionKey {
    pub fn generate() -> Result<RegionSecret, IdentityError> {
        Ok(RegionSecret(crate::authority::new_key()?.serialize_pem()))
    }

    pub fn load(secret: &RegionSecret) -> Result<RegionKey, IdentityError> {
        let pair = KeyPair::from_pem(&secret.0)?;
        // The certificate only carries the key.
        let chain = vec![CertificateParams::default().self_signed(&pair)?.der().clone()];
        let key = || PrivatePkcs8KeyDer::from(pair.serialize_der()).into();
        let mut client = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(any_server())
            .with_client_auth_cert(chain.clone(), key())?;
        let mut server = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(Arc::new(AnyKey))
            .with_single_cert(chain, key())?;
        (client.alpn_protocols, server.alpn_protocols) =
            (vec![REGION_ALPN.to_vec()], vec![REGION_ALPN.to_vec()]);
        // Each call proves the key anew.
        server.send_tls13_tickets = 0;
        let hash = fingerprint(&pair.subject_public_key_info());
        Ok(RegionKey { hash, client: Arc::new(client), server: Arc::new(server) })
    }

    /// Connects, if the node at `address` has the key with the hash `theirs`. The caller sets the timeout.
    pub async fn connect(
        &self,
        address: SocketAddr,
        theirs: Fingerprint,
    ) -> Result<PeerStream, EnrolmentError> {
        self.connect_to_any(address, &[theirs]).await
    }

    /// Like [`RegionKey::connect`], for a cluster that is rotating its key.
    pub async fn connect_to_any(
        &self,
        address: SocketAddr,
        theirs: &[Fingerprint],
    ) -> Result<PeerStream, EnrolmentError> {
        let connecting = async {
            let tcp = TcpStream::connect(address).await?;
            crate::dial::tune(&tcp, false)?;
            TlsConnector::from(self.client.clone()).connect(address.ip().into(), ReadAhead::new(tcp)).await
        };
        let stream = connecting.await.map_err(EnrolmentError::NotConnected)?;
        let certificate = leaf(stream.get_ref().1.peer_certificates());
        if certificate.is_none_or(|facts| !theirs.contains(&fingerprint(&facts.public_key))) {
            return Err(EnrolmentError::OtherAuthority);
        }
        Ok(PeerStream::own(TlsStream::Client(stream)))
    }
}
