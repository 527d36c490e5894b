//! `quorate certificate`: for clusters whose authority's key is on none of their nodes.

use super::output::say;
use crate::failure::hinted;
use anyhow::{Context, ensure};
use clap::Subcommand;
use quorate_model::NodeId;
use quorate_transport::authority::{self, Authority, NodeKey, SigningRequest};
use quorate_transport::certificate::CertificateFacts;
use quorate_transport::files::Secrecy;
use quorate_transport::{CA_FILE, CERTIFICATE_FILE};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

#[derive(Subcommand)]
pub enum CertificateCommand {
    /// Create a cluster's authority: ca.pem and ca.key. Existing files are never replaced.
    Authority {
        /// The directory for the two files.
        #[arg(default_value = ".")]
        directory: PathBuf,
    },
    /// Write the files of a node's tls_dir. A key that is there stays, so this also renews.
    Sign {
        /// The node's id, as in its configuration.
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        id: u64,
        /// The directory for ca.pem, node.pem and node.key.
        directory: PathBuf,
        /// A name or address by which clients verify the node. May be repeated. Default: those of the certificate there.
        #[arg(long = "host", value_name = "HOST", value_delimiter = ',', value_parser = host)]
        hosts: Vec<String>,
        /// How long the certificate lasts.
        #[arg(long, default_value = "825d", value_parser = humantime::parse_duration, value_name = "TIME")]
        valid: Duration,
        /// The directory of ca.pem and ca.key.
        #[arg(long, default_value = ".", value_name = "DIRECTORY")]
        authority: PathBuf,
    },
}

fn host(text: &str) -> Result<String, String> {
    let host = text.trim();
    ServerName::try_from(host.strip_prefix("*.").unwrap_or(host))
        .map(|_| host.to_owned())
        .map_err(|_| "a host is a name or an address, without a port".to_owned())
}

fn certificate_in(directory: &Path) -> Option<CertificateFacts> {
    CertificateFacts::of(&CertificateDer::from_pem_file(directory.join(CERTIFICATE_FILE)).ok()?)
}

pub fn run(command: CertificateCommand) -> anyhow::Result<()> {
    match command {
        CertificateCommand::Authority { directory } => {
            ensure!(
                !directory.join(CA_FILE).exists(),
                hinted(
                    format!("{} has an authority already", directory.display()),
                    "use it with quorate certificate sign, or name another directory"
                )
            );
            Authority::create(&directory)?;
            say(&format!(
                "wrote ca.pem and ca.key to {}; whoever has the key can be any node",
                directory.display()
            ));
        }
        CertificateCommand::Sign { id, directory, mut hosts, valid, authority } => {
            let signer = Authority::load(&authority).map_err(|error| {
                hinted(error.to_string(), "give --authority, or make one with quorate certificate authority")
            })?;
            let trusted = std::fs::read_to_string(authority.join(CA_FILE)).context(CA_FILE)?;
            if let Some(former) = certificate_in(&directory) {
                let has_authority = |pem: String| pem.contains(trusted.trim());
                ensure!(
                    former.node == Some(NodeId(id))
                        && std::fs::read_to_string(directory.join(CA_FILE)).is_ok_and(has_authority),
                    hinted(
                        format!("{} has the certificate of another node or authority", directory.display()),
                        "check the id and --authority, or empty the directory"
                    )
                );
                hosts = if hosts.is_empty() { former.hosts } else { hosts };
            }
            let key = NodeKey::load_or_generate(&directory)?;
            let request = SigningRequest {
                node: NodeId(id),
                public_key: key.public_key(),
                hosts,
                lifetime_s: valid.as_secs(),
            };
            let certificate = signer.sign(&request, SystemTime::now())?;
            key.store(&directory)?;
            authority::write(&directory, CA_FILE, &trusted, Secrecy::Public)?;
            authority::write(&directory, CERTIFICATE_FILE, &certificate, Secrecy::Public)?;
            say(&format!("wrote the certificate of node {id} to {}", directory.display()));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_node_loads_what_was_signed_and_keeps_its_key_and_hosts_at_a_renewal() {
        let home = tempfile::tempdir().unwrap();
        let (authority, directory) = (home.path().join("ca"), home.path().join("n2/tls"));
        let create = || run(CertificateCommand::Authority { directory: authority.clone() });
        let sign = |id, hosts: &[&str]| {
            let (directory, authority, valid) =
                (directory.clone(), authority.clone(), Duration::from_secs(60));
            run(CertificateCommand::Sign {
                id,
                directory: directory.clone(),
                hosts: hosts.iter().map(|name| host(name).unwrap()).collect(),
                valid,
                authority,
            })?;
            anyhow::Ok(NodeKey::load_or_generate(&directory)?.public_key())
        };
        assert!(sign(2, &[]).is_err() && create().is_ok() && create().is_err());
        assert_eq!(sign(2, &["10.0.0.2", " *.example.com"]).unwrap(), sign(2, &[]).unwrap());
        assert_eq!(certificate_in(&directory).unwrap().hosts, ["10.0.0.2", "*.example.com"]);
        assert!(sign(3, &[]).is_err() && host("10.0.0.2:6432").is_err());
        assert!(quorate_transport::Identity::load(NodeId(2), &directory).is_ok());
        assert!(quorate_transport::Identity::load(NodeId(3), &directory).is_err());
    }
}
