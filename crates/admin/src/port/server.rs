//! The admin port's listeners and its login. The login is the client port's, which buffers next to nothing; pgwire gets
//! only connections that have passed it.

use super::address_rules::check_address;
use super::session::AdminSessions;
use crate::audit;
use crate::auth::{AdminCaller, AdminLogin, HttpCredentials, TOKEN_PREFIX};
use crate::context::AdminContext;
use crate::execute::Executor;
use crate::identity::{DATABASE, PGBOUNCER_DATABASE};
use crate::statements::passwords::MAX_PASSWORD_BYTES;
use futures::future::BoxFuture;
use quorate_model::settings::{ADMIN_ALLOW, Setting};
use quorate_model::{SqlError, TlsRule};
use quorate_proxy::DoorRules;
use quorate_proxy::codec::header::HEADER_BYTES;
use quorate_proxy::codec::reply::field;
use quorate_proxy::codec::startup::Startup;
use quorate_proxy::door::{Claim, Door, LoginFailure, Opening, Visitor};
use quorate_proxy::pipe::stream::Stream;
use quorate_tasks::{Backoff, NextRun, Task, TaskResult, spawn_once, waiting};
use quorate_transport::LocalStream;
use quorate_transport::places::{Party, Place, Places};
use socket2::{SockRef, TcpKeepalive};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// Sessions at a time: of the map's operators, of the file's login, and of the socket, each by themselves.
pub const MAX_CONNECTIONS: usize = 64;
/// Connections that have not logged in yet.
pub const MAX_LOGINS: usize = 256;
const LOGIN_LIMIT: Duration = Duration::from_secs(10);
/// Idle time before the first TCP keepalive.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(60);
/// Between a failed accept and the next.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub struct AdminServer {
    context: Arc<dyn AdminContext>,
    /// With what ends its sessions.
    login: watch::Sender<(AdminLogin, CancellationToken)>,
    sessions: AdminSessions,
    port: Door,
    /// Has its own places, so that a full port does not lock the machine's operator out.
    socket: Door,
    operators: Arc<Places>,
    of_file: Arc<Places>,
    of_socket: Arc<Places>,
    /// Passwords of HTTP requests are hashed one at a time, so that strangers can take one processor at most.
    hashing: Arc<Semaphore>,
}

impl AdminServer {
    pub fn new(context: Arc<dyn AdminContext>, login: AdminLogin, rules: DoorRules) -> Arc<Self> {
        let [operators, of_file, of_socket] = [(); 3].map(|()| Places::for_sessions(MAX_CONNECTIONS));
        let login_limit = rules.login_limit.min(LOGIN_LIMIT);
        Arc::new(AdminServer {
            sessions: AdminSessions::new(Executor::new(context.clone(), login.user.clone())),
            context,
            login: watch::Sender::new((login, CancellationToken::new())),
            port: Door::new("admin", DoorRules { login_limit, ..rules }, MAX_LOGINS),
            socket: Door::new("admin", DoorRules { login_limit, ..DoorRules::default() }, MAX_LOGINS),
            operators,
            of_file,
            of_socket,
            hashing: Arc::new(Semaphore::new(1)),
        })
    }

    pub fn context(&self) -> &dyn AdminContext {
        self.context.as_ref()
    }

    pub fn executor(&self) -> &Executor {
        &self.sessions.executor
    }

    pub fn tls_rule(&self) -> TlsRule {
        let (map, of_node) = (self.context.map(), self.port.rules.tls_rule);
        // A node that has not read the map yet does not know the cluster's rule.
        if map.nodes.is_empty() { of_node.unwrap_or(TlsRule::Remote) } else { map.tls_rule(of_node, None) }
    }

    /// The HTTP port takes no PROXY header, so the address of a load balancer's client is unknown there.
    pub fn check_http_address(&self, rule: &Setting, peer: SocketAddr) -> Result<(), SqlError> {
        let address = Some(peer.ip().to_canonical());
        let is_balancer = self.port.rules.balancers.as_ref().is_some_and(|all| all.admits(address));
        check_address(&self.context.map(), rule, address.filter(|_| !is_balancer))
    }

