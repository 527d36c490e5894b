//! Checks a password by SCRAM, with channel binding if both sides support it, and slows those who guess.

use super::Door;
use super::visitor::{LoginFailure, Visitor};
use crate::codec::header::c_string;
use crate::codec::reply::authentication;
use crate::config::MAX_SASL_BYTES;
use crate::pipe::stream::Stream;
use crate::scram::{ChannelBindingMode, Exchange, MECHANISM, MECHANISM_PLUS, ScramError, ScramVerifier};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::FutureExt;
use futures::future::BoxFuture;
use metrics::counter;
use quorate_clock::boot_now;
use quorate_model::{ServerId, SqlError, TlsRule};
use quorate_pg_wire::{read_body, read_header};
use quorate_throttle::{LoginAttempt, LoginPace};
use quorate_transport::places::origin;
use std::net::IpAddr;
use std::time::Duration;
use tokio::io::AsyncWriteExt;

/// Passwords that were checked at the `port` client or admin, by `result`: ok, failed, or refused for too many failures.
pub const LOGINS: &str = "quorate_logins_total";

/// Bytes of the server's nonce, before base64; as PostgreSQL.
const NONCE_BYTES: usize = 18;

const SASL: u32 = 10;
const SASL_CONTINUE: u32 = 11;
const SASL_FINAL: u32 = 12;

/// Who a visitor says that it is.
pub struct Claim<'a> {
    /// `None` at the admin port.
    pub server: Option<ServerId>,
    pub role: &'a str,
    /// A mock for a role that does not exist, so that it fails like a wrong password.
    pub verifier: ScramVerifier,
    pub rule: TlsRule,
}

impl Door {
    /// Ends before AuthenticationOk.
    pub fn check_password<'a>(
        &'a self,
        client: &'a mut Stream,
        visitor: &'a Visitor,
        claim: Claim<'a>,
    ) -> BoxFuture<'a, Result<(), LoginFailure>> {
        Box::pin(async move {
            let Claim { server, role, verifier, rule } = claim;
            let proof = visitor
                .in_time(exchange(client, verifier, visitor.channel.end_point.as_deref(), rule))
                .await?;
            let role = role.chars().take(quorate_model::map::MAX_NAME).collect::<String>();
            let pause = self.record_login(visitor.ip(), server, &role, proof.is_some())?;
            if !pause.is_zero() {
                visitor.while_placed(tokio::time::sleep(pause).map(Ok)).await?;
            }
            let Some(proof) = proof else {
                let error =
                    SqlError::wrong_password(format!("password authentication failed for user \"{role}\""))
                        .fatal();
                let hint = server.map(
                    |_| "Check the user name, the password, and that the database is of the user's logical server.",
                );
                return Err(SqlError { hint: hint.map(str::to_owned), ..error }.into());
            };
            visitor.while_placed(ask(client, SASL_FINAL, proof.as_bytes())).await
        })
    }

    /// Counts an attempt, and returns the pause before its answer.
    pub fn record_login(
        &self,
        address: Option<IpAddr>,
        server: Option<ServerId>,
        role: &str,
        is_right: bool,
    ) -> Result<Duration, SqlError> {
        let attempt = LoginAttempt { address: address.map(origin), server, role: role.to_owned() };
        let pace = self.failures.lock().judge(attempt, is_right, Duration::from_nanos(boot_now()));
        let result = match (pace, is_right) {
            (LoginPace::Refuse, _) => "refused",
            (_, false) => "failed",
            (_, true) => "ok",
        };
        counter!(LOGINS, "port" => self.port, "result" => result).increment(1);
        if result != "ok" {
            self.has_failures.notify_one();
        }
        let LoginPace::After(pause) = pace else {
            let error = SqlError::limit_reached(format!(
                "too many logins as \"{role}\" have failed from this address"
            ))
            .fatal();
            return Err(
                error.hint("Stop the clients there that have a wrong password, and retry after 10 seconds.")
            );
        };
        Ok(pause)
    }
}

/// The server's proof, if the password is right.
async fn exchange(
    client: &mut Stream,
    verifier: ScramVerifier,
    end_point: Option<&[u8]>,
    rule: TlsRule,
) -> Result<Option<String>, LoginFailure> {
    let fail = |error: ScramError| match error {
        ScramError::Downgraded | ScramError::OtherChannel => SqlError::login_refused(error.to_string())
            .fatal()
            .detail("The client saw a different certificate than this server presented.")
            .hint("Check whether a proxy or an attacker intercepts TLS between them."),
        other => SqlError::protocol_violation(other.to_string()).fatal(),
    };
    let mut mechanisms = Vec::with_capacity(64);
    if end_point.is_some() {
        mechanisms.extend_from_slice(MECHANISM_PLUS);
        mechanisms.push(0);
    }
    mechanisms.extend_from_slice(MECHANISM);
    mechanisms.extend_from_slice(&[0, 0]);
    ask(client, SASL, &mechanisms).await?;
    let first = password_message(client).await?;
    let malformed = || SqlError::protocol_violation("malformed SCRAM message").fatal();
    let (mechanism, rest) = c_string(&first).ok_or_else(malformed)?;
    let channel = match end_point {
        Some(end_point) if mechanism == MECHANISM_PLUS => ChannelBindingMode::Bound(end_point),
        _ if mechanism != MECHANISM => {
            return Err(SqlError::protocol_violation(
                "client selected an invalid SASL authentication mechanism",
            )
            .fatal()
            .into());
        }
        _ if rule == TlsRule::Bound => {
            let error = SqlError::login_refused("channel binding is required")
                .fatal()
                .detail("The rule in force is tls = 'bound'.");
            return Err(error
                .hint("Connect with channel_binding=require. The server needs an RSA or ECDSA certificate.")
                .into());
        }
        None => ChannelBindingMode::Unbound,
        Some(_) => ChannelBindingMode::Declined,
    };
    let (length, message) = rest.split_first_chunk::<4>().ok_or_else(malformed)?;
    if u32::from_be_bytes(*length) as usize != message.len() {
        return Err(malformed().into());
    }
    let nonce = STANDARD.encode(rand::random::<[u8; NONCE_BYTES]>());
    let (exchange, answer) = Exchange::begin(verifier, message, &nonce, channel).map_err(fail)?;
    ask(client, SASL_CONTINUE, answer.as_bytes()).await?;
    match exchange.finish(&password_message(client).await?) {
        Ok(proof) => Ok(Some(proof)),
        Err(ScramError::WrongPassword) => Ok(None),
        Err(error) => Err(fail(error).into()),
    }
}

async fn ask(client: &mut Stream, kind: u32, body: &[u8]) -> Result<(), LoginFailure> {
    let mut out = Vec::with_capacity(128);
    authentication(&mut out, kind, body);
    client.write_all(&out).await?;
    Ok(client.flush().await?)
}

/// Reads one message `p`, and nothing beyond it.
async fn password_message(client: &mut Stream) -> Result<Vec<u8>, LoginFailure> {
    match read_header(client, MAX_SASL_BYTES).await {
        Ok(header) if header.kind == b'p' => Ok(read_body(client, header.body_bytes).await?),
        Err(error) if error.kind() != std::io::ErrorKind::InvalidData => Err(error.into()),
        _ => Err(SqlError::protocol_violation("expected SASL response").fatal().into()),
    }
}
