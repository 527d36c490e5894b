//! One node's part in a rotation. Each step is in its files before it answers. Since 0.9. Secrets are in the messages, so
//! nothing here implements `Debug`.

use super::NodeSecrets;
use crate::config::{Config, cluster_keys_text};
use anyhow::{Context, ensure};
use quorate_model::roster::Fingerprint;
use quorate_ring::Ring;
use quorate_transport::authority::{self, Authority, CA_KEY_FILE, NEXT_CA_FILE, NodeKey};
use quorate_transport::files::{self, Secrecy};
use quorate_transport::{CA_FILE, Identity};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::Arc;

const SUPERSEDED: &str = "it has restarted, or another rotation has begun";

#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum SecretFile {
    ClusterKey,
    Ca,
    Password,
}

#[derive(Clone, Serialize, Deserialize)]
pub enum SecretStep {
    /// Whether the file can be replaced.
    Check(SecretFile),
    AcceptKey([u8; 32]),
    UseKey([u8; 32]),
    KeepOnlyKey([u8; 32]),
    /// Also makes the key for the node's next certificate.
    TrustCa(String),
    /// The CA's certificate, and for a node that is to hold it the key.
    SetCaKey(String, Option<String>),
    UseCertificate(String),
    KeepOnlyCa(String, Fingerprint),
    SetPassword(String),
}

#[derive(Serialize, Deserialize)]
pub struct SecretsStatus {
    /// The CA of its certificate.
    pub authority: Fingerprint,
    pub has_next_ca: bool,
    pub cluster_keys: Vec<[u8; 32]>,
    /// What its next certificate needs.
    pub next_public_key: Vec<u8>,
    pub hosts: Vec<String>,
    pub lifetime_s: u64,
}

fn replace(path: &Path, content: &str) -> anyhow::Result<()> {
    files::replace(path, content.as_bytes(), Secrecy::Secret)
        .with_context(|| format!("{} cannot be replaced", path.display()))
}

/// The parts of a node that use its secrets.
#[derive(Clone)]
pub struct SecretUsers {
    pub config: Arc<Config>,
    pub secrets: Arc<NodeSecrets>,
    pub identity: Arc<Identity>,
    pub ring: Ring,
}

/// Blocking. A step that this node has taken already changes nothing, even after later steps of the same rotation.
pub fn carry_out(
    SecretUsers { config, secrets, identity, ring }: &SecretUsers,
    step: SecretStep,
) -> anyhow::Result<SecretsStatus> {
    take_step(config, secrets, identity, |keys| ring.set_keys(keys), step)
}

fn take_step(
    config: &Config,
    secrets: &NodeSecrets,
    identity: &Identity,
    set_ring_keys: impl Fn(&[[u8; 32]]),
    step: SecretStep,
) -> anyhow::Result<SecretsStatus> {
    let tls_dir = &config.tls_dir;
    let mut pending = secrets.pending.lock();
    let keys = secrets.cluster_keys.borrow().clone();
    let others = |key| keys.iter().copied().filter(move |other| *other != key);
    let set_keys = |keys: Vec<[u8; 32]>| {
        replace(&config.cluster_key_file, &cluster_keys_text(&keys))?;
        set_ring_keys(&keys);
        secrets.cluster_keys.send_replace(keys);
        anyhow::Ok(())
    };
    match step {
        SecretStep::Check(file) => {
            let path = match file {
                SecretFile::ClusterKey => config.cluster_key_file.clone(),
                SecretFile::Ca => tls_dir.join(CA_FILE),
                SecretFile::Password => config.admin.password_file.clone(),
            };
            let secrecy = if matches!(file, SecretFile::Ca) { Secrecy::Public } else { Secrecy::Secret };
            let same = std::fs::read(&path).and_then(|content| files::replace(&path, &content, secrecy));
            same.with_context(|| format!("{} cannot be replaced", path.display()))?;
        }
        SecretStep::AcceptKey(key) => {
            if !keys.contains(&key) {
                set_keys(others(key).chain([key]).collect())?;
            }
            pending.cluster_key = Some(key);
        }
        SecretStep::UseKey(key) | SecretStep::KeepOnlyKey(key) if pending.cluster_key != Some(key) => {
            anyhow::bail!(SUPERSEDED)
        }
        SecretStep::UseKey(key) => set_keys([key].into_iter().chain(others(key)).collect())?,
        SecretStep::KeepOnlyKey(key) => set_keys(vec![key])?,
        SecretStep::TrustCa(certificate) => {
            let trusted = std::fs::read_to_string(tls_dir.join(CA_FILE))?;
            if !trusted.contains(&certificate) {
                authority::write(
                    tls_dir,
                    CA_FILE,
                    &format!("{}\n{certificate}", trusted.trim_end()),
                    Secrecy::Public,
                )?;
            }
            identity.reload()?;
            secrets.certificate_loaded.notify_one();
            if pending.ca.as_ref().is_none_or(|(latest, _)| *latest != certificate) {
                pending.ca = Some((certificate, NodeKey::generate()?));
            }
        }
        SecretStep::SetCaKey(certificate, _) | SecretStep::KeepOnlyCa(certificate, _)
            if pending.ca.as_ref().is_none_or(|(latest, _)| *latest != certificate) =>
        {
            anyhow::bail!(SUPERSEDED)
        }
        SecretStep::SetCaKey(certificate, key) => set_ca_key(tls_dir, &certificate, key.as_deref())?,
        SecretStep::UseCertificate(certificate) => {
            let (_, key) = pending.ca.as_ref().context(SUPERSEDED)?;
            ensure!(authority::is_for(&certificate, key), SUPERSEDED);
            authority::replace_certificate(tls_dir, &certificate, Some(key))?;
            identity.reload()?;
            secrets.certificate_loaded.notify_one();
        }
        SecretStep::KeepOnlyCa(certificate, fingerprint) => {
            ensure!(identity.authority() == fingerprint, SUPERSEDED);
            authority::write(tls_dir, CA_FILE, &certificate, Secrecy::Public)?;
            identity.reload()?;
            secrets.certificate_loaded.notify_one();
        }
        SecretStep::SetPassword(password) => {
            replace(&config.admin.password_file, &password)?;
            secrets.set_password(password);
        }
    }
    Ok(SecretsStatus {
        authority: identity.authority(),
        has_next_ca: tls_dir.join(NEXT_CA_FILE).exists(),
        cluster_keys: secrets.cluster_keys.borrow().clone(),
        next_public_key: pending.ca.as_ref().map(|(_, key)| key.public_key()).unwrap_or_default(),
        hosts: identity.certificate().hosts,
        lifetime_s: config.tls.node_lifetime_s,
    })
}

