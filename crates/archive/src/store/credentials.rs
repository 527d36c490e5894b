//! Finds a store's credentials in a file or the environment, under the names that the clouds' own tools use.

use super::address::{CredentialSource, StoreAddress, StoreKind};
use crate::error::{ArchiveError, ArchiveResult};
use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;

pub const AWS_KEY: &str = "AWS_ACCESS_KEY_ID";
pub const AWS_SECRET: &str = "AWS_SECRET_ACCESS_KEY";
pub const AWS_TOKEN: &str = "AWS_SESSION_TOKEN";
pub const AZURE_KEY: &str = "AZURE_STORAGE_KEY";
pub const AZURE_SAS: &str = "AZURE_STORAGE_SAS_TOKEN";
/// The JSON itself.
pub const GOOGLE_KEY: &str = "GOOGLE_SERVICE_ACCOUNT_KEY";
const GOOGLE_FILE: &str = "GOOGLE_APPLICATION_CREDENTIALS";
const FILE_LIMIT_BYTES: u64 = 1 << 20;

/// It has no `Debug`, so that it cannot be logged.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct StoreCredentials(BTreeMap<&'static str, String>);

impl StoreCredentials {
    /// Empty only for a directory, or where the instance is to be asked: without keys the clients would do that. Blocking.
    pub fn read(
        address: &StoreAddress,
        environment: &BTreeMap<String, String>,
    ) -> ArchiveResult<StoreCredentials> {
        let (mut values, place) = match (&address.kind, &address.credentials) {
            (StoreKind::Directory(_), _) | (_, CredentialSource::Instance) => {
                return Ok(StoreCredentials::default());
            }
            (_, CredentialSource::Environment) => (environment.clone(), "the environment".to_owned()),
            (_, CredentialSource::File(path)) => {
                let place = path.display().to_string();
                (assignments(&text_of(path, &place)?), place)
            }
        };
        if let Some(path) = values.get(GOOGLE_FILE).filter(|_| address.kind == StoreKind::Google) {
            values.insert(GOOGLE_KEY.to_owned(), text_of(Path::new(path), GOOGLE_FILE)?);
        }
        let known = [AWS_KEY, AWS_SECRET, AWS_TOKEN, AZURE_KEY, AZURE_SAS, GOOGLE_KEY].into_iter();
        let found = known.filter_map(|name| Some((name, values.get(name)?.trim().to_owned())));
        let found = StoreCredentials(found.filter(|(_, value)| !value.is_empty()).collect());
        // They go into headers, and the client panics at what cannot.
        let is_odd = |value: &str| !value.bytes().all(|byte| byte.is_ascii_graphic());
        if let Some((name, _)) = found.0.iter().find(|(name, value)| **name != GOOGLE_KEY && is_odd(value)) {
            return Err(ArchiveError::Credentials(format!(
                "{name} in {place} has a space or an unusual character"
            )));
        }
        let has = |name| found.get(name).is_some();
        let lacks = match address.kind {
            StoreKind::S3 if !has(AWS_KEY) || !has(AWS_SECRET) => format!("{AWS_KEY} and {AWS_SECRET}"),
            StoreKind::Azure if !has(AZURE_KEY) && !has(AZURE_SAS) => format!("{AZURE_KEY} or {AZURE_SAS}"),
            StoreKind::Google if !has(GOOGLE_KEY) => {
                format!("a service account's JSON key, or {GOOGLE_FILE}")
            }
            _ => return Ok(found),
        };
        Err(ArchiveError::Credentials(format!(
            "{place} must hold {lacks}; for the machine's own, say credentials=instance"
        )))
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// A store that refuses a signature may quote the request, with its token.
    pub fn hidden_in(&self, message: String) -> String {
        let signature = self.get(AZURE_SAS).and_then(|token| token.split_once("sig=")?.1.split('&').next());
        let secrets =
            self.0.values().map(String::as_str).chain(signature).filter(|secret| !secret.is_empty());
        secrets.fold(message, |message, secret| message.replace(secret, "(hidden)"))
    }
}

/// Errors name `place`, because a variable may hold the key in place of its path.
fn text_of(path: &Path, place: &str) -> ArchiveResult<String> {
    let refusal = |why: String| ArchiveError::Credentials(format!("{place}: {why}"));
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(FILE_LIMIT_BYTES).read_to_end(&mut bytes));
    read.map_err(|error| refusal(error.to_string()))?;
    let text = String::from_utf8_lossy(&bytes);
    if text.contains('\0') {
        return Err(refusal("it is not UTF-8 text; save it as such".to_owned()));
    }
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// Reads a shell's assignments, the default profile of AWS's credentials file, or Google's JSON key.
fn assignments(text: &str) -> BTreeMap<String, String> {
    if text.trim_start().starts_with('{') {
        return [(GOOGLE_KEY.to_owned(), text.to_owned())].into();
    }
    let (mut values, mut is_default) = (BTreeMap::new(), true);
    for line in text.split(['\r', '\n']).map(str::trim) {
        if let Some(profile) = line.strip_prefix('[').and_then(|rest| rest.split(']').next()) {
            is_default = profile.trim().eq_ignore_ascii_case("default");
        } else if let Some((name, value)) = line.split_once('=').filter(|_| is_default) {
            let name = name.trim_start_matches("export ").trim().to_ascii_uppercase();
            // No key holds a space, so what follows one is a comment.
            let value = value.split_whitespace().next().unwrap_or_default().trim_matches(['"', '\'']);
            values.insert(name, value.to_owned());
        }
    }
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(address: &str, file: &[u8]) -> ArchiveResult<StoreCredentials> {
        let path = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&path, file).unwrap();
        StoreCredentials::read(
            &format!("{address}?credentials={}", path.path().display()).parse()?,
            &BTreeMap::new(),
        )
    }

