//! Answers a server's request for a password.

use super::kerberos::{self, GSS, SSPI};
use super::settings::{LoginSettings, ServerHost};
use super::wire::{ACCEPTED, ServerIo, read_request, send};
use crate::failure::hinted;
use anyhow::{bail, ensure};
use bytes::BytesMut;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{
    ChannelBinding, SCRAM_SHA_256, SCRAM_SHA_256_PLUS, ScramSha256,
};
use postgres_protocol::message::frontend;
use quorate_pg_wire::message;

pub const CLEARTEXT: u32 = 3;
const MD5: u32 = 5;
const SASL: u32 = 10;
const SASL_CONTINUE: u32 = 11;
const SASL_FINAL: u32 = 12;
const METHODS: [&str; 7] = ["none", "password", "md5", "scram-sha-256", "gss", "sspi", "oauth"];

async fn expect(stream: &mut dyn ServerIo, wanted: u32) -> anyhow::Result<Vec<u8>> {
    let (code, data) = read_request(stream).await?;
    ensure!(code == wanted, "the server has left out a step of the authentication");
    Ok(data)
}

/// `rule` is the value of `require_auth`. A rule that is not valid allows nothing.
fn allows(rule: &str, method: &str) -> bool {
    let is_negated = rule.starts_with('!');
    let names =
        Vec::from_iter(rule.split(',').map(|one| one.strip_prefix(if is_negated { "!" } else { "" })));
    names.iter().all(|name| name.is_some_and(|name| METHODS.contains(&name)))
        && names.contains(&Some(method)) != is_negated
}

/// `end_point` is the hash of the server's certificate.
pub async fn authenticate(
    stream: &mut dyn ServerIo,
    settings: &LoginSettings,
    host: &ServerHost,
    end_point: Option<Vec<u8>>,
) -> anyhow::Result<()> {
    let (code, data) = read_request(stream).await?;
    let offers = |name: &str| code == SASL && data.split(|byte| *byte == 0).any(|one| one == name.as_bytes());
    let method = match code {
        ACCEPTED => "none",
        CLEARTEXT => "password",
        MD5 => "md5",
        GSS => "gss",
        SSPI => "sspi",
        _ if offers(SCRAM_SHA_256) || offers(SCRAM_SHA_256_PLUS) => "scram-sha-256",
        _ => bail!(hinted(
            "the server asks for OAuth or another method that is not supported",
            "have its pg_hba.conf admit this \
             login by a password or a certificate"
        )),
    };
    ensure!(
        settings.get("require_auth").is_none_or(|rule| allows(rule, method)),
        "require_auth does not allow the server's method, {method}"
    );
    let rule = settings.get("channel_binding");
    let (mechanism, binding) = match end_point.filter(|_| rule != Some("disable")) {
        Some(hash) if offers(SCRAM_SHA_256_PLUS) => {
            (SCRAM_SHA_256_PLUS, ChannelBinding::tls_server_end_point(hash))
        }
        _ if rule == Some("require") => bail!("the server does not offer channel binding"),
        Some(_) => (SCRAM_SHA_256, ChannelBinding::unrequested()),
        None => (SCRAM_SHA_256, ChannelBinding::unsupported()),
    };
    if code == ACCEPTED {
        return Ok(());
    }
    if code == GSS || code == SSPI {
        return Box::pin(kerberos::log_in(stream, settings, &host.name)).await;
    }
    let mut password = settings.password_for(host)?;
    if code == SASL {
        let mut scram = ScramSha256::new(password.as_bytes(), binding);
        let mut first = BytesMut::new();
        frontend::sasl_initial_response(mechanism, scram.message(), &mut first)?;
        send(stream, &first).await?;
        scram.update(&expect(stream, SASL_CONTINUE).await?)?;
        send(stream, &message(b'p', scram.message())).await?;
        scram.finish(&expect(stream, SASL_FINAL).await?)?;
    } else {
        if code == MD5 {
            let user = settings.get("user").unwrap_or_default();
            password = md5_hash(user.as_bytes(), password.as_bytes(), data.as_slice().try_into()?);
        }
        send(stream, &message(b'p', format!("{password}\0").as_bytes())).await?;
    }
    expect(stream, ACCEPTED).await.map(drop)
}