/// Deletes the prepared CA if it has this certificate.
pub(crate) fn remove_next_ca(tls_dir: &Path, certificate: &str) -> anyhow::Result<()> {
    let prepared = tls_dir.join(NEXT_CA_FILE);
    if prepared.exists() && std::fs::read_to_string(&prepared)?.starts_with(certificate) {
        files::remove(&prepared)?;
    }
    Ok(())
}

fn set_ca_key(tls_dir: &Path, certificate: &str, key: Option<&str>) -> anyhow::Result<()> {
    // Once nodes store the prepared CA's key, it may leak, and no later rotation may take that CA for a new one.
    remove_next_ca(tls_dir, certificate)?;
    let Some(key) = key else { return Ok(files::remove(&tls_dir.join(CA_KEY_FILE))?) };
    Authority::with_key(tls_dir, key)?;
    replace(&tls_dir.join(CA_KEY_FILE), key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_model::NodeId;
    use quorate_transport::authority::SigningRequest;
    use std::collections::BTreeMap;
    use std::path::PathBuf;
    use std::time::SystemTime;

    fn node_in(directory: &Path) -> Config {
        let mut config: Config = toml::from_str(include_str!("../../../config/node.example.toml")).unwrap();
        config.tls_dir = directory.to_owned();
        config.cluster_key_file = directory.join("cluster.key");
        config.admin.password_file = directory.join("admin.password");
        replace(&config.cluster_key_file, &cluster_keys_text(&[[1; 32]])).unwrap();
        replace(&config.admin.password_file, "first").unwrap();
        Authority::create(directory).unwrap().issue(NodeId(1), directory).unwrap();
        config
    }

    fn files_in(directory: &Path) -> BTreeMap<PathBuf, String> {
        let paths = std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
        paths.map(|path| (path.clone(), std::fs::read_to_string(path).unwrap())).collect()
    }

    #[test]
    fn repeating_any_earlier_step_changes_nothing() {
        let home = tempfile::tempdir().unwrap();
        let config = node_in(home.path());
        let secrets = NodeSecrets::read(&config).unwrap();
        let identity = Identity::load(NodeId(1), home.path()).unwrap();
        let mut taken = vec![SecretStep::Check(SecretFile::Ca), SecretStep::Check(SecretFile::ClusterKey)];
        let mut take = |step: SecretStep| {
            let before = files_in(home.path());
            let status = take_step(&config, &secrets, &identity, |_| {}, step.clone()).unwrap();
            let after = files_in(home.path());
            assert_ne!(after, before);
            taken.push(step);
            for earlier in &taken {
                let again = take_step(&config, &secrets, &identity, |_| {}, earlier.clone()).unwrap();
                assert_eq!(files_in(home.path()), after);
                assert_eq!(again.next_public_key, status.next_public_key);
            }
            status
        };
        take(SecretStep::AcceptKey([2; 32]));
        take(SecretStep::UseKey([2; 32]));
        assert_eq!(take(SecretStep::KeepOnlyKey([2; 32])).cluster_keys, [[2; 32]]);
        take(SecretStep::SetPassword("second".into()));

        let ca = Authority::generate("next").unwrap();
        let pem = ca.certificate_pem().to_owned();
        replace(&home.path().join(NEXT_CA_FILE), &(pem.clone() + &ca.key_pem())).unwrap();
        let public_key = take(SecretStep::TrustCa(pem.clone())).next_public_key;
        assert!(!take(SecretStep::SetCaKey(pem.clone(), Some(ca.key_pem()))).has_next_ca);
        let request = SigningRequest { node: NodeId(1), public_key, hosts: Vec::new(), lifetime_s: 3_600 };
        take(SecretStep::UseCertificate(ca.sign(&request, SystemTime::now()).unwrap()));
        assert_eq!(take(SecretStep::KeepOnlyCa(pem, ca.fingerprint())).authority, ca.fingerprint());
    }
}
