//! Tries a login's hosts, their addresses, and TLS or none, in libpq's order.

use super::authentication::authenticate;
use super::settings::{LoginSettings, ServerHost};
use super::tls;
use super::wire::{ACCEPTED, MAX_MESSAGE_BYTES, ServerIo, ServerRefusal, ServerStream, receive, send};
use anyhow::{Context, anyhow, bail, ensure};
use futures::future::LocalBoxFuture;
use quorate_pg_wire::{message, startup_message};
use quorate_reconfig_agent::instance::OsUser;
use socket2::{SockRef, TcpKeepalive};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::{TcpStream, UnixStream, lookup_host};

/// A session that is ready for its first query.
pub struct OpenConnection {
    pub stream: ServerStream,
    /// The server's messages from `AuthenticationOk` to `ReadyForQuery`.
    pub greeting: Vec<u8>,
}

struct Attempt<'a> {
    settings: &'a LoginSettings,
    host: &'a ServerHost,
    /// A value of `target_session_attrs`.
    wanted: &'a str,
}

fn sqlstate(error: &anyhow::Error) -> Option<&str> {
    error.downcast_ref::<ServerRefusal>().map(|refusal| refusal.code.as_str())
}

pub fn connect(settings: &LoginSettings) -> LocalBoxFuture<'_, anyhow::Result<OpenConnection>> {
    Box::pin(async move {
        let wanted = match settings.get("target_session_attrs").unwrap_or("any") {
            "prefer-standby" => match connect_to_kind(settings, "standby").await {
                Ok(connection) => return Ok(connection),
                Err(_) => "any",
            },
            wanted => wanted,
        };
        connect_to_kind(settings, wanted).await
    })
}

async fn connect_to_kind(settings: &LoginSettings, wanted: &str) -> anyhow::Result<OpenConnection> {
    let mut errors = Vec::new();
    for host in &settings.hosts()? {
        let attempt = Attempt { settings, host, wanted };
        let error = match attempt.run().await {
            Ok(connection) => return Ok(connection),
            Err(error) => error,
        };
        errors.push(format!("{}, port {}: {error:#}", host.name, host.port));
        // A refusal is final, unless the server is starting or stopping.
        if sqlstate(&error).is_some_and(|code| code != "57P03") {
            break;
        }
    }
    bail!("cannot connect to {}", errors.join("; nor to "))
}

