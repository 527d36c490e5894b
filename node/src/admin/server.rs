//! The admin port's listener, with its connection limit and login timeout.

use super::auth::AdminLogin;
use super::context::AdminContext;
use super::session::Handlers;
use pgwire::api::ConnectionManager;
use pgwire::tokio::{process_socket, process_socket_unix};
use quorate_proxy::ClientTls;
use socket2::{SockRef, TcpKeepalive};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{Semaphore, watch};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

/// Connections served at a time.
pub const MAX_CONNECTIONS: usize = 64;
/// Excess connections that receive an error at a time. Further ones are closed silently.
pub const MAX_REFUSALS: usize = 16;
pub const LOGIN_LIMIT: Duration = Duration::from_secs(10);
/// Idle time before the first TCP keepalive.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(60);
/// Between a failed accept and the next.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub struct AdminServer {
    context: Arc<dyn AdminContext>,
    operator: Arc<AdminLogin>,
    tls: Option<Arc<ClientTls>>,
    connections: Arc<ConnectionManager>,
    permits: Arc<Semaphore>,
    local_permits: Arc<Semaphore>,
    refusals: Arc<Semaphore>,
}

impl AdminServer {
    /// With `tls`, TLS is offered but not required.
    pub fn new(
        context: Arc<dyn AdminContext>,
        operator: AdminLogin,
        tls: Option<Arc<ClientTls>>,
    ) -> Arc<Self> {
        Arc::new(AdminServer {
            context,
            operator: Arc::new(operator),
            tls,
            connections: Arc::new(ConnectionManager::new()),
            permits: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
            local_permits: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
            refusals: Arc::new(Semaphore::new(MAX_REFUSALS)),
        })
    }

    /// Serves until `stop`, which also closes all connections.
    pub async fn serve(self: Arc<Self>, listener: TcpListener, stop: CancellationToken) {
        while let Some(accepted) = stop.run_until_cancelled(listener.accept()).await {
            let Some((stream, _)) = or_pause(accepted).await else { continue };
            let _ = SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_AFTER));
            let tls = self.tls.as_ref().map(acceptor);
            let process = |handlers| process_socket(stream, tls, handlers);
            tokio::spawn(stop.clone().run_until_cancelled_owned(self.clone().connection(None, process)));
        }
    }

    /// Like [`AdminServer::serve`], for the [socket](super::socket).
    pub async fn serve_socket(self: Arc<Self>, listener: UnixListener, stop: CancellationToken) {
        while let Some(accepted) = stop.run_until_cancelled(listener.accept()).await {
            let Some((stream, _)) = or_pause(accepted).await else { continue };
            let Ok(caller) = stream.peer_cred() else { continue };
            let user = Some(format!("uid {}", caller.uid()));
            let process = |handlers| process_socket_unix(stream, handlers);
            tokio::spawn(stop.clone().run_until_cancelled_owned(self.clone().connection(user, process)));
        }
    }

    async fn connection<F: Future>(
        self: Arc<Self>,
        local_user: Option<String>,
        process: impl FnOnce(Handlers) -> F,
    ) {
        // The socket has its own places, so that a full port does not lock the machine's operator out.
        let permits = if local_user.is_some() { &self.local_permits } else { &self.permits };
        let (_permit, full) = match permits.clone().try_acquire_owned() {
            Ok(permit) => (permit, false),
            Err(_) => match self.refusals.clone().try_acquire_owned() {
                Ok(permit) => (permit, true),
                Err(_) => return,
            },
        };
        let (authenticated, proved) = watch::channel(false);
        let handlers = Handlers::new(
            self.context.clone(),
            self.operator.clone(),
            self.connections.clone(),
            full,
            local_user,
            authenticated,
        );
        tokio::select! {
            () = login_timeout(proved) => {}
            // An error here means that the connection is lost.
            _ = process(handlers) => {}
        }
    }
}

async fn or_pause<T>(accepted: std::io::Result<T>) -> Option<T> {
    if let Err(error) = &accepted {
        tracing::warn!(%error, "the admin port could not accept a connection");
        tokio::time::sleep(ACCEPT_PAUSE).await;
    }
    accepted.ok()
}

/// Built per connection, because the certificate may have been renewed.
fn acceptor(tls: &Arc<ClientTls>) -> TlsAcceptor {
    TlsAcceptor::from(tls.config())
}

/// Completes only if the client has not logged in within the limit.
async fn login_timeout(mut proved: watch::Receiver<bool>) {
    let in_time = matches!(tokio::time::timeout(LOGIN_LIMIT, proved.wait_for(|p| *p)).await, Ok(Ok(_)));
    if in_time {
        std::future::pending::<()>().await;
    }
}
