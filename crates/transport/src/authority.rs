//! The cluster's certificate authority, which signs one certificate for each node.

use crate::certificate::{CertificateFacts, fingerprint, may_name_a_node, node_name};
use crate::files::{self, Secrecy};
use crate::identity::{CA_FILE, CERTIFICATE_FILE, IdentityError, KEY_FILE, certificates};
use parking_lot::Mutex;
use quorate_model::NodeId;
use quorate_model::roster::Fingerprint;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SubjectPublicKeyInfo,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

pub type Result<T> = std::result::Result<T, IdentityError>;

pub const CA_KEY_FILE: &str = "ca.key";
/// A prepared CA's certificate and key, at the node that leads its rotation.
pub const NEXT_CA_FILE: &str = "ca.next";
/// Becomes the node's certificate once its key is in place.
const NEXT_CERTIFICATE_FILE: &str = "node.pem.next";
/// A new certificate is valid on machines whose clocks are behind by this much.
const BACKDATED: Duration = Duration::from_secs(24 * 3600);
pub const LONGEST_LIFETIME_S: u64 = 100 * 365 * 24 * 3600;

/// A loaded certificate authority.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

/// The contents of a node's certificate.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SigningRequest {
    pub node: NodeId,
    /// A DER SubjectPublicKeyInfo.
    pub public_key: Vec<u8>,
    /// Names and addresses by which clients may verify the node.
    pub hosts: Vec<String>,
    pub lifetime_s: u64,
}

impl Authority {
    /// Creates `ca.pem` and `ca.key` (0600) in `dir`. Never overwrites them.
    pub fn create(dir: &Path) -> Result<Self> {
        if let Some(path) = [CA_KEY_FILE, CA_FILE].map(|file| dir.join(file)).iter().find(|p| p.exists()) {
            return Err(IdentityError::file(path, ErrorKind::AlreadyExists.into()));
        }
        let new = Authority::generate("quorate cluster")?;
        // The key is written first: a certificate without it could never sign.
        write(dir, CA_KEY_FILE, &new.key_pem(), Secrecy::Secret)?;
        write(dir, CA_FILE, &new.pem, Secrecy::Public)?;
        Ok(new)
    }

    /// Clients tell two authorities in one file apart by their names.
    pub fn generate(name: &str) -> Result<Self> {
        let key = new_key()?;
        let mut params = CertificateParams::new(Vec::new())?;
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let pem = params.self_signed(&key)?.pem();
        Ok(Authority { issuer: Issuer::new(params, key), pem })
    }

    pub fn from_pem(certificate: &str, key: &str) -> Result<Self> {
        let issuer = Issuer::from_ca_cert_pem(certificate, KeyPair::from_pem(key)?)?;
        Ok(Authority { issuer, pem: certificate.to_owned() })
    }

    /// Of a loaded one, all of `ca.pem`.
    pub fn certificate_pem(&self) -> &str {
        &self.pem
    }

    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// As [`crate::Identity::authority`] tells it.
    pub fn fingerprint(&self) -> Fingerprint {
        fingerprint(&self.issuer.key().subject_public_key_info())
    }

    /// Loads the authority that `create` made in `dir`.
    pub fn load(dir: &Path) -> Result<Self> {
        Authority::with_key(dir, &read(&dir.join(CA_KEY_FILE))?)
    }

    /// The authority in `ca.pem` of `dir` that this key belongs to.
    pub fn with_key(dir: &Path, key: &str) -> Result<Self> {
        let key = KeyPair::from_pem(key)?;
        let public_key = key.subject_public_key_info();
        let all = certificates(&dir.join(CA_FILE))?;
        let own =
            all.iter().find(|der| CertificateFacts::of(der).is_some_and(|c| c.public_key == public_key));
        let reason = format!("it is not the key of a certificate in {CA_FILE}");
        let own = own.ok_or(IdentityError::Pem { path: dir.join(CA_KEY_FILE), reason })?;
        Ok(Authority { issuer: Issuer::from_ca_cert_der(own, key)?, pem: read(&dir.join(CA_FILE))? })
    }

    /// Writes a node's `ca.pem`, `node.pem` and `node.key` (0600) to `dir`, replacing existing files. The
    /// certificate does not expire.
    pub fn issue(&self, node: NodeId, dir: &Path) -> Result<()> {
        let key = new_key()?;
        let certificate = node_params(node, &[])?.signed_by(&key, &self.issuer)?;
        write(dir, CA_FILE, &self.pem, Secrecy::Public)?;
        write(dir, CERTIFICATE_FILE, &certificate.pem(), Secrecy::Public)?;
        write(dir, KEY_FILE, &key.serialize_pem(), Secrecy::Secret)
    }

    /// Returns the certificate as PEM.
    pub fn sign(&self, request: &SigningRequest, now: SystemTime) -> Result<String> {
        self.sign_as(node_params(request.node, &request.hosts)?, request, now)
    }

