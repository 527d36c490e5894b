//! Builds the client of each kind of store, from the address and the credentials alone.

use super::address::{StoreAddress, StoreKind};
use super::credentials::{
    AWS_KEY, AWS_SECRET, AWS_TOKEN, AZURE_KEY, AZURE_SAS, GOOGLE_KEY, StoreCredentials,
};
use crate::error::{ArchiveError, ArchiveResult};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::{ClientOptions, ObjectStore, RetryConfig};
use std::sync::Arc;
use std::time::Duration;

/// A pack at 140 kB/s.
const REQUEST_LIMIT: Duration = Duration::from_secs(120);
/// Short, because a retry keeps its credentials, and the caller tries again anyway.
const RETRIES: usize = 3;

/// Blocking.
pub fn build(address: &StoreAddress, credentials: &StoreCredentials) -> ArchiveResult<Arc<dyn ObjectStore>> {
    client(address, credentials)
        .map_err(|error| ArchiveError::Address(credentials.hidden_in(error.to_string())))
}

fn client(
    address: &StoreAddress,
    credentials: &StoreCredentials,
) -> object_store::Result<Arc<dyn ObjectStore>> {
    let endpoint = address.endpoint.as_ref().map(|url| url.as_str().trim_end_matches('/'));
    let is_plain = endpoint.is_some_and(|url| url.starts_with("http:"));
    let options = ClientOptions::new().with_timeout(REQUEST_LIMIT).with_allow_http(is_plain);
    let retry = RetryConfig { max_retries: RETRIES, retry_timeout: REQUEST_LIMIT, ..RetryConfig::default() };
    Ok(match &address.kind {
        StoreKind::Directory(path) => {
            Arc::new(LocalFileSystem::new_with_prefix(path)?.with_fsync(true).with_automatic_cleanup(true))
        }
        StoreKind::S3 => {
            // Some services that speak S3 refuse its deletion of many objects at once.
            let mut builder =
                AmazonS3Builder::new().with_bucket_name(&address.bucket).with_disable_bulk_delete(true);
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
