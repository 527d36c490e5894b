//! TLS by libpq's rules, which are wider than the web's. PostgreSQL's own manual makes certificates of version 1 that
//! have only a common name. What rustls cannot verify or decrypt is left to the program `openssl`.

use super::settings::LoginSettings;
use super::wire::send;
use crate::failure::hinted;
use anyhow::{Context, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::BytesMut;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use std::io::Write;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

/// This many bytes fill a line of a PEM file.
const PEM_LINE_BYTES: usize = 48;

pub async fn is_offered(stream: &mut TcpStream) -> anyhow::Result<bool> {
    let mut request = BytesMut::new();
    postgres_protocol::message::frontend::ssl_request(&mut request);
    send(stream, &request).await?;
    match stream.read_u8().await? {
        b'S' => Ok(true),
        b'N' => Ok(false),
        _ => bail!("the server has answered the request for TLS with an error"),
    }
}

pub async fn encrypt(
    stream: TcpStream,
    settings: &LoginSettings,
    host: &str,
) -> anyhow::Result<TlsStream<TcpStream>> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = LibpqVerifier::new(settings, host, provider.signature_verification_algorithms)?;
    let mut versions = Vec::new();
    versions.extend((settings.get("ssl_max_protocol_version") != Some("TLSv1.2")).then_some(&TLS13));
    versions.extend((settings.get("ssl_min_protocol_version") != Some("TLSv1.3")).then_some(&TLS12));
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&versions)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match (settings.existing_path("sslcert"), settings.get("sslcertmode")) {
        (None, Some("require")) => bail!("sslcertmode=require needs the file of sslcert"),
        (None, _) | (_, Some("disable")) => builder.with_no_client_auth(),
        (Some(file), _) => {
            let key = provider.key_provider.load_private_key(private_key(settings)?)?;
            let own = SingleCertAndKey::from(CertifiedKey::new(certificates(file)?, key));
            builder.with_client_cert_resolver(Arc::new(own))
        }
    };
    config.enable_sni = settings.get("sslsni") != Some("0");
    config.alpn_protocols = vec![b"postgresql".to_vec()];
    let address = ServerName::from(stream.peer_addr()?.ip());
    let name = ServerName::try_from(host.to_owned()).unwrap_or(address);
    Ok(TlsConnector::from(Arc::new(config)).connect(name, stream).await?)
}

fn certificates(file: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    CertificateDer::pem_file_iter(file)
        .and_then(Iterator::collect)
        .with_context(|| file.display().to_string())
}

fn private_key(settings: &LoginSettings) -> anyhow::Result<PrivateKeyDer<'static>> {
    let file = settings.get("sslkey").unwrap_or_default();
    let mut bytes = std::fs::read(file).with_context(|| file.to_owned())?;
    if let Some(password) = settings.get("sslpassword") {
        let arguments = ["pkey", "-passin", "env:KEY_PASSWORD", "-in", file];
        bytes = output_of(Command::new("openssl").args(arguments).env("KEY_PASSWORD", password))?;
    }
    let key = PrivateKeyDer::from_pem_slice(&bytes).ok().or_else(|| PrivateKeyDer::try_from(bytes).ok());
    key.ok_or_else(|| {
        hinted(format!("{file} has no private key"), "if it is encrypted, give sslpassword in a service file")
    })
}

fn output_of(openssl: &mut Command) -> anyhow::Result<Vec<u8>> {
    let output = openssl.output().context("the program openssl is needed for it")?;
    ensure!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr).trim().replace('\n', "; ")
    );
    Ok(output.stdout)
}

#[derive(Debug)]
enum Authorities {
    Unchecked,
    System,
    File(PathBuf),
}

