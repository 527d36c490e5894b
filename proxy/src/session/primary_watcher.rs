//! Waits for a database to have an open primary, and notices when it moves.

use super::context::{NODE_UNREACHABLE, ProxyContext, WaitPermit, WaitQueueFull};
use crate::config::RETRY_PAUSE;
use crate::route::{Primary, PrimaryLocation, Target, is_asleep, locate_primary, phase_of};
use crate::rpc::{ProxyRequest, read_gate_reply};
use crate::session_handle::SessionHandle;
use quorate_model::{DatabaseId, NodeId, PartitionMap, ServerId, SqlError};
use quorate_transport::Request;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// The map may have had no leader.
const WAKE_AGAIN: std::time::Duration = std::time::Duration::from_millis(200);

#[derive(Clone, Debug)]
pub enum AttachError {
    /// A retry may succeed.
    Again(String),
    /// A permanent failure.
    Refused(ClientError),
}

/// The error for a client that gets no backend.
#[derive(Clone, Debug)]
pub enum ClientError {
    Proxy(SqlError),
    /// A fatal ErrorResponse, unchanged.
    Postgres(Vec<u8>),
}

impl ClientError {
    /// The message for a client whose session ends with it.
    pub fn fatal(self) -> Vec<u8> {
        match self {
            ClientError::Proxy(reply) => reply.fatal().bytes(),
            ClientError::Postgres(bytes) => bytes,
        }
    }
}

impl From<SqlError> for ClientError {
    fn from(reply: SqlError) -> Self {
        ClientError::Proxy(reply)
    }
}

pub struct PrimaryWatcher<'a> {
    shared: &'a ProxyContext,
    map: watch::Receiver<Arc<PartitionMap>>,
    database: DatabaseId,
    server: ServerId,
    pub until: Instant,
    held: Option<WaitPermit<'a>>,
    /// It has a place at the door instead of one of the tenant's.
    is_stranger: bool,
    /// False until the client has proved who it is, and while it only listens.
    pub may_wake: bool,
    /// A wake is recorded with its client.
    pub session: Option<&'a SessionHandle>,
    /// Why the last attempt failed.
    why: String,
}

impl<'a> PrimaryWatcher<'a> {
    pub fn new(shared: &'a ProxyContext, target: &Target, until: Instant) -> Self {
        let (database, server) = (target.database, target.server);
        PrimaryWatcher {
            shared,
            map: shared.map.clone(),
            database,
            server,
            until,
            held: None,
            is_stranger: false,
            may_wake: true,
            session: None,
            why: String::new(),
        }
    }

    pub fn for_session(
        shared: &'a ProxyContext,
        session: &'a SessionHandle,
        target: &Target,
        until: Instant,
    ) -> Self {
        let may_wake = session.may_wake();
        let session = Some(session);
        PrimaryWatcher { may_wake, session, ..PrimaryWatcher::new(shared, target, until) }
    }

    pub fn for_stranger(shared: &'a ProxyContext, target: &Target, until: Instant) -> Self {
        PrimaryWatcher { is_stranger: true, may_wake: false, ..PrimaryWatcher::new(shared, target, until) }
    }

    /// Asks the primary's node, wherever that is, until `read` takes the reply.
    pub async fn ask<R: Request<Protocol = ProxyRequest>, T>(
        &mut self,
        question: impl Fn(NodeId) -> R,
        read: impl Fn(R::Reply) -> Option<T>,
    ) -> Result<T, SqlError> {
        loop {
            let primary = self.primary().await?;
            let before =
                PrimaryLocation::At { node: primary.node, replica: primary.replica, epoch: primary.epoch };
            let reply = tokio::select! {
                reply = self.shared.forward(primary.node, question(primary.node).into_message()) => reply,
                () = self.moved(primary) => Err("the primary moved".to_owned()),
            };
            let why = match reply {
                // A new client may reach the owner by its next host.
                Err(why)
                    if self.is_stranger
                        && primary.node == NodeId::OTHER_REGION
                        && self.locate() == before =>
                {
                    self.why = why;
                    return Err(self.too_late());
                }
                reply => match reply.and_then(read_gate_reply::<R>).map(&read) {
                    Ok(Some(answer)) => return Ok(answer),
                    Err(why) => why,
                    Ok(None) => "the primary's node gave no answer".to_owned(),
                },
            };
            self.again(why).await?;
        }
    }

    fn is_surplus(&self) -> bool {
        self.map.borrow().keeps_surplus(self.database)
    }

    fn locate(&mut self) -> PrimaryLocation {
        locate_primary(&self.map.borrow_and_update(), self.database)
    }