    /// Like [`Authority::sign`], for the ports of clients and operators. No node takes its holder for a node.
    pub fn sign_for_clients(&self, request: &SigningRequest, now: SystemTime) -> Result<String> {
        let mut params = node_params(request.node, &request.hosts)?;
        params.subject_alt_names.remove(0);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        self.sign_as(params, request, now)
    }

    fn sign_as(
        &self,
        mut params: CertificateParams,
        request: &SigningRequest,
        now: SystemTime,
    ) -> Result<String> {
        let since_1970 = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let now = rcgen::date_time_ymd(1970, 1, 1) + since_1970;
        params.not_before = now - BACKDATED;
        params.not_after = now + Duration::from_secs(request.lifetime_s.min(LONGEST_LIFETIME_S));
        // The default derives from the key, which a renewal keeps.
        params.serial_number = Some((since_1970.as_nanos() as u64).into());
        Ok(params.signed_by(&SubjectPublicKeyInfo::from_der(&request.public_key)?, &self.issuer)?.pem())
    }
}

/// A node's private key.
pub struct NodeKey(KeyPair);

impl NodeKey {
    /// The key in `dir`, or a new one that is not stored yet.
    pub fn load_or_generate(dir: &Path) -> Result<NodeKey> {
        let path = dir.join(KEY_FILE);
        Ok(NodeKey(if path.exists() { KeyPair::from_pem(&read(&path)?)? } else { new_key()? }))
    }

    pub fn generate() -> Result<NodeKey> {
        Ok(NodeKey(new_key()?))
    }

    pub fn pem(&self) -> String {
        self.0.serialize_pem()
    }

    pub fn store(&self, dir: &Path) -> Result<()> {
        write(dir, KEY_FILE, &self.0.serialize_pem(), Secrecy::Secret)
    }

    pub fn public_key(&self) -> Vec<u8> {
        self.0.subject_public_key_info()
    }
}

pub fn is_for(certificate: &str, key: &NodeKey) -> bool {
    let der = CertificateDer::from_pem_slice(certificate.as_bytes());
    der.ok()
        .and_then(|der| CertificateFacts::of(&der))
        .is_some_and(|facts| facts.public_key == key.public_key())
}

/// Replaces the node's certificate, and with `key` its key too. A certificate for another key than the node's is dropped.
pub fn replace_certificate(dir: &Path, certificate: &str, key: Option<&NodeKey>) -> Result<()> {
    // A renewal may run beside a rotation.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock();
    write(dir, NEXT_CERTIFICATE_FILE, certificate, Secrecy::Public)?;
    key.map_or(Ok(()), |key| key.store(dir))?;
    finish_replacement(dir)
}

/// Also for the start after a crash between the two files of [`replace_certificate`].
pub fn finish_replacement(dir: &Path) -> Result<()> {
    let next = dir.join(NEXT_CERTIFICATE_FILE);
    if !next.exists() {
        return Ok(());
    }
    let done = match is_for(&read(&next)?, &NodeKey::load_or_generate(dir)?) {
        true => files::rename(&next, &dir.join(CERTIFICATE_FILE)),
        false => files::remove(&next),
    };
    done.map_err(|error| IdentityError::file(&next, error))
}

fn node_params(node: NodeId, hosts: &[String]) -> Result<CertificateParams> {
    let others = hosts.iter().filter(|host| !may_name_a_node(host)).cloned();
    let mut params = CertificateParams::new([node_name(node)].into_iter().chain(others).collect::<Vec<_>>())?;
    params.distinguished_name.push(DnType::CommonName, node_name(node));
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

/// Replaces one file of a node's `tls_dir`, which is created if it is missing.
pub fn write(dir: &Path, file: &str, content: &str, secrecy: Secrecy) -> Result<()> {
    let path = dir.join(file);
    let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
    made.and_then(|()| files::replace(&path, content.as_bytes(), secrecy))
        .map_err(|e| IdentityError::file(&path, e))
}

fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).map_err(|e| IdentityError::file(path, e))
}

/// P-256, because rcgen's default, P-384, makes every handshake slower.
pub(crate) fn new_key() -> std::result::Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Identity;

    #[test]
    fn a_crash_between_the_key_and_its_certificate_leaves_a_pair() {
        let (home, node) = (tempfile::tempdir().unwrap(), NodeId(1));
        let (dir, authority) = (home.path(), Authority::create(home.path()).unwrap());
        for has_stored_key in [false, true] {
            authority.issue(node, dir).unwrap();
            let key = NodeKey::generate().unwrap();
            let request =
                SigningRequest { node, public_key: key.public_key(), hosts: Vec::new(), lifetime_s: 9 };
            write(
                dir,
                NEXT_CERTIFICATE_FILE,
                &authority.sign(&request, SystemTime::now()).unwrap(),
                Secrecy::Public,
            )
            .unwrap();
            if has_stored_key {
                key.store(dir).unwrap();
            }
            finish_replacement(dir).unwrap();
            assert_eq!(
                Identity::load(node, dir).unwrap().certificate().public_key == key.public_key(),
                has_stored_key
            );
        }
    }
}
