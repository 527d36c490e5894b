//! The entry node's part of a logical replication connection.

use super::LoginResult;
use super::context::ProxyContext;
use super::primary_watcher::PrimaryWatcher;
use crate::relay::Relay;
use crate::replication::{ConsumerRelay, ReplicationStart, primary_changed};
use crate::route::Target;
use crate::rpc::MayStream;
use crate::sql::server::{RewriteContext, rewrite};
use quorate_model::SqlError;
use quorate_model::slots::RESERVED_SENDERS;
use tokio::time::Instant;

/// Waits until the primary has the consumers' slots.
pub async fn wait_for_slots(shared: &ProxyContext, target: &Target, until: Instant) -> Result<(), SqlError> {
    let map = shared.map.borrow().clone();
    let database = map.databases.get(&target.database);
    if let Some(database) = database.filter(|database| !map.is_logical(database)) {
        return Err(SqlError::not_supported(format!(
            "logical replication is off for database \"{}\"",
            target.name
        ))
        .fatal()
        .hint(format!(
            "Run ALTER DATABASE {} SET logical = 'on' on the admin port.",
            map.full_name(database)
        )));
    }
    let read = |has_room| match has_room {
        true => Some(Ok(())),
        false => {
            Some(Err(SqlError::too_many_connections("the database has too many replication connections")
                .fatal()
                .hint(format!(
                    "An operator can raise max_wal_senders, of which {RESERVED_SENDERS} are reserved."
                ))))
        }
    };
    PrimaryWatcher::new(shared, target, until).ask(|_| MayStream { database: target.database }, read).await?
}

/// `relay` has the backend, and the greeting for the client.
pub async fn serve(shared: &ProxyContext, relay: Relay, login: LoginResult) {
    let Relay { client, server: Some(server), handle, up, down, .. } = relay else { return };
    let Target { database, user, name, .. } = login.target.clone();
    let helpers = crate::helpers_of(&shared.map.borrow(), database, &user, true);
    let of_publication = move |text: &[u8]| {
        let (helpers, mark) = (helpers.clone(), rand::random());
        rewrite(
            text,
            &RewriteContext {
                database: &name,
                user: &user,
                lends_roles: false,
                mark,
                node_without: &|_| None,
                helpers,
            },
        )
        .text
    };
    let start = ReplicationStart {
        node: shared.config.node,
        handle: handle.clone(),
        parameters: &login.parameters,
        rewrite: Some(Box::new(of_publication)),
        is_ready: true,
        for_client: down.unsent(),
        from_client: up.unprocessed(),
    };
    let watcher = PrimaryWatcher::new(shared, &login.target, Instant::now());
    // Such a connection also takes SQL, which would run on after its socket has closed.
    let killed = async {
        handle.until_killed().await;
        shared.terminate_backend(&handle).await;
    };
    let interrupted = async {
        tokio::select! {
            () = watcher.moved(login.primary) => primary_changed(),
            () = killed => SqlError::shutdown("terminating connection due to administrator command"),
            () = shared.stop.cancelled() => super::stopping(),
        }
    };
    ConsumerRelay::new(client, *server, start).run(interrupted).await;
    // The client may have left before the termination was sent.
    if handle.is_killed() {
        shared.terminate_backend(&handle).await;
    }
}
