//! Verifies client certificates.
//!
//! The TLS handshake ends before the client names its logical server, and each server has its own CAs. The
//! handshake therefore accepts any certificate whose key the client holds; chain and role are verified here
//! later.

use quorate_model::{ClientAuth, SqlError};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, aws_lc_rs, verify_tls12_signature, verify_tls13_signature,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, RootCertStore, SignatureScheme};
use std::sync::Arc;
use x509_parser::prelude::{FromDer, X509Certificate};

/// Why a `client_ca` value is unusable. Safe to show.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadAuthorities {
    #[error("there is no certificate in it")]
    Empty,
    #[error("it is not PEM: {0}")]
    Malformed(String),
    #[error("certificate {number} cannot sign others: {reason}")]
    Unusable { number: usize, reason: String },
}

/// Why a client's certificate is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadCertificate {
    #[error("the client presented none")]
    None,
    #[error("{0}")]
    NotTrusted(String),
    #[error("it has no common name, or several")]
    NoName,
    #[error("it is for \"{0}\"")]
    OtherRole(String),
}

/// The CAs that sign a logical server's client certificates.
#[derive(Debug)]
pub struct ClientAuthorities {
    verifier: Arc<dyn ClientCertVerifier>,
    names: Vec<String>,
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}

impl ClientAuthorities {
    /// Parses PEM, which must contain only CA certificates.
    pub fn parse(pem: &str) -> Result<ClientAuthorities, BadAuthorities> {
        let certificates: Vec<CertificateDer<'static>> = CertificateDer::pem_slice_iter(pem.as_bytes())
            .collect::<Result<_, _>>()
            .map_err(|error| BadAuthorities::Malformed(error.to_string()))?;
        let mut roots = RootCertStore::empty();
        let mut names = Vec::with_capacity(certificates.len());
        for (i, certificate) in certificates.into_iter().enumerate() {
            let unusable = |reason: String| BadAuthorities::Unusable { number: i + 1, reason };
            let (_, parsed) = X509Certificate::from_der(&certificate).map_err(|e| unusable(e.to_string()))?;
            if !parsed.is_ca() {
                return Err(unusable("it is not an authority's (basicConstraints CA:TRUE)".to_owned()));
            }
            let until = parsed.validity().not_after.to_datetime().date();
            names.push(format!("{} (until {until})", parsed.subject()));
            roots.add(certificate).map_err(|e| unusable(e.to_string()))?;
        }
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider())
            .build()
            .map_err(|_| BadAuthorities::Empty)?;
        Ok(ClientAuthorities { verifier, names })
    }

    /// Subject and expiry date of each CA.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// Like PostgreSQL's `verify-full`: the chain is trusted and the common name is the role.
    fn verify_role(
        &self,
        role: &str,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), BadCertificate> {
        let (own, between) = chain.split_first().ok_or(BadCertificate::None)?;
        self.verifier
            .verify_client_cert(own, between, now)
            .map_err(|error| BadCertificate::NotTrusted(error.to_string()))?;
        let (_, parsed) = X509Certificate::from_der(own).map_err(|_| BadCertificate::NoName)?;
        let mut names = parsed.subject().iter_common_name();
        match (names.next().and_then(|name| name.as_str().ok()), names.next()) {
            (Some(name), None) if name == role => Ok(()),
            (Some(name), None) => Err(BadCertificate::OtherRole(name.to_owned())),
            _ => Err(BadCertificate::NoName),
        }
    }
}

