//! The certificate for client connections, reloaded when its files change.
//!
//! Existing sessions are unaffected. An unusable new pair is logged and the old one stays, so a failed
//! renewal cannot close the port.

use crate::certificate::AnyCertificate;
use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::NoClientAuth;
use rustls::server::danger::ClientCertVerifier;
use sha2::{Digest, Sha256, Sha384, Sha512};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::signature_algorithm::SignatureAlgorithm;

/// What a client that begins with TLS names (PostgreSQL documentation, "SSL Session Encryption").
pub const ALPN: &[u8] = b"postgresql";
/// Minimum interval between checks of the files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// Why there is no usable certificate.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("{path}: {reason}")]
    File { path: PathBuf, reason: String },
    #[error("the certificate or its key cannot be used: {0}")]
    Unusable(#[from] rustls::Error),
}

/// The TLS configurations for one certificate.
pub struct Served {
    pub config: Arc<ServerConfig>,
    /// Also requests a client certificate.
    pub asking: Arc<ServerConfig>,
    /// The channel binding `tls-server-end-point` (RFC 5929); none for signatures without a hash of their own.
    pub end_point: Option<Vec<u8>>,
}

/// Detects changes of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Stamp {
    modified: SystemTime,
    bytes: u64,
}

struct Loaded {
    served: Arc<Served>,
    /// Shown instead of the files' pair.
    stand_in: Option<Arc<Served>>,
    stamps: [Stamp; 2],
    checked_at: Instant,
    /// The files that were refused last, and why. They are not read or logged twice.
    refused: Option<([Stamp; 2], String)>,
}

/// A chain of certificates and its key, in PEM files.
pub struct ClientTls {
    chain: PathBuf,
    key: PathBuf,
    loaded: Mutex<Loaded>,
}

impl ClientTls {
    pub fn load(chain: &Path, key: &Path) -> Result<Arc<ClientTls>, TlsError> {
        let stamps = stamps(chain, key)?;
        let loaded = Loaded {
            served: serve(chain, key)?,
            stand_in: None,
            stamps,
            checked_at: Instant::now(),
            refused: None,
        };
        Ok(Arc::new(ClientTls { chain: chain.to_owned(), key: key.to_owned(), loaded: Mutex::new(loaded) }))
    }

    /// The configurations for a new connection.
    pub fn current(&self) -> Arc<Served> {
        let mut loaded = self.loaded.lock();
        if loaded.checked_at.elapsed() >= RELOAD_INTERVAL {
            loaded.checked_at = Instant::now();
            self.reload_if_changed(&mut loaded);
        }
        Arc::clone(loaded.stand_in.as_ref().unwrap_or(&loaded.served))
    }

    /// Shows the certificate and key of this PEM text instead of those in the files, or those again.
    pub fn stand_in(&self, pair: Option<&str>) -> Result<(), TlsError> {
        let read = |text: &str| {
            let unreadable = |error: pem::Error| rustls::Error::General(error.to_string());
            let certificate = CertificateDer::from_pem_slice(text.as_bytes()).map_err(unreadable)?;
            configure(vec![certificate], &PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(unreadable)?)
        };
        self.loaded.lock().stand_in = pair.map(read).transpose()?;
        Ok(())
    }

    /// Why the files' present content is not in use.
    pub fn unusable_change(&self) -> Option<String> {
        self.current();
        self.loaded.lock().refused.as_ref().map(|(_, why)| why.clone())
    }

    fn reload_if_changed(&self, loaded: &mut Loaded) {
        // A file that is being replaced may be missing for a moment.
        let Ok(stamps) = stamps(&self.chain, &self.key) else { return };
        loaded.refused.take_if(|(refused, _)| *refused != stamps);
        if stamps == loaded.stamps || loaded.refused.is_some() {
            return;
        }
        match serve(&self.chain, &self.key) {
            Ok(served) => {
                tracing::info!(chain = %self.chain.display(), "clients are shown a new certificate");
                (loaded.served, loaded.stamps) = (served, stamps);
            }
            Err(error) => {
                tracing::warn!(%error, "the new certificate is not used; the former one is");
                loaded.refused = Some((stamps, error.to_string()));
            }
        }
    }
}

fn stamps(chain: &Path, key: &Path) -> Result<[Stamp; 2], TlsError> {
    let stamp = |path: &Path| {
        let found =
            std::fs::metadata(path).and_then(|m| Ok(Stamp { modified: m.modified()?, bytes: m.len() }));
        found.map_err(|e| TlsError::File { path: path.to_owned(), reason: e.to_string() })
    };
    Ok([stamp(chain)?, stamp(key)?])
}