    /// Waits until the map knows a primary.
    pub async fn primary(&mut self) -> Result<Primary, SqlError> {
        loop {
            match self.locate() {
                PrimaryLocation::At { node, replica, epoch } => {
                    return Ok(Primary::new(node, replica, epoch));
                }
                PrimaryLocation::Gone if self.is_surplus() => {
                    return Err(SqlError::unavailable("the database has failed over to another region")
                        .fatal()
                        .hint("Connect again."));
                }
                PrimaryLocation::Gone if self.map.borrow().upgrade_of(self.database).is_some() => {
                    return Err(SqlError::shutdown(
                        "the database has been upgraded to another major version",
                    )
                    .fatal()
                    .hint("Connect again."));
                }
                PrimaryLocation::Gone => {
                    return Err(SqlError::unknown_database("the database was dropped").fatal().hint(
                        "If it was restored in place, connect again. Else connect to another database.",
                    ));
                }
                PrimaryLocation::Nowhere(_) => {}
            }
            self.begin_hold()?;
            let mut until = self.until;
            if self.may_wake && is_asleep(&self.map.borrow(), self.database) {
                self.shared
                    .gates
                    .request_wake_by(self.database, self.session.and_then(SessionHandle::client));
                until = until.min(Instant::now() + WAKE_AGAIN);
            }
            match timeout_at(until, self.map.changed()).await {
                Ok(Ok(())) => {}
                Err(_) if until < self.until => {}
                _ => return Err(self.too_late()),
            }
        }
    }

    /// Returns when the map shows another primary or term.
    pub async fn moved(&self, from: Primary) {
        let mut map = self.map.clone();
        loop {
            let now = map.borrow_and_update().clone();
            let same = match locate_primary(&now, self.database) {
                PrimaryLocation::At { node, replica, epoch } => {
                    node == from.node && replica == from.replica && epoch.same_term(from.epoch)
                }
                _ => now
                    .databases
                    .get(&self.database)
                    .is_some_and(|record| now.is_switching_harmlessly(record)),
            };
            drop(now);
            if !same || map.changed().await.is_err() {
                return;
            }
        }
    }

    /// Pauses before the next attempt.
    pub async fn again(&mut self, why: String) -> Result<(), SqlError> {
        if let Some(session) = self.session {
            session.set_primary_unreachable(why == NODE_UNREACHABLE);
        }
        self.why = why;
        self.begin_hold()?;
        if Instant::now() >= self.until {
            return Err(self.too_late());
        }
        let pause = (Instant::now() + RETRY_PAUSE).min(self.until);
        // A change of the map ends the pause early.
        let _ = timeout_at(pause, self.map.changed()).await;
        Ok(())
    }

    fn begin_hold(&mut self) -> Result<(), SqlError> {
        if let Some(gate) = self.shared.gates.find(self.database) {
            gate.note_use();
        }
        if self.held.is_none() && !self.is_stranger {
            let held = self.shared.hold(self.server).map_err(|crowded| {
                let whose = match crowded {
                    WaitQueueFull::Node => "too many clients wait for their databases on this node",
                    WaitQueueFull::Server => {
                        "too many clients of this logical server wait for their databases on this node"
                    }
                };
                SqlError::out_of_memory(whose).hint("Retry the request after 10 seconds, or at another node.")
            })?;
            self.held = Some(held);
        }
        Ok(())
    }

    pub fn too_late(&self) -> SqlError {
        let phase = phase_of(&self.map.borrow(), self.database);
        let mut detail = format!("The database's state is \"{phase}\"");
        if !self.why.is_empty() {
            detail += &format!("; at the last attempt: {}", self.why);
        }
        let hint = match phase {
            "creating" => "Wait until CREATE DATABASE has ended, and connect again.",
            "following" | "handing over" | crate::route::CLOSED => {
                "Connect to a node of the other region; see SHOW GEO on the admin port."
            }
            "asleep" => {
                "A wake needs a majority of the nodes, room in awake_memory, and its turn; see SHOW STATUS and SHOW DATABASES on the admin port."
            }
            "waking" => {
                "The wake goes on, and keeps its place in the nodes' work queues. Retry the request after 10 seconds; see SHOW REPLICAS on the admin port."
            }
            "quorum lost" => {
                "Too many of its replicas are lost; see SHOW REPLICAS on the admin port, and bring their nodes back."
            }
            _ => "Retry the request after 10 seconds; see SHOW DATABASES and SHOW EVENTS on the admin port.",
        };
        SqlError::unavailable("the database has no open primary now").detail(detail + ".").hint(hint)
    }
}
