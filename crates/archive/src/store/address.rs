//! Where an archive is, as an operator writes it. An address holds no secret, so it may be shown. Pure.

use crate::error::ArchiveError;
use std::path::PathBuf;
use url::Url;

const OPTIONS: &str = "endpoint, region, account, credentials, conditional, style, kms_key and storage_class";
/// Their objects cannot be read without a wait of hours.
const COLD_CLASSES: [&str; 2] = ["GLACIER", "DEEP_ARCHIVE"];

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
    /// S3's bucket is named in the host, not in the path.
    pub is_virtual_hosted: bool,
    /// The key with which S3 encrypts the objects.
    pub kms_key: Option<String>,
    /// Of whole segments and of packs. Small objects are soon deleted, which such classes charge for.
    pub storage_class: Option<String>,
}

impl StoreAddress {
    pub(super) fn of(kind: StoreKind, bucket: &str, prefix: &str) -> StoreAddress {
        let (bucket, prefix) = (bucket.to_owned(), prefix.trim_matches('/').to_owned());
        let (endpoint, region, account, credentials, kms_key, storage_class) = Default::default();
        let (is_conditional, is_virtual_hosted) = (true, false);
        StoreAddress {
            kind,
            bucket,
            prefix,
            endpoint,
            region,
            account,
            credentials,
            is_conditional,
            is_virtual_hosted,
            kms_key,
            storage_class,
        }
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
            ("style", word, StoreKind::S3) => {
                self.is_virtual_hosted = match word.to_ascii_lowercase().as_str() {
                    "virtual" | "host" => true,
                    "path" => false,
                    _ => return Err("style is path or virtual".to_owned()),
                }
            }
            ("kms_key", key, StoreKind::S3) if key.split([':', '/']).all(is_word) => {
                self.kms_key = Some(key.to_owned())
            }
            ("kms_key", _, StoreKind::S3) => return Err("kms_key is a key's id, ARN or alias".to_owned()),
            ("style" | "kms_key", ..) => return Err("style and kms_key are for s3://".to_owned()),
            ("storage_class", class, kind) => {
                let upper = class.to_ascii_uppercase();
                if !is_word(class)
                    || COLD_CLASSES.contains(&&*upper)
                    || *kind == StoreKind::Azure && upper == "ARCHIVE"
                {
                    return Err(
                        "storage_class is one that can be read at once, such as STANDARD_IA".to_owned()
                    );
                }
                self.storage_class = Some(if *kind == StoreKind::Azure { class.to_owned() } else { upper });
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
    if let Some(endpoint) = address.endpoint.as_mut().filter(|_| address.is_virtual_hosted) {
        let (domain, front) = (endpoint.domain().unwrap_or_default(), format!("{}.", address.bucket));
        let host = format!("{front}{}", domain.strip_prefix(&front).unwrap_or(domain));
        if domain.is_empty() || endpoint.set_host(Some(&host)).is_err() {
            return Err("style=virtual needs an endpoint with a host name".to_owned());
        }
    }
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
    fn a_bucket_may_be_in_the_host_and_its_class_must_be_readable() {
        for host in ["s3.example", "b.s3.example"] {
            let address = parse(&format!("s3://b?style=virtual&endpoint=https://{host}:9")).unwrap();
            assert_eq!(address.endpoint.unwrap().as_str(), "https://b.s3.example:9/");
        }
        assert_eq!(parse("s3://b?storage_class=standard_ia").unwrap().storage_class.unwrap(), "STANDARD_IA");
        for wrong in [
            "s3://b?storage_class=glacier",
            "az://b?storage_class=Archive",
            "gs://b?kms_key=k",
            "s3://b?style=virtual&endpoint=http://10.0.0.1",
        ] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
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
