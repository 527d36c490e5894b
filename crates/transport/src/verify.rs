//! Certificate checks for [enrolment](crate::enrolment) calls. They verify signatures as usual and ignore dates, so
//! that a wrong clock can be reported and an expired certificate renewed.

use crate::certificate::{CertificateFacts, fingerprint};
use quorate_model::roster::Fingerprint;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible, RootCertStore,
    SignatureScheme,
};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

/// Tells an enrolment call from the peer port's other connections.
pub(crate) const ENROLMENT_ALPN: &[u8] = b"quorate-enrolment/1";
/// Likewise for a call of [another region](crate::region).
pub(crate) const REGION_ALPN: &[u8] = b"quorate-region/1";

/// Nodes talk only to each other, so one cipher suite is enough. It is the cheapest safe one, since every
/// commit passes through it several times.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
        let cipher_suites = vec![rustls::crypto::aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256];
        Arc::new(CryptoProvider { cipher_suites, ..rustls::crypto::aws_lc_rs::default_provider() })
    });
    PROVIDER.clone()
}

/// The time nearest to now at which the certificate is valid.
fn time_of_validity(certificate: &CertificateDer<'_>) -> Result<UnixTime, Error> {
    let facts = CertificateFacts::of(certificate).ok_or(CertificateError::BadEncoding)?;
    let seconds = UnixTime::now().as_secs().min(facts.not_after).max(facts.not_before);
    Ok(UnixTime::since_unix_epoch(Duration::from_secs(seconds)))
}

/// Accepts whichever node of the cluster answers at an address.
#[derive(Debug)]
pub(crate) enum AnyNode {
    SignedBy(Arc<RootCertStore>),
    /// The authority is among the certificates that the server sends, and has a public key with this hash.
    Pinned(Fingerprint),
    Unverified,
}

/// Accepts every TLS 1.3 server, as libpq does without a root certificate. It protects against listeners only.
pub fn any_server() -> Arc<dyn ServerCertVerifier> {
    Arc::new(AnyNode::Unverified)
}

impl AnyNode {
    pub(crate) fn check(&self, own: &CertificateDer<'_>, others: &[CertificateDer<'_>]) -> Result<(), Error> {
        let roots = match self {
            AnyNode::Unverified => return Ok(()),
            AnyNode::SignedBy(roots) => roots.clone(),
            AnyNode::Pinned(hash) => {
                let has_hash = |der: &&CertificateDer<'_>| {
                    CertificateFacts::of(der).is_some_and(|facts| fingerprint(&facts.public_key) == *hash)
                };
                let mut roots = RootCertStore::empty();
                roots.add(others.iter().find(has_hash).ok_or(CertificateError::UnknownIssuer)?.clone())?;
                Arc::new(roots)
            }
        };
        let (parsed, at) = (ParsedCertificate::try_from(own)?, time_of_validity(own)?);
        let algorithms = provider().signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &roots, others, at, algorithms)
    }
}

impl ServerCertVerifier for AnyNode {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(own, others).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &provider().signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }
}

/// Another verifier of clients, without its check of dates.
#[derive(Debug)]
pub(crate) struct AnyTime(pub(crate) Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for AnyTime {
    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.0.verify_client_cert(own, others, time_of_validity(own)?)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

/// Accepts every client that proves to hold the key in its certificate.
#[derive(Debug)]
pub(crate) struct AnyKey;

impl ClientCertVerifier for AnyKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        AnyNode::Unverified.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        AnyNode::Unverified.supported_verify_schemes()
    }
}