#[derive(Debug)]
struct LibpqVerifier {
    authorities: Authorities,
    /// `None` if revocation is not checked.
    revocation_lists: Option<Vec<PathBuf>>,
    /// `None` if the name is not checked.
    host: Option<String>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl LibpqVerifier {
    fn new(
        settings: &LoginSettings,
        host: &str,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> anyhow::Result<Self> {
        let mode = settings.get("sslmode").unwrap_or_default();
        let named = settings.get("sslrootcert").unwrap_or_default();
        let authorities = match settings.existing_path("sslrootcert") {
            _ if named == "system" => Authorities::System,
            Some(file) => Authorities::File(file.to_owned()),
            None if mode.starts_with("verify") => bail!("the root certificate file {named} does not exist"),
            None => Authorities::Unchecked,
        };
        let mut revocation_lists = settings.existing_path("sslcrl").map(|file| vec![file.to_owned()]);
        if let Some(directory) = settings.get("sslcrldir") {
            let entries = std::fs::read_dir(directory).with_context(|| directory.to_owned())?;
            // `openssl rehash` gives the lists the extensions r0, r1 and so on.
            let is_list =
                |file: &PathBuf| file.extension().is_some_and(|end| end.as_encoded_bytes().starts_with(b"r"));
            revocation_lists
                .get_or_insert_default()
                .extend(entries.flatten().map(|entry| entry.path()).filter(is_list));
        }
        let host = (mode == "verify-full").then(|| host.to_owned());
        Ok(LibpqVerifier { authorities, revocation_lists, host, algorithms })
    }

    fn check_chain(
        &self,
        shown: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> anyhow::Result<()> {
        let mut openssl = Command::new("openssl");
        openssl.args(["verify", "-purpose", "sslserver", "-auth_level", "1"]);
        match &self.authorities {
            Authorities::Unchecked => return Ok(()),
            Authorities::System => {}
            Authorities::File(file) => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(certificates(file)?);
                let verified = ParsedCertificate::try_from(shown).and_then(|parsed| {
                    verify_server_cert_signed_by_trust_anchor(
                        &parsed,
                        &roots,
                        others,
                        now,
                        self.algorithms.all,
                    )
                });
                if verified.is_ok() && self.revocation_lists.is_none() {
                    return Ok(());
                }
                openssl.arg("-trusted").arg(file);
            }
        }
        openssl.args(self.revocation_lists.is_some().then_some("-crl_check_all"));
        for list in self.revocation_lists.iter().flatten() {
            openssl.arg("-CRLfile").arg(list);
        }
        let own = pem_file(std::slice::from_ref(shown))?;
        let intermediates = pem_file(others)?;
        if !others.is_empty() {
            openssl.arg("-untrusted").arg(intermediates.path());
        }
        output_of(openssl.arg(own.path())).map(drop)
    }
}

fn pem_file(certificates: &[CertificateDer<'_>]) -> std::io::Result<tempfile::NamedTempFile> {
    let mut file = tempfile::NamedTempFile::new()?;
    for certificate in certificates {
        let lines =
            Vec::from_iter(certificate.chunks(PEM_LINE_BYTES).map(|line| BASE64_STANDARD.encode(line)));
        writeln!(file, "-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----", lines.join("\n"))?;
    }
    Ok(file)
}

fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Result<X509Certificate<'a>, Error> {
    match X509Certificate::from_der(certificate) {
        Ok(([], parsed)) => Ok(parsed),
        _ => Err(CertificateError::BadEncoding.into()),
    }
}

fn name_matches(pattern: &str, host: &str) -> bool {
    let wildcard = pattern.strip_prefix("*.").zip(host.split_once('.'));
    pattern.eq_ignore_ascii_case(host)
        || wildcard.is_some_and(|(domain, (_, rest))| !rest.is_empty() && domain.eq_ignore_ascii_case(rest))
}

/// The common name counts only if no alternative name is of the host's kind, a name or an address.
fn is_for_host(certificate: &X509Certificate<'_>, host: &str) -> bool {
    let address = host.parse::<IpAddr>().ok().map(|address| match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    });
    let Ok(alternatives) = certificate.subject_alternative_name() else { return false };
    let mut has_same_kind = false;
    for alternative in alternatives.iter().flat_map(|names| &names.value.general_names) {
        match *alternative {
            GeneralName::DNSName(name) if name_matches(name, host) => return true,
            GeneralName::IPAddress(bytes) if address.as_deref() == Some(bytes) => return true,
            GeneralName::DNSName(_) => has_same_kind |= address.is_none(),
            GeneralName::IPAddress(_) => has_same_kind |= address.is_some(),
            _ => {}
        }
    }
    let common = certificate.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
    !has_same_kind && common.is_some_and(|name| name_matches(name, host))
}

impl ServerCertVerifier for LibpqVerifier {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = parse(shown)?;
        if let Some(host) = self.host.as_ref().filter(|host| !is_for_host(&parsed, host)) {
            return Err(Error::General(format!("the server's certificate is not for {host}")));
        }
        match self.check_chain(shown, others, now) {
            Ok(()) => Ok(ServerCertVerified::assertion()),
            Err(error) => {
                Err(Error::General(format!("the server's certificate cannot be verified: {error:#}")))
            }
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let parsed = parse(shown)?;
        let key = &parsed.public_key().subject_public_key.data;
        let of_scheme = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = of_scheme.flat_map(|(_, algorithms)| algorithms.iter());
        match algorithms.any(|one| one.verify_signature(key, message, signed.signature()).is_ok()) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        shown: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let parsed = parse(shown)?;
        verify_tls13_signature_with_raw_key(
            message,
            &parsed.public_key().raw.into(),
            signed,
            &self.algorithms,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
