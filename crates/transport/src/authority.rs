//! The cluster's certificate authority, which signs one certificate for each node.

use crate::certificate::{CertificateFacts, may_name_a_node, node_name};
use crate::files::{self, Secrecy};
use crate::identity::{CA_FILE, CERTIFICATE_FILE, IdentityError, KEY_FILE, certificates};
use quorate_model::NodeId;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SubjectPublicKeyInfo,
};
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

pub type Result<T> = std::result::Result<T, IdentityError>;

pub const CA_KEY_FILE: &str = "ca.key";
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
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::new(Vec::new())?;
        params.distinguished_name.push(DnType::CommonName, "quorate cluster");
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let pem = params.self_signed(&key)?.pem();
        // The key is written first: a certificate without it could never sign.
        write(dir, CA_KEY_FILE, &key.serialize_pem(), Secrecy::Secret)?;
        write(dir, CA_FILE, &pem, Secrecy::Public)?;
        Ok(Authority { issuer: Issuer::new(params, key), pem })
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
        let key = KeyPair::generate()?;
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
        Ok(NodeKey(if path.exists() { KeyPair::from_pem(&read(&path)?)? } else { KeyPair::generate()? }))
    }

    pub fn generate() -> Result<NodeKey> {
        Ok(NodeKey(KeyPair::generate()?))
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