fn serve(chain: &Path, key: &Path) -> Result<Arc<Served>, TlsError> {
    let file = |path: &Path, reason: String| TlsError::File { path: path.to_owned(), reason };
    let certificates: Vec<CertificateDer<'static>> = CertificateDer::pem_file_iter(chain)
        .and_then(Iterator::collect)
        .map_err(|e| file(chain, e.to_string()))?;
    if certificates.is_empty() {
        let reason = "it has no certificate in PEM form; hint: convert DER with \"openssl x509 -inform der\"";
        return Err(file(chain, reason.to_owned()));
    }
    let secret = PrivateKeyDer::from_pem_file(key).map_err(|error| match error {
        pem::Error::NoItemsFound => file(
            key,
            "it has no unencrypted key in PEM form; hint: \"openssl pkey\" removes a passphrase".to_owned(),
        ),
        error => file(key, error.to_string()),
    })?;
    configure(certificates, &secret).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => {
            file(key, format!("it is not the key of the first certificate in {}", chain.display()))
        }
        error => error.into(),
    })
}

fn configure(
    certificates: Vec<CertificateDer<'static>>,
    secret: &PrivateKeyDer<'_>,
) -> Result<Arc<Served>, rustls::Error> {
    let end_point = certificates.first().and_then(|c| end_point(c));
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = |verifier: Arc<dyn ClientCertVerifier>| {
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(verifier)
            .with_single_cert(certificates.clone(), secret.clone_key())?;
        config.alpn_protocols = vec![ALPN.to_vec()];
        Ok::<_, rustls::Error>(Arc::new(config))
    };
    let plain = config(Arc::new(NoClientAuth))?;
    Ok(Arc::new(Served { config: plain, asking: config(AnyCertificate::new())?, end_point }))
}

/// Hashes a certificate with its signature's hash function, but at least SHA-256.
pub fn end_point(certificate: &[u8]) -> Option<Vec<u8>> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let algorithm = match SignatureAlgorithm::try_from(&parsed.signature_algorithm) {
        // RSA-PSS names its hash in the parameters.
        Ok(SignatureAlgorithm::RSASSA_PSS(parameters)) => parameters.hash_algorithm_oid().to_id_string(),
        _ => parsed.signature_algorithm.algorithm.to_id_string(),
    };
    match algorithm.as_str() {
        // The hashes themselves: SHA-1 and SHA-256, SHA-384, SHA-512.
        "1.3.14.3.2.26" | "2.16.840.1.101.3.4.2.1" => Some(Sha256::digest(certificate).to_vec()),
        "2.16.840.1.101.3.4.2.2" => Some(Sha384::digest(certificate).to_vec()),
        "2.16.840.1.101.3.4.2.3" => Some(Sha512::digest(certificate).to_vec()),
        // RSA and ECDSA with MD5, SHA-1 (both replaced by SHA-256) and SHA-256.
        "1.2.840.113549.1.1.4"
        | "1.2.840.113549.1.1.5"
        | "1.2.840.10045.4.1"
        | "1.2.840.113549.1.1.11"
        | "1.2.840.10045.4.3.2" => Some(Sha256::digest(certificate).to_vec()),
        "1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3" => Some(Sha384::digest(certificate).to_vec()),
        "1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4" => Some(Sha512::digest(certificate).to_vec()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use quorate_model::NodeId;
    use quorate_transport::authority::Authority;

    #[test]
    fn a_new_certificate_is_served_and_a_broken_one_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let (chain, key) = (directory.path().join("node.pem"), directory.path().join("node.key"));
        let authority = Authority::create(&directory.path().join("ca")).unwrap();
        authority.issue(NodeId(1), directory.path()).unwrap();
        let tls = ClientTls::load(&chain, &key).unwrap();
        let first = tls.current();
        assert_eq!(first.end_point.as_ref().unwrap().len(), 32);
        std::thread::sleep(RELOAD_INTERVAL);
        assert!(Arc::ptr_eq(&first, &tls.current()), "nothing has changed");
        std::fs::write(&chain, "no certificate").unwrap();
        std::thread::sleep(RELOAD_INTERVAL);
        assert!(Arc::ptr_eq(&first, &tls.current()), "the former one goes on");
        assert!(tls.unusable_change().unwrap().contains("no certificate in PEM form"));
        authority.issue(NodeId(2), directory.path()).unwrap();
        std::thread::sleep(RELOAD_INTERVAL);
        let second = tls.current();
        assert_ne!(first.end_point, second.end_point);
        assert_eq!(tls.unusable_change(), None);

        let refusal = |key: &Path| ClientTls::load(&chain, key).err().unwrap().to_string();
        assert!(refusal(&chain).contains("no unencrypted key"));
        assert!(
            refusal(&directory.path().join("ca/ca.key")).contains("not the key of the first certificate")
        );
    }
}
