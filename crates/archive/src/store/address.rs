//! Where an archive is, as an operator writes it. An address holds no secret, so it may be shown. Pure.

use crate::error::ArchiveError;
use std::path::PathBuf;
use url::Url;

const OPTIONS: &str = "endpoint, region, account, credentials and conditional";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreKind {
    /// It must exist, so that a disk that is not mounted is an error.
    Directory(PathBuf),
    S3,
    Azure,
    Google,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum CredentialSource {
    #[default]
    Environment,
    File(PathBuf),
    /// The metadata service of the cloud's machine. Nothing else ever asks it.
    Instance,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreAddress {
    pub kind: StoreKind,
    pub bucket: String,
    pub prefix: String,
    pub endpoint: Option<Url>,
    pub region: Option<String>,
    /// Azure's storage account.
    pub account: Option<String>,
    pub credentials: CredentialSource,
    /// The store can refuse a put whose name is taken.
    pub is_conditional: bool,
}

impl StoreAddress {
    fn of(kind: StoreKind, bucket: &str, prefix: &str) -> StoreAddress {
        let (bucket, prefix) = (bucket.to_owned(), prefix.trim_matches('/').to_owned());
        let (endpoint, region, account, credentials) = Default::default();
        StoreAddress { kind, bucket, prefix, endpoint, region, account, credentials, is_conditional: true }
    }

    /// No refusal repeats a value, which may be a secret in the wrong place.
    fn set(&mut self, option: &str, value: &str) -> Result<(), String> {
        match (option.trim().to_ascii_lowercase().as_str(), value.trim(), &self.kind) {
            ("endpoint", value, _) => {
                let url = Url::parse(value).ok().filter(|url| ["http", "https"].contains(&url.scheme()));
                let url = url.filter(|url| !has_login(url) && url.query().is_none());
                self.endpoint = Some(url.ok_or("write the endpoint as https://host:port")?);
            }
            ("region" | "account", value, _) if !is_word(value) => {
                return Err("a region or an account has letters, digits and hyphens".to_owned());
            }
            ("region", value, StoreKind::S3) => self.region = Some(value.to_owned()),
            ("account", value, StoreKind::Azure) => self.account = Some(value.to_owned()),
            ("region" | "account", ..) => return Err("region is for s3://, and account for az://".to_owned()),
            ("credentials", path, _) if path.starts_with('/') => {
                self.credentials = CredentialSource::File(path.into())
            }
            ("credentials", word, _) => {
                self.credentials = match word.to_ascii_lowercase().as_str() {
                    "environment" => CredentialSource::Environment,
                    "instance" => CredentialSource::Instance,
                    _ => {
                        return Err(
                            "credentials is environment, instance, or a file's absolute path".to_owned()
                        );
                    }
                }
            }
            ("conditional", word, _) => {
                self.is_conditional = match word.to_ascii_lowercase().as_str() {
                    "yes" | "on" | "true" => true,
                    "no" | "off" | "false" => false,
                    _ => return Err("conditional is yes or no".to_owned()),
                }
            }
            _ => return Err(format!("the options are {OPTIONS}; keys belong in a file or the environment")),
        }
        Ok(())
    }
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

fn has_login(url: &Url) -> bool {
    !url.username().is_empty() || url.password().is_some()
}

fn parse(text: &str) -> Result<StoreAddress, String> {
    const FORMS: &str =
        "write s3://bucket/folder, az://container/folder, gs://bucket/folder or an absolute path";
    if text.starts_with('/') {
        return Ok(StoreAddress::of(StoreKind::Directory(text.into()), "", ""));
    }
    let url = Url::parse(text).map_err(|_| FORMS)?;
    let kind = match url.scheme() {
        "file" if url.query().is_none() => {
            return Ok(StoreAddress::of(
                StoreKind::Directory(url.to_file_path().map_err(|()| FORMS)?),
                "",
                "",
            ));
        }
        "s3" => StoreKind::S3,
        "az" | "azure" => StoreKind::Azure,
        "gs" => StoreKind::Google,
        _ => return Err(FORMS.to_owned()),
    };
    if has_login(&url) || url.port().is_some() || url.fragment().is_some() {
        return Err(format!("{FORMS}, with ?endpoint=https://host:port for another service, and no keys"));
    }
    let prefix = object_store::path::Path::from_url_path(url.path())
        .map_err(|_| "the folder has an empty or odd part")?;
    let mut address = StoreAddress::of(kind, url.host_str().ok_or(FORMS)?, prefix.as_ref());
    url.query_pairs().try_for_each(|(option, value)| address.set(&option, &value))?;
    Ok(address)
}

impl std::str::FromStr for StoreAddress {
    type Err = ArchiveError;

    fn from_str(text: &str) -> Result<StoreAddress, ArchiveError> {
        parse(text.trim()).map_err(ArchiveError::Address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn addresses_are_read_as_people_type_them() {
        let address =
            parse("S3://backups/eu/my%20db/?Region=eu-west-1&credentials=/etc/s3&conditional=No").unwrap();
        assert_eq!(
            (&address.kind, &*address.bucket, &*address.prefix),
            (&StoreKind::S3, "backups", "eu/my db")
        );
        assert_eq!(
            (address.credentials, address.is_conditional),
            (CredentialSource::File("/etc/s3".into()), false)
        );
        assert_eq!(parse("file:///mnt/my%20disk"), parse("/mnt/my disk"));
        assert_eq!(parse("gs://b").unwrap().credentials, CredentialSource::Environment);
    }

    #[test]
    fn a_secret_in_an_address_is_refused_and_not_repeated() {
        for text in [
            "s3://key:hunter2@b/x",
            "s3://b?secret_access_key=hunter2",
            "s3://b?credentials=hunter2",
            "az://b?endpoint=https://x/?sig=hunter2",
            "hunter2",
        ] {
            assert!(!parse(text).unwrap_err().contains("hunter2"), "{text}");
        }
    }

    proptest! {
        #![proptest_config(crate::samples::config())]
        #[test]
        fn only_the_word_leads_to_the_metadata_service(text in "(s3|az|gs|file)://[a-z/.%2e?=&@:ä ]{0,9}(\\?credentials=[a-z/]{0,9})?") {
            prop_assert!(parse(&text).ok().is_none_or(|address| address.credentials != CredentialSource::Instance));
        }
    }
}
