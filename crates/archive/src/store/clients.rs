//! Builds the client of each kind of store, from the address and the credentials.

use super::address::{CredentialSource, StoreAddress, StoreKind};
use super::credentials::{
    AWS_KEY, AWS_SECRET, AWS_TOKEN, AZURE_KEY, AZURE_SAS, GOOGLE_KEY, StoreCredentials,
};
use crate::error::{ArchiveError, ArchiveResult, cause_of};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::{ClientOptions, ObjectStore, RetryConfig};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A pack at 140 kB/s.
const REQUEST_LIMIT: Duration = Duration::from_secs(120);
/// Short, because a retry keeps its credentials, and the caller tries again anyway.
const RETRIES: usize = 3;

/// What the platforms of containers set, for `credentials=instance`.
const AWS_PLATFORM: [&str; 8] = [
    "AWS_DEFAULT_REGION",
    "AWS_REGION",
    "AWS_ROLE_ARN",
    "AWS_ROLE_SESSION_NAME",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
];

/// Blocking.
pub fn build(
    address: &StoreAddress,
    credentials: &StoreCredentials,
    environment: &BTreeMap<String, String>,
    sends_checksums: bool,
) -> ArchiveResult<Arc<dyn ObjectStore>> {
    client(address, credentials, s3_builder(address, environment, sends_checksums)).map_err(|error| {
        let why = credentials.hidden_in(cause_of(&error));
        let hint = if why.contains("certificate") { "; install the package ca-certificates" } else { "" };
        ArchiveError::Address(why + hint)
    })
}

fn s3_builder(
    address: &StoreAddress,
    environment: &BTreeMap<String, String>,
    sends_checksums: bool,
) -> AmazonS3Builder {
    // Some services that speak S3 refuse its deletion of many objects at once.
    let mut builder = AmazonS3Builder::new().with_bucket_name(&address.bucket).with_disable_bulk_delete(true);
    builder = builder.with_virtual_hosted_style_request(address.is_virtual_hosted);
    if let Some(key) = &address.kms_key {
        builder = builder.with_sse_kms_encryption(key);
    }
    for name in AWS_PLATFORM.into_iter().filter(|_| address.credentials == CredentialSource::Instance) {
        if let Some((key, value)) = name.to_lowercase().parse().ok().zip(environment.get(name)) {
            builder = builder.with_config(key, value);
        }
    }
    if sends_checksums { builder.with_checksum_algorithm(Checksum::SHA256) } else { builder }
}

fn client(
    address: &StoreAddress,
    credentials: &StoreCredentials,
    s3: AmazonS3Builder,
) -> object_store::Result<Arc<dyn ObjectStore>> {
    let endpoint = address.endpoint.as_ref().map(|url| url.as_str().trim_end_matches('/'));
    let is_plain = endpoint.is_some_and(|url| url.starts_with("http:"));
    // Without keys, or with Google's, the client asks another service for a token.
    let needs_no_tls =
        is_plain && address.credentials != CredentialSource::Instance && address.kind != StoreKind::Google;
    let options = ClientOptions::new()
        .with_timeout(REQUEST_LIMIT)
        .with_allow_http(is_plain)
        .with_no_system_certificates(needs_no_tls);
    let retry = RetryConfig { max_retries: RETRIES, retry_timeout: REQUEST_LIMIT, ..RetryConfig::default() };
    Ok(match &address.kind {
        StoreKind::Directory(path) => {
            Arc::new(LocalFileSystem::new_with_prefix(path)?.with_fsync(true).with_automatic_cleanup(true))
        }
        StoreKind::S3 => {
            let mut builder = s3;
            for (key, value) in [
                (AmazonS3ConfigKey::AccessKeyId, credentials.get(AWS_KEY)),
                (AmazonS3ConfigKey::SecretAccessKey, credentials.get(AWS_SECRET)),
                (AmazonS3ConfigKey::Token, credentials.get(AWS_TOKEN)),
                (AmazonS3ConfigKey::Region, address.region.as_deref()),
                (AmazonS3ConfigKey::Endpoint, endpoint),
            ] {
                builder = value.into_iter().fold(builder, |builder, value| builder.with_config(key, value));
            }
            Arc::new(builder.with_client_options(options).with_retry(retry).build()?)
        }
        StoreKind::Azure => {
            let mut builder = MicrosoftAzureBuilder::new().with_container_name(&address.bucket);
            for (key, value) in [
                (AzureConfigKey::AccountName, address.account.as_deref()),
                (AzureConfigKey::AccessKey, credentials.get(AZURE_KEY)),
                (AzureConfigKey::SasKey, credentials.get(AZURE_SAS)),
                (AzureConfigKey::Endpoint, endpoint),
            ] {
                builder = value.into_iter().fold(builder, |builder, value| builder.with_config(key, value));
            }
            Arc::new(builder.with_client_options(options).with_retry(retry).build()?)
        }
        StoreKind::Google => {
            let mut builder = GoogleCloudStorageBuilder::new().with_bucket_name(&address.bucket);
            if let Some(key) = credentials.get(GOOGLE_KEY) {
                builder = builder.with_service_account_key(key);
            }
            if let Some(endpoint) = endpoint {
                builder = builder.with_base_url(endpoint);
            }
            Arc::new(builder.with_client_options(options).with_retry(retry).build()?)
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_instance_credentials_read_what_the_platform_has_set() {
        let environment = BTreeMap::from(AWS_PLATFORM.map(|name| (name.to_owned(), "set".to_owned())));
        for (address, expected) in [("s3://b?credentials=instance", Some("set")), ("s3://b", None)] {
            let builder = s3_builder(&address.parse().unwrap(), &environment, false);
            for name in AWS_PLATFORM {
                assert_eq!(
                    builder.get_config_value(&name.to_lowercase().parse().unwrap()).as_deref(),
                    expected,
                    "{name}"
                );
            }
        }
    }
}