    #[test]
    fn files_are_read_as_people_save_them() {
        for text in [
            "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=a/b=",
            "\u{feff}export AWS_ACCESS_KEY_ID=\"id\" # ours\r\n export AWS_SECRET_ACCESS_KEY='a/b='\r\n#AWS_ACCESS_KEY_ID=old",
            "[default]\naws_access_key_id = id\naws_secret_access_key = a/b=\n[other]\naws_access_key_id = no",
        ] {
            let found = read("s3://b", text.as_bytes()).unwrap();
            assert_eq!(
                [AWS_KEY, AWS_SECRET].map(|name| found.get(name)),
                [Some("id"), Some("a/b=")],
                "{text}"
            );
            assert_eq!(found.hidden_in("signed with a/b=".to_owned()), "signed with (hidden)");
        }
        assert!(read("s3://b", b"\xFF\xFEA\0W\0").is_err_and(|error| error.to_string().contains("UTF-8")));
    }

    #[test]
    fn mishaps_in_the_environment_are_mended_or_named_without_the_value() {
        let read = |address: &str, values: &[(&str, &str)]| {
            let values = values.iter().map(|(name, value)| (name.to_string(), value.to_string()));
            StoreCredentials::read(&address.parse()?, &values.collect())
        };
        assert_eq!(read("s3://b", &[(AWS_KEY, "id\n"), (AWS_SECRET, "x")]).unwrap().get(AWS_KEY), Some("id"));
        for (address, name) in [("s3://b", AWS_KEY), ("gs://b", GOOGLE_FILE)] {
            let refusal =
                read(address, &[(name, "{\nhunter2}"), (AWS_SECRET, "x")]).map(drop).unwrap_err().to_string();
            assert!(refusal.contains(name) && !refusal.contains("hunter2"), "{refusal}");
        }
    }

    #[test]
    fn without_keys_no_client_is_built() {
        for address in ["s3://b", "az://b", "gs://b"] {
            assert!(matches!(
                read(address, b"AWS_ACCESS_KEY_ID=id\nAZURE_STORAGE_KEY="),
                Err(ArchiveError::Credentials(_))
            ));
            assert!(StoreCredentials::read(&address.parse().unwrap(), &BTreeMap::new()).is_err());
        }
    }
}