/// Whether the client must also give a password, given the server's `client_auth` and the client's chain. An
/// error rejects the login regardless of the password.
pub fn needs_password(
    auth: ClientAuth,
    client_ca: &str,
    chain: &[CertificateDer<'_>],
    role: &str,
    now: UnixTime,
) -> Result<bool, BadCertificate> {
    let shown = || {
        let authorities = ClientAuthorities::parse(client_ca)
            .map_err(|error| BadCertificate::NotTrusted(format!("client_ca: {error}")))?;
        authorities.verify_role(role, chain, now)
    };
    match auth {
        ClientAuth::Password => Ok(true),
        // The client may present a certificate meant for another role or server.
        ClientAuth::Either => Ok(chain.is_empty() || shown().is_err()),
        ClientAuth::Certificate => shown().map(|()| false),
        ClientAuth::Both => shown().map(|()| true),
    }
}

impl BadCertificate {
    /// The error for the client, in PostgreSQL's wording.
    pub fn reply(&self, role: &str) -> SqlError {
        let hint = "Connect with TLS and with a certificate whose common name is the role (sslcert, sslkey), signed by a CA in the server's client_ca.";
        match self {
            BadCertificate::None => {
                SqlError::login_refused("connection requires a valid client certificate").fatal().hint(hint)
            }
            why => SqlError::login_refused(format!("certificate authentication failed for user \"{role}\""))
                .fatal()
                .detail(format!("The certificate is not accepted: {why}."))
                .hint(hint),
        }
    }
}

/// Accepts any certificate during the handshake, but verifies that the client holds its key.
#[derive(Debug)]
pub struct AnyCertificate(WebPkiSupportedAlgorithms);

impl AnyCertificate {
    pub fn new() -> Arc<AnyCertificate> {
        Arc::new(AnyCertificate(provider().signature_verification_algorithms))
    }
}

impl ClientCertVerifier for AnyCertificate {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use rcgen::{
        BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    };
    use std::time::Duration;

    struct Ca {
        issuer: Issuer<'static, KeyPair>,
        pem: String,
    }

    fn ca(name: &str) -> Ca {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let pem = params.self_signed(&key).unwrap().pem();
        Ca { issuer: Issuer::new(params, key), pem }
    }

    impl Ca {
        fn signs(
            &self,
            names: &[&str],
            change: impl FnOnce(&mut CertificateParams),
        ) -> CertificateDer<'static> {
            let key = KeyPair::generate().unwrap();
            let mut params = CertificateParams::new(Vec::new()).unwrap();
            params.distinguished_name = rcgen::DistinguishedName::new();
            for name in names {
                params.distinguished_name.push(DnType::CommonName, *name);
            }
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
            change(&mut params);
            params.signed_by(&key, &self.issuer).unwrap().der().clone()
        }
    }

    fn now() -> UnixTime {
        UnixTime::now()
    }

    #[test]
    fn a_certificate_is_for_the_role_of_its_name_and_for_no_other() {
        let (ours, theirs) = (ca("ours"), ca("theirs"));
        let authorities = ClientAuthorities::parse(&ours.pem).unwrap();
        assert!(authorities.names()[0].starts_with("CN=ours (until "), "{:?}", authorities.names());
        let vouch = |chain: &[CertificateDer<'_>]| authorities.verify_role("app", chain, now());
        assert_eq!(vouch(&[ours.signs(&["app"], |_| ())]), Ok(()));
        assert_eq!(vouch(&[]), Err(BadCertificate::None));
        assert_eq!(vouch(&[ours.signs(&["App"], |_| ())]), Err(BadCertificate::OtherRole("App".into())));
        assert_eq!(vouch(&[ours.signs(&[], |_| ())]), Err(BadCertificate::NoName));
        let of_others = theirs.signs(&["app"], |_| ());
        assert!(matches!(vouch(&[of_others]), Err(BadCertificate::NotTrusted(_))));
        let for_servers =
            ours.signs(&["app"], |p| p.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]);
        assert!(matches!(vouch(&[for_servers]), Err(BadCertificate::NotTrusted(_))));
        // rcgen's certificates begin in 1975 and end in 4096.
        let early = UnixTime::since_unix_epoch(Duration::from_secs(1));
        let chain = [ours.signs(&["app"], |_| ())];
        assert!(matches!(authorities.verify_role("app", &chain, early), Err(BadCertificate::NotTrusted(_))));
    }

    #[test]
    fn client_auth_decides_whether_a_password_is_needed() {
        let ours = ca("ours");
        let (good, other) = ([ours.signs(&["app"], |_| ())], [ours.signs(&["else"], |_| ())]);
        let needs = |auth, chain: &[CertificateDer<'_>]| needs_password(auth, &ours.pem, chain, "app", now());
        for chain in [&good[..], &other[..], &[]] {
            assert_eq!(needs(ClientAuth::Password, chain), Ok(true));
            assert_eq!(needs(ClientAuth::Either, chain), Ok(chain != &good[..]));
        }
        assert_eq!(needs(ClientAuth::Certificate, &good), Ok(false));
        assert_eq!(needs(ClientAuth::Both, &good), Ok(true));
        for auth in [ClientAuth::Certificate, ClientAuth::Both] {
            assert_eq!(needs(auth, &[]), Err(BadCertificate::None));
            assert!(needs(auth, &other).is_err());
            assert!(needs_password(auth, "", &good, "app", now()).is_err(), "nobody signs");
        }
    }

    #[test]
    fn unusable_authorities_are_reported() {
        let ours = ca("ours");
        assert_eq!(ClientAuthorities::parse("").unwrap_err(), BadAuthorities::Empty);
        assert!(matches!(
            ClientAuthorities::parse("-----BEGIN CERTIFICATE-----\n!\n-----END CERTIFICATE-----\n"),
            Err(BadAuthorities::Malformed(_))
        ));
        let two = format!("{}{}", ours.pem, ca("second").pem);
        assert_eq!(ClientAuthorities::parse(&two).unwrap().names().len(), 2);
    }
}