    /// Its failures count together with those at the port.
    pub async fn log_in_over_http(
        &self,
        address: SocketAddr,
        credentials: HttpCredentials,
    ) -> Result<AdminCaller, SqlError> {
        let map = self.context.map();
        let (caller, is_right, refusal) = match credentials {
            HttpCredentials::Token(token) => {
                let (caller, is_valid) = AdminCaller::of_token(&map, &token, address, self.context.now_ms());
                let refusal =
                    SqlError::wrong_password("this API token is unknown, was dropped or has expired");
                (caller, is_valid, refusal.hint("An admin makes one with CREATE API TOKEN."))
            }
            HttpCredentials::Password { .. } if self.tls_rule() == TlsRule::Bound => {
                return Err(SqlError::login_refused(
                    "the rule tls = 'bound' asks for channel binding, which HTTP lacks",
                )
                .hint("Use an API token, or a node with tls.rule = \"required\" in its file."));
            }
            HttpCredentials::Password { user, password } => {
                // The name is logged, and some clients send a token as one.
                let user = if user.contains(TOKEN_PREFIX) { "…" } else { &user };
                let user = String::from_iter(user.chars().take(quorate_model::map::MAX_NAME));
                let (login, replaced) = self.login.borrow().clone();
                let (caller, verifier) = login.identify(&map, &user, Some(address));
                let turn = self.hashing.clone().acquire_owned().await;
                let check = quorate_tasks::spawn_blocking(move || {
                    let _turn = turn;
                    // The time grows with the length.
                    password.len() <= MAX_PASSWORD_BYTES && verifier.accepts(&password)
                });
                let refusal =
                    SqlError::wrong_password(format!("password authentication failed for user \"{user}\""));
                (AdminCaller { replaced: Some(replaced), ..caller }, check.await.unwrap_or(false), refusal)
            }
        };
        let pause = self.port.record_login(Some(address.ip().to_canonical()), None, &caller.name, is_right);
        let failure = pause.as_ref().err().or((!is_right).then_some(&refusal));
        audit::record_login(self.context(), &caller, "http", failure.map(|error| &*error.code));
        tokio::time::sleep(pause?).await;
        if is_right { Ok(caller) } else { Err(refusal) }
    }

    /// The former login's sessions end.
    pub fn set_login(&self, login: AdminLogin) {
        self.login.send_replace((login, CancellationToken::new())).1.cancel();
    }

