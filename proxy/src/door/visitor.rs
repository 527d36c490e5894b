//! A connection that has not logged in yet.

use quorate_model::{SqlError, TlsRule};
use quorate_transport::places::Place;
use rustls::pki_types::CertificateDer;
use std::net::{IpAddr, SocketAddr};
use tokio::time::Instant;

/// Holds its place until it is dropped.
pub struct Visitor {
    /// As its balancer tells it, if it has one.
    pub address: Option<SocketAddr>,
    /// No part of its way here crossed a network.
    pub(super) is_loopback: bool,
    pub(crate) channel: ClientChannel,
    pub(super) place: Place,
    pub(crate) deadline: Instant,
}

/// TLS properties of a client connection.
#[derive(Debug, Default)]
pub struct ClientChannel {
    pub encrypted: bool,
    /// Channel binding data.
    pub end_point: Option<Vec<u8>>,
    /// The host name that the client asked for.
    pub host: Option<String>,
    /// The client's chain, leaf first. Possession of the key is proven; the chain is not verified yet.
    pub certificates: Vec<CertificateDer<'static>>,
}

/// The ErrorResponse that ends a login. Empty if the client has left.
#[derive(Debug)]
pub struct LoginFailure(pub Vec<u8>);

impl From<SqlError> for LoginFailure {
    fn from(reply: SqlError) -> Self {
        LoginFailure(reply.fatal().bytes())
    }
}

impl From<std::io::Error> for LoginFailure {
    fn from(_: std::io::Error) -> Self {
        LoginFailure(Vec::new())
    }
}

pub(super) fn crowded() -> LoginFailure {
    let error = SqlError::too_many_connections("too many clients are logging in to this node").fatal();
    error.hint("Retry after 10 seconds, or at another node.").into()
}

impl Visitor {
    pub fn ip(&self) -> Option<IpAddr> {
        self.address.map(|address| address.ip().to_canonical())
    }

    pub fn is_encrypted(&self) -> bool {
        self.channel.encrypted
    }

    pub fn check_tls(&self, rule: TlsRule) -> Result<(), SqlError> {
        if self.channel.encrypted || rule.admits_plaintext(self.is_loopback) {
            return Ok(());
        }
        Err(SqlError::login_refused("this connection is not encrypted, and TLS is required")
            .fatal()
            .detail(format!("The rule in force is tls = '{}'.", rule.name()))
            .hint("Connect with sslmode=require, or better verify-full."))
    }

    /// Runs a step for as long as the visitor keeps its place.
    pub async fn while_placed<T>(
        &self,
        step: impl Future<Output = Result<T, LoginFailure>>,
    ) -> Result<T, LoginFailure> {
        self.place.lost.run_until_cancelled(step).await.unwrap_or_else(|| Err(crowded()))
    }

    /// The same for a step that waits for the client, and so counts against the deadline.
    pub async fn in_time<T>(
        &self,
        step: impl Future<Output = Result<T, LoginFailure>>,
    ) -> Result<T, LoginFailure> {
        let outcome = tokio::time::timeout_at(self.deadline, self.while_placed(step)).await;
        outcome
            .unwrap_or_else(|_| Err(SqlError::protocol_violation("the login took too long").fatal().into()))
    }
}
