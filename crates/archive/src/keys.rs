//! A database's `age` keys. Its objects are encrypted to the newest alone, so destroying the keys destroys the archive.
#![expect(
    deprecated,
    reason = "the age of Debian 12 opens no post-quantum keys, and restores must need no other"
)]

use crate::error::{ArchiveError, ArchiveResult};
use age::secrecy::ExposeSecret;
use age::x25519::{Identity, Recipient};
use sha2::{Digest, Sha256};
use std::io::{Read, Write};

/// Oldest first, and never empty. It has no `Debug`, so that it cannot be logged.
#[derive(Clone)]
pub struct Keyring(Vec<Identity>);

impl Keyring {
    pub fn generate() -> Keyring {
        Keyring(vec![Identity::generate()])
    }

    /// The same key at every node that has the secret.
    pub fn derived_from(secret: &[u8; 32]) -> ArchiveResult<Keyring> {
        let key = Sha256::new().chain_update("quorate archive key").chain_update(secret).finalize();
        let text =
            bech32::encode_upper::<bech32::Bech32>(bech32::Hrp::parse_unchecked("age-secret-key-"), &key);
        Keyring::parse(&text.map_err(|error| ArchiveError::BadKey(error.to_string()))?)
    }

    /// Oldest first.
    pub fn derived_from_all<'a>(secrets: impl Iterator<Item = &'a [u8; 32]>) -> ArchiveResult<Keyring> {
        let all = secrets.map(Keyring::derived_from).collect::<ArchiveResult<Vec<_>>>()?;
        let keys =
            Some(Vec::from_iter(all.into_iter().flat_map(|keys| keys.0))).filter(|keys| !keys.is_empty());
        keys.map(Keyring).ok_or_else(|| ArchiveError::BadKey("there is no cluster key".to_owned()))
    }

    /// New objects take a new key, and old ones stay readable. Save the result before it is used.
    pub fn rotated(&self) -> Keyring {
        Keyring(self.0.iter().cloned().chain([Identity::generate()]).collect())
    }

    /// Reads what `age-keygen` writes.
    pub fn parse(text: &str) -> ArchiveResult<Keyring> {
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
        let keys =
            lines.filter(|line| !line.is_empty() && !line.starts_with('#')).map(|line| line.parse().ok());
        let keys = keys.collect::<Option<Vec<Identity>>>().filter(|keys| !keys.is_empty());
        keys.map(Keyring)
            .ok_or(ArchiveError::BadKey("expected lines that begin with AGE-SECRET-KEY-1".to_owned()))
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// The newest key's public half, as `age1…`.
    pub fn recipient(&self) -> String {
        self.newest().to_string()
    }

    fn newest(&self) -> Recipient {
        self.0[self.0.len() - 1].to_public()
    }

    /// What [`Keyring::parse`] reads.
    pub fn secret_text(&self) -> String {
        self.0.iter().map(|key| format!("{}\n", key.to_string().expose_secret())).collect()
    }

    /// These keys in a file that each of `recipients` can open.
    pub fn wrap(&self, recipients: &[String]) -> ArchiveResult<Vec<u8>> {
        let recipients = recipients.iter().map(|text| parse_recipient(text));
        encrypt(&recipients.collect::<ArchiveResult<Vec<_>>>()?, self.secret_text().as_bytes())
    }

    /// The keys in a file of [`Keyring::wrap`]. `object` names it in errors.
    pub fn open(&self, object: &str, wrapped: &[u8]) -> ArchiveResult<Keyring> {
        Keyring::parse(&String::from_utf8_lossy(&self.decrypt(object, wrapped)?))
    }

    pub(crate) fn encrypt(&self, plain: &[u8]) -> ArchiveResult<Vec<u8>> {
        encrypt(&[self.newest()], plain)
    }

    pub(crate) fn decrypt(&self, object: &str, sealed: &[u8]) -> ArchiveResult<Vec<u8>> {
        let keys = self.0.iter().map(|key| key as &dyn age::Identity);
        let mut reader = match age::Decryptor::new_buffered(sealed).and_then(|file| file.decrypt(keys)) {
            Err(age::DecryptError::NoMatchingKeys) => return Err(ArchiveError::NoKey(object.to_owned())),
            opened => opened.map_err(|error| ArchiveError::damaged(object, error))?,
        };
        let mut plain = Vec::with_capacity(sealed.len());
        reader.read_to_end(&mut plain).map_err(|error| ArchiveError::damaged(object, error))?;
        Ok(plain)
    }
}

/// The error does not repeat the text, which may be a secret key given by mistake.
fn parse_recipient(text: &str) -> ArchiveResult<Recipient> {
    let refusal = "a recovery key is given by its whole public half: age1 and 58 more characters; age-keygen -y shows it";
    text.trim().parse().map_err(|_| ArchiveError::BadKey(refusal.to_owned()))
}

/// A public key as `age-keygen -y` writes it.
pub fn public_key(text: &str) -> ArchiveResult<String> {
    parse_recipient(text).map(|recipient| recipient.to_string())
}

fn encrypt(recipients: &[Recipient], plain: &[u8]) -> ArchiveResult<Vec<u8>> {
    let recipients = recipients.iter().map(|recipient| recipient as &dyn age::Recipient);
    let encryptor =
        age::Encryptor::with_recipients(recipients).map_err(|e| ArchiveError::BadKey(e.to_string()))?;
    let write = || {
        let mut writer =
            encryptor.wrap_output(Vec::with_capacity(plain.len() + plain.len() / 1024 + 1024))?;
        writer.write_all(plain)?;
        writer.finish()
    };
    write().map_err(|error| ArchiveError::BadKey(error.to_string()))
}
