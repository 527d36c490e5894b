//! The admin port's listener, with its connection limit and login timeout.

use super::auth::AdminLogin;
use super::context::AdminContext;
use super::session::Handlers;
use pgwire::api::ConnectionManager;
use pgwire::tokio::process_socket;
use quorate_proxy::ClientTls;
use socket2::{SockRef, TcpKeepalive};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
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
            refusals: Arc::new(Semaphore::new(MAX_REFUSALS)),
        })
    }

    /// Serves until `stop`, which also closes all connections.
    pub async fn serve(self: Arc<Self>, listener: TcpListener, stop: CancellationToken) {
        loop {
            let accepted = tokio::select! {
                () = stop.cancelled() => return,
                accepted = listener.accept() => accepted,
            };
            match accepted {
                Ok((stream, _)) => {
                    tokio::spawn(self.clone().connection(stream, stop.clone()));
                }
                Err(error) => {
                    tracing::warn!(%error, "the admin port could not accept a connection");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn connection(self: Arc<Self>, stream: TcpStream, stop: CancellationToken) {
        let (_permit, full) = match self.permits.clone().try_acquire_owned() {
            Ok(permit) => (permit, false),
            Err(_) => match self.refusals.clone().try_acquire_owned() {
                Ok(permit) => (permit, true),
                Err(_) => return,
            },
        };
        let _ = SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_AFTER));
        let (authenticated, proved) = watch::channel(false);
        let handlers = Handlers::new(
            self.context.clone(),
            self.operator.clone(),
            self.connections.clone(),
            full,
            authenticated,
        );
        tokio::select! {
            () = stop.cancelled() => {}
            () = login_timeout(proved) => {}
            // An error here means that the connection is lost.
            _ = process_socket(stream, self.tls.as_ref().map(acceptor), handlers) => {}
        }
    }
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
