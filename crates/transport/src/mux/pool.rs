//! Outgoing multiplexed connections, one per thread and peer.

use super::connection::{Connection, MuxStream, drive};
use crate::CallError;
use crate::dial::dial;
use crate::identity::Identity;
use crate::message::Preface;
use futures::future::join_all;
use parking_lot::Mutex;
use quorate_model::NodeId;
use quorate_tasks::spawn_once;
use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::thread::ThreadId;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

/// Limit of one connection attempt. Other streams wait for it, and a new attempt may find the node back.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Every release resets a stream of this kind at once, so opening one serves as a ping.
const UNKNOWN_KIND: u8 = 0;

/// Connections are per thread, so that streams and their driver stay on one core.
#[derive(Default)]
pub(crate) struct StreamPool {
    entries: Mutex<HashMap<(NodeId, ThreadId), Arc<PoolEntry>>>,
}

#[derive(Default)]
struct PoolEntry {
    connection: Mutex<Option<Arc<Connection>>>,
    /// Serialises connection attempts.
    connecting: tokio::sync::Mutex<()>,
}

impl PoolEntry {
    fn usable(&self) -> Option<Arc<Connection>> {
        self.connection.lock().clone().filter(|c| c.takes_streams())
    }
}

impl StreamPool {
    /// Opens a stream on this thread's connection, connecting if needed. The caller sets the timeout.
    pub(crate) async fn open(
        &self,
        identity: &Identity,
        node: NodeId,
        address: &str,
        kind: u8,
        hello: &[u8],
    ) -> Result<MuxStream, CallError> {
        let place = self.entry(node);
        if let Some(stream) = place.usable().and_then(|c| c.open(kind, hello)) {
            return Ok(stream);
        }
        let _turn = place.connecting.lock().await;
        if let Some(stream) = place.usable().and_then(|c| c.open(kind, hello)) {
            return Ok(stream);
        }
        let dialing =
            timeout(CONNECT_TIMEOUT, dial(identity, node, address, &Preface::Streams(identity.cluster())))
                .await;
        let connection = Connection::new(dialing.unwrap_or(Err(CallError::Timeout(CONNECT_TIMEOUT)))?);
        let stream = connection.open(kind, hello);
        let former = place.connection.lock().replace(Arc::clone(&connection));
        if let Some(former) = former {
            former.retire();
        }
        let me = identity.node();
        spawn_once("transport.stream_connection", async move {
            let error = drive(&connection, None).await;
            tracing::debug!(node = %me, peer = %node, %error, "a connection for streams ended");
        });
        stream.ok_or_else(|| CallError::Unreachable("it takes no streams".to_owned()))
    }

    /// Retires all connections to the node, so that the next stream opens a new one.
    pub(crate) fn retire(&self, node: NodeId) {
        for place in self.entries_of(node) {
            if let Some(connection) = place.connection.lock().take() {
                connection.retire();
            }
        }
    }

    /// Fails the streams of each connection to the node that does not answer within `deadline`.
    pub(crate) async fn break_silent(&self, node: NodeId, deadline: Duration) {
        let mut checks = Vec::new();
        for place in self.entries_of(node) {
            checks.extend(place.usable().map(|connection| break_if_silent(connection, deadline)));
        }
        join_all(checks).await;
    }

    fn entries_of(&self, node: NodeId) -> Vec<Arc<PoolEntry>> {
        let places = self.entries.lock();
        places.iter().filter(|((to, _), _)| *to == node).map(|(_, place)| Arc::clone(place)).collect()
    }

    fn entry(&self, node: NodeId) -> Arc<PoolEntry> {
        let key = (node, std::thread::current().id());
        Arc::clone(self.entries.lock().entry(key).or_default())
    }
}

async fn break_if_silent(connection: Arc<Connection>, deadline: Duration) {
    let Some(mut stream) = connection.open(UNKNOWN_KIND, &[]) else { return };
    let is_late = timeout(deadline, stream.read_u8()).await.is_err();
    // The answer may wait in the kernel for a busy thread of this node.
    if is_late && stream.is_silent() {
        connection.break_with(&io::Error::new(io::ErrorKind::TimedOut, "the connection has fallen silent"));
        connection.retire();
    }
}
