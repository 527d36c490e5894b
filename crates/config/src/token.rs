//! The join token: `q1.ADDRESS[,ADDRESS…].AUTHORITY.SECRET`.
//!
//! AUTHORITY is the hash of the public key of the cluster's authority. A joining machine checks the server against it
//! before it sends SECRET. Both are in unpadded URL-safe Base64.
//!
//! A token that pairs two regions begins with `qr1.`, and has the hash of the region's key instead.

use crate::address::{DEFAULT_PEER_PORT, HostPort};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use quorate_model::Command;
use quorate_model::roster::{Fingerprint, TokenRecord};
use quorate_transport::certificate::fingerprint;
use std::time::Duration;

const PREFIX: &str = "q1.";
pub const REGION_PREFIX: &str = "qr1.";
pub const DEFAULT_VALIDITY: &str = "24h";
/// Enough that one still answers when some are lost.
pub const MAX_ADDRESSES: usize = 5;

pub type TokenSecret = [u8; 18];

/// Has neither `Debug` nor `Display`, so that it cannot be logged by accident.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    pub addresses: Vec<HostPort>,
    pub authority: Fingerprint,
    pub secret: TokenSecret,
}

impl JoinToken {
    pub fn generate(addresses: Vec<HostPort>, authority: Fingerprint) -> JoinToken {
        JoinToken { addresses, authority, secret: rand::random() }
    }

    /// Ignores what copying adds: quotes, line breaks, spaces and a byte order mark.
    pub fn parse(text: &str) -> Option<JoinToken> {
        JoinToken::parse_as(PREFIX, text)
    }

    pub fn parse_as(prefix: &str, text: &str) -> Option<JoinToken> {
        let text = text.replace(|c: char| c.is_whitespace() || "\u{feff}'\"".contains(c), "");
        let (rest, secret) = text.strip_prefix(prefix)?.rsplit_once('.')?;
        let (addresses, authority) = rest.rsplit_once('.')?;
        let addresses = addresses.split(',').map(|address| HostPort::parse(address, DEFAULT_PEER_PORT).ok());
        Some(JoinToken {
            addresses: addresses.collect::<Option<_>>()?,
            authority: BASE64.decode(authority).ok()?.try_into().ok()?,
            secret: BASE64.decode(secret).ok()?.try_into().ok()?,
        })
    }

    pub fn reveal(&self) -> String {
        self.reveal_as(PREFIX)
    }

    pub fn reveal_as(&self, prefix: &str) -> String {
        let addresses: Vec<String> = self.addresses.iter().map(HostPort::to_string).collect();
        format!(
            "{prefix}{}.{}.{}",
            addresses.join(","),
            BASE64.encode(self.authority),
            BASE64.encode(self.secret)
        )
    }

    /// What the map keeps of it.
    pub fn hash(&self) -> Fingerprint {
        fingerprint(&self.secret)
    }

    /// The command that makes it valid.
    pub fn record(&self, valid: Option<Duration>, uses: Option<u32>, by: &str, now_ms: u64) -> Command {
        let expires_ms = valid.map(|valid| now_ms.saturating_add(valid.as_millis() as u64));
        let record = TokenRecord { expires_ms, uses_left: uses, created_by: by.to_owned() };
        Command::CreateToken { token: self.hash(), record, now_ms }
    }
}

/// Reads a time such as `24h` or `7 days`. `forever` is `None`.
pub fn parse_validity(text: &str) -> Result<Option<Duration>, String> {
    const LONGEST: Duration = Duration::from_secs(100 * 365 * 24 * 3600);
    let text = text.trim();
    if text.eq_ignore_ascii_case("forever") {
        return Ok(None);
    }
    // In lower case, because "30M" would be months.
    match humantime::parse_duration(&text.to_ascii_lowercase()) {
        Ok(valid) if !valid.is_zero() && valid <= LONGEST => Ok(Some(valid)),
        _ => Err(format!("\"{text}\" is not a time such as 30m, 24h or 7d, nor forever")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn token(authority: Fingerprint) -> JoinToken {
        let addresses = ["192.0.2.1:1", "db.example.org.", "[2001:db8::1]:3"];
        JoinToken::generate(addresses.map(|a| HostPort::parse(a, 2).unwrap()).into(), authority)
    }

    proptest! {
        #[test]
        fn a_token_survives_copying(authority: Fingerprint, at in 0..100usize) {
            let token = token(authority);
            let mut text = token.reveal();
            text.insert_str(at, "\r\n  ");
            let copied = format!("\u{feff}'{text}'\n");
            prop_assert!(JoinToken::parse(&copied) == Some(token));
        }

        #[test]
        fn a_token_that_was_cut_off_is_refused(authority: Fingerprint, missing in 1..100usize) {
            let text = token(authority).reveal();
            prop_assert!(JoinToken::parse(&text[..text.len() - missing]).is_none());
        }

        #[test]
        fn no_text_causes_a_panic(text in "(q1\\.)?\\PC{0,80}") {
            let _ = (JoinToken::parse(&text), parse_validity(&text));
        }
    }

    #[test]
    fn a_validity_has_a_unit() {
        assert_eq!(parse_validity("30M"), Ok(Some(Duration::from_secs(1800))));
        assert_eq!(parse_validity(" Forever"), Ok(None));
        assert!(["24", "0s", "", "999999y"].iter().all(|text| parse_validity(text).is_err()));
    }

    #[test]
    fn recorded_token() {
        let token = JoinToken { secret: [2; 18], ..token([1; 32]) };
        quorate_recorded::records!("token")
            .fixed("token", token.reveal())
            .fixed("hash in the map", token.hash())
            .check();
    }
}