    /// Serves until `stop`, which also closes all connections.
    pub fn serve(self: Arc<Self>, listener: TcpListener, stop: CancellationToken) -> BoxFuture<'static, ()> {
        let context = self.context.clone();
        let reporter = self.port.failure_reporter(move || context.map());
        let accepting = accept_task("port", &stop)
            .repeat((self, listener, stop), |(server, listener, stop)| {
                Box::pin(server.accept_tcp(listener, stop))
            });
        Box::pin(async move {
            let _reporter = AbortOnDropHandle::new(reporter.spawn());
            accepting.await
        })
    }

    async fn accept_tcp(self: &Arc<Self>, listener: &TcpListener, stop: &CancellationToken) -> TaskResult {
        if let Some((tcp, peer)) = next_connection(listener.accept()).await? {
            let _ = SockRef::from(&tcp).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_AFTER));
            let _ = tcp.set_nodelay(true);
            let connection = self.clone().connection(tcp.into(), Some(peer), None);
            spawn_once("admin.session", stop.clone().run_until_cancelled_owned(connection));
        }
        Ok(NextRun::Within(Duration::ZERO))
    }

    /// Like [`AdminServer::serve`], for the [socket](super::socket).
    pub fn serve_socket(
        self: Arc<Self>,
        listener: UnixListener,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        accept_task("socket", &stop)
            .repeat((self, listener, stop), |(server, listener, stop)| {
                Box::pin(server.accept_local(listener, stop))
            })
            .into_future()
    }

    async fn accept_local(self: &Arc<Self>, listener: &UnixListener, stop: &CancellationToken) -> TaskResult {
        if let Some((stream, _)) = next_connection(listener.accept()).await?
            && let Ok(caller) = stream.peer_cred()
            && let Ok(stream) = LocalStream::try_from(stream)
        {
            let connection = self.clone().connection(stream.into(), None, Some(caller.uid()));
            spawn_once("admin.session", stop.clone().run_until_cancelled_owned(connection));
        }
        Ok(NextRun::Within(Duration::ZERO))
    }

    /// A `uid` comes from the kernel, and needs no password.
    async fn connection(self: Arc<Self>, stream: Stream, peer: Option<SocketAddr>, uid: Option<u32>) {
        let door = if uid.is_some() { &self.socket } else { &self.port };
        let Some((mut stream, visitor, opening)) = door.greet(stream, peer, || false).await else { return };
        let startup = match opening {
            Opening::Login(startup) => startup,
            Opening::Cancel { pid, secret } => {
                self.sessions.cancel(pid, secret).await;
                return door.turn_away(stream, &[]).await;
            }
        };
        let admitted = self.log_in(&mut stream, &visitor, &startup, uid).await;
        self.audit_login(admitted.as_ref().map(|(caller, _)| caller), &visitor, &startup);
        drop(visitor);
        match admitted {
            Ok((caller, place)) => self.sessions.serve(stream, caller, &startup, place).await,
            Err(LoginFailure(error)) => door.turn_away(stream, &error).await,
        }
    }

    fn audit_login(
        &self,
        admitted: Result<&AdminCaller, &LoginFailure>,
        visitor: &Visitor,
        startup: &Startup,
    ) {
        let port = if visitor.address.is_some() { "admin" } else { "socket" };
        match admitted {
            Ok(caller) => audit::record_login(self.context(), caller, port, None),
            Err(LoginFailure(error)) => {
                // There is no error if the client has left, as psql does to ask for a password.
                let Some(code) = error.get(HEADER_BYTES..).and_then(|body| field(body, b'C')) else { return };
                let claimed =
                    AdminCaller { address: visitor.address, ..AdminCaller::trusted(startup.user.clone()) };
                audit::record_login(self.context(), &claimed, port, Some(&*String::from_utf8_lossy(code)));
            }
        }
    }

    async fn log_in(
        &self,
        stream: &mut Stream,
        visitor: &Visitor,
        startup: &Startup,
        uid: Option<u32>,
    ) -> Result<(AdminCaller, Place), LoginFailure> {
        if startup.database != DATABASE && startup.database != PGBOUNCER_DATABASE {
            let error =
                SqlError::unknown_database(format!("database \"{}\" does not exist", startup.database))
                    .fatal();
            let hint = format!(
                "The admin port has the databases \"{DATABASE}\" and \"{PGBOUNCER_DATABASE}\". Tenants' databases are reached at the client port."
            );
            return Err(error.hint(hint).into());
        }
        let (caller, places) = match uid {
            Some(uid) => (AdminCaller::trusted(format!("uid {uid}")), &self.of_socket),
            None => {
                let (map, rule) = (self.context.map(), self.tls_rule());
                check_address(&map, &ADMIN_ALLOW, visitor.ip())?;
                visitor.check_tls(rule)?;
                let (login, replaced) = self.login.borrow().clone();
                let (caller, verifier) = login.identify(&map, &startup.user, visitor.address);
                self.port
                    .check_password(
                        stream,
                        visitor,
                        Claim { server: None, role: &startup.user, verifier, rule },
                    )
                    .await?;
                let places = if caller.verifier.is_some() { &self.operators } else { &self.of_file };
                (AdminCaller { replaced: Some(replaced), ..caller }, places)
            }
        };
        let full = || {
            SqlError::too_many_connections("the admin port has too many connections")
                .fatal()
                .hint("Close some, or ask another node.")
        };
        tracing::debug!(user = caller.name, from = caller.client(), "admin connection");
        // All who use the file's login have the same name.
        let is_of_file = uid.is_none() && caller.verifier.is_none();
        let party =
            if is_of_file { Party::at(visitor.ip()) } else { Party::Login(caller.name.as_str().into()) };
        Ok((caller, places.take_for(party, None, tokio::time::Instant::now()).ok_or_else(full)?))
    }
}

fn accept_task(subject: &str, stop: &CancellationToken) -> Task {
    Task::new("admin.accept")
        .subject(subject)
        .woken_by("connection")
        .backoff(Backoff::new(ACCEPT_PAUSE, ACCEPT_PAUSE))
        .until(stop)
}

async fn next_connection<T>(accept: impl Future<Output = std::io::Result<T>>) -> std::io::Result<Option<T>> {
    /// A run ends after this time without a client, so that an old error does not remain the task's last result.
    const IDLE_LIMIT: Duration = Duration::from_secs(60);
    let accepted = waiting("a connection", tokio::time::timeout(IDLE_LIMIT, accept)).await.ok().transpose();
    accepted.inspect_err(|error| tracing::warn!(%error, "the admin port could not accept a connection"))
}
