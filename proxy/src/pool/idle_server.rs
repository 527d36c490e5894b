//! An idle server in a pool.

use crate::backend::BackendConnection;
use crate::gate::Gate;
use crate::pipe::stream::{Stream, StreamSocket};
use crate::protocol::params::Params;
use crate::protocol::settings::{SessionSettings, SettingsDiff};
use crate::protocol::statement_cache::ServerStatements;
use crate::route::Primary;
use crate::session_handle::SessionHandle;
use quorate_model::NodeId;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Waker};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::time::Instant;

/// What is known of a server besides its stream.
#[derive(Debug)]
pub struct IdleState {
    pub primary: Primary,
    pub is_on_secondary: bool,
    pub pid: i32,
    pub secret: u32,
    /// As reported by the server.
    pub params: Params,
    /// Session settings in force on the server.
    pub settings: SessionSettings,
    /// The server may have further, unknown settings.
    pub is_unclean: bool,
    /// The client whose `currval` and `lastval` the server holds.
    pub sequences_of: Option<u64>,
    pub statements: ServerStatements,
}

impl IdleState {
    /// The changes needed for a client with these settings. None: the server cannot be used.
    pub fn missing(&self, wanted: &SessionSettings) -> Option<SettingsDiff> {
        let missing = wanted.missing_at(&self.settings)?;
        if !self.is_unclean {
            return Some(missing);
        }
        let all = wanted.missing_at(&SessionSettings::default())?;
        Some(SettingsDiff { resets: true, ..all })
    }

    /// Whether `client` could see another client's sequence values.
    pub fn has_sequences_of_others(&self, client: u64) -> bool {
        self.sequences_of.is_some_and(|whose| whose != client)
    }
}

/// The gate of a server on this node.
#[derive(Debug)]
struct BehindGate {
    gate: Arc<Gate>,
    generation: u64,
}

/// Holds no client state other than what [`IdleState`] records.
#[derive(Debug)]
pub struct IdleServer {
    /// Its permit from the gate has been released.
    connection: Box<BackendConnection>,
    gate: Option<BehindGate>,
    pub state: IdleState,
}

impl IdleServer {
    /// Takes a server out of a session that has nothing in flight and no transaction open.
    pub fn new(mut connection: Box<BackendConnection>, state: IdleState) -> IdleServer {
        let gate = connection.permit.take().map(|permit| {
            let behind = BehindGate { gate: Arc::clone(permit.gate()), generation: permit.generation() };
            permit.release();
            behind
        });
        debug_assert!(!connection.write_failed && !connection.unflushed && !connection.write_closed);
        connection.cancelled_commit = Default::default();
        IdleServer { connection, gate, state }
    }

    /// When the backend was connected.
    pub fn since(&self) -> Instant {
        self.connection.since
    }

    /// Hands the server to a session if it is alive. Moves its socket to this worker.
    pub fn take(
        self,
        slot: &Arc<SessionHandle>,
        is_ours: bool,
    ) -> Option<(Box<BackendConnection>, IdleState)> {
        let IdleServer { mut connection, gate, state } = self;
        if let StreamSocket::Unix(socket) = &mut connection.stream.socket {
            if !is_ours {
                socket.move_here().ok()?;
            }
            // Ask the kernel, because this thread's runtime may not have seen the EOF yet.
            if !socket.is_silent() {
                return None;
            }
        }
        if has_input(&mut connection.stream) {
            return None;
        }
        if let Some(BehindGate { gate, generation }) = gate {
            let permit = gate.enter_again(slot, generation)?;
            connection.is_on_secondary = permit.is_at_secondary();
            connection.permit = Some(permit);
        }
        Some((connection, state))
    }

    /// Whether no session could use it. `replicas`: those that serve its pool.
    pub fn is_obsolete(&self, node: NodeId, mut replicas: impl Iterator<Item = Primary>) -> bool {
        !replicas.any(|replica| replica.is_same_replica_and_term(&self.state.primary))
            || self.gate.as_ref().is_some_and(|behind| !behind.gate.is_generation(behind.generation))
            || self.state.primary.node == node && self.gate.is_none()
    }
}

/// An idle server sends only when it exits or its configuration changes.
fn has_input(stream: &mut Stream) -> bool {
    let mut byte = [0; 1];
    Pin::new(stream)
        .poll_read(&mut Context::from_waker(Waker::noop()), &mut ReadBuf::new(&mut byte))
        .is_ready()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_transport::LocalStream;

    fn state() -> IdleState {
        IdleState {
            primary: Primary::new(Default::default(), Default::default(), Default::default()),
            is_on_secondary: false,
            pid: 0,
            secret: 0,
            params: Params::default(),
            settings: SessionSettings::default(),
            is_unclean: false,
            sequences_of: None,
            statements: ServerStatements::default(),
        }
    }

    /// A backend may end long before its release, while a slow client still reads its last result.
    #[tokio::test]
    async fn a_server_that_ended_before_its_release_is_taken_on_no_worker() {
        for (is_ours, has_ended) in [(true, false), (false, false), (true, true), (false, true)] {
            let (near, far) = tokio::net::UnixStream::pair().unwrap();
            let connection = BackendConnection::remote(LocalStream::try_from(near).unwrap().into());
            if has_ended {
                rustix::net::shutdown(&far, rustix::net::Shutdown::Both).unwrap();
            }
            let taken = IdleServer::new(Box::new(connection), state()).take(&Arc::default(), is_ours);
            assert_eq!(taken.is_none(), has_ended, "on its own worker: {is_ours}");
        }
    }
}