impl Attempt<'_> {
    fn seconds(&self, name: &str) -> anyhow::Result<Option<Duration>> {
        Ok(self.settings.positive_number(name)?.map(|seconds| Duration::from_secs(seconds.into())))
    }

    async fn run(&self) -> anyhow::Result<OpenConnection> {
        let ServerHost { name, address, port } = self.host;
        let limit = self.seconds("connect_timeout")?.unwrap_or(Duration::MAX);
        if address.is_none() && name.starts_with(['/', '@']) {
            return tokio::time::timeout(limit, self.by_socket()).await.context("no answer")?;
        }
        let mut last = anyhow!("the name has no address");
        for address in lookup_host((address.as_deref().unwrap_or(name), *port)).await? {
            last = match tokio::time::timeout(limit, self.by_tcp(address)).await {
                Ok(Err(error)) if error.is::<std::io::Error>() => error,
                Ok(outcome) => return outcome,
                Err(_) => anyhow!("no answer"),
            };
        }
        Err(last)
    }

    async fn by_socket(&self) -> anyhow::Result<OpenConnection> {
        let ServerHost { name, port, .. } = self.host;
        let directory = name.strip_prefix('@').map_or(name.clone(), |rest| format!("\0{rest}"));
        let stream = UnixStream::connect(format!("{directory}/.s.PGSQL.{port}")).await?;
        if let Some(wanted) = self.settings.get("requirepeer") {
            let found = OsUser::name_of(stream.peer_cred()?.uid());
            ensure!(found.as_deref() == Some(wanted), "the server does not run as {wanted}");
        }
        self.log_in(Box::new(stream), None).await
    }

    async fn by_tcp(&self, address: SocketAddr) -> anyhow::Result<OpenConnection> {
        let mode = self.settings.get("sslmode").unwrap_or("prefer");
        let may_be_plain = ["disable", "allow", "prefer"].contains(&mode);
        let is_direct = self.settings.get("sslnegotiation") == Some("direct");
        ensure!(!(is_direct && may_be_plain), "sslnegotiation=direct needs sslmode=require or stricter");
        let mut stream = self.open(address).await?;
        let asks_for_tls = !["disable", "allow"].contains(&mode);
        let uses_tls = is_direct || asks_for_tls && tls::is_offered(&mut stream).await?;
        ensure!(uses_tls || may_be_plain, "the server does not offer TLS");
        let first = match self.log_in_over(stream, uses_tls).await {
            Ok(connection) => return Ok(connection),
            Err(error) => error,
        };
        let has_other_way = mode == "allow" || mode == "prefer" && uses_tls;
        if !has_other_way || sqlstate(&first).is_some_and(|code| !code.starts_with("28")) {
            return Err(first);
        }
        let mut stream = self.open(address).await?;
        if !uses_tls && !tls::is_offered(&mut stream).await? {
            return Err(first);
        }
        self.log_in_over(stream, !uses_tls).await.map_err(|second| match second.to_string() {
            text if text == first.to_string() => second,
            _ => second.context(format!("{first:#}; and {} TLS", if uses_tls { "without" } else { "with" })),
        })
    }

    async fn open(&self, address: SocketAddr) -> anyhow::Result<TcpStream> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let mut keepalive = TcpKeepalive::new();
        if let Some(idle) = self.seconds("keepalives_idle")? {
            keepalive = keepalive.with_time(idle);
        }
        if let Some(interval) = self.seconds("keepalives_interval")? {
            keepalive = keepalive.with_interval(interval);
        }
        if let Some(count) = self.settings.positive_number("keepalives_count")? {
            keepalive = keepalive.with_retries(count);
        }
        if self.settings.get("keepalives") != Some("0") {
            SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
        }
        if let Some(limit_ms) = self.settings.positive_number("tcp_user_timeout")? {
            SockRef::from(&stream).set_tcp_user_timeout(Some(Duration::from_millis(limit_ms.into())))?;
        }
        Ok(stream)
    }

    async fn log_in_over(&self, stream: TcpStream, uses_tls: bool) -> anyhow::Result<OpenConnection> {
        if !uses_tls {
            return self.log_in(Box::new(stream), None).await;
        }
        let stream = tls::encrypt(stream, self.settings, &self.host.name).await?;
        let chain = stream.get_ref().1.peer_certificates();
        let end_point = chain.and_then(|chain| quorate_proxy::end_point(chain.first()?));
        self.log_in(Box::new(stream), end_point).await
    }

    async fn log_in(
        &self,
        mut stream: ServerStream,
        end_point: Option<Vec<u8>>,
    ) -> anyhow::Result<OpenConnection> {
        let names = ["user", "options", "application_name", "client_encoding", "replication"];
        let given = names.into_iter().filter_map(|name| Some((name, self.settings.get(name)?)));
        let database = self.settings.get("dbname").map(|name| ("database", name));
        let startup = startup_message(given.chain(database))?;
        send(&mut stream, &startup).await?;
        authenticate(&mut stream, self.settings, self.host, end_point).await?;
        let mut greeting = message(b'R', &ACCEPTED.to_be_bytes());
        loop {
            let (kind, body) = receive(&mut stream).await?;
            greeting.extend(message(kind, &body));
            ensure!(greeting.len() <= MAX_MESSAGE_BYTES, "the server's greeting is too long");
            if kind == b'Z' {
                break;
            }
        }
        ensure!(is_of_kind(&mut stream, self.wanted).await?, "the server is not {}", self.wanted);
        Ok(OpenConnection { stream, greeting })
    }
}

async fn is_of_kind(stream: &mut dyn ServerIo, wanted: &str) -> anyhow::Result<bool> {
    let (query, answer) = match wanted {
        "read-write" => ("SHOW transaction_read_only\0", "off"),
        "read-only" => ("SHOW transaction_read_only\0", "on"),
        "primary" => ("SELECT pg_catalog.pg_is_in_recovery()\0", "f"),
        "standby" => ("SELECT pg_catalog.pg_is_in_recovery()\0", "t"),
        _ => return Ok(true),
    };
    send(stream, &message(b'Q', query.as_bytes())).await?;
    let mut matches = false;
    loop {
        match receive(stream).await? {
            (b'D', row) => matches = row.ends_with(answer.as_bytes()),
            (b'Z', _) => return Ok(matches),
            _ => {}
        }
    }
}
