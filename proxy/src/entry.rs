//! A proxy without threads and ports, for simulations. The caller supplies streams; the rest is production
//! code.

use crate::config::{MAX_LOGINS, ProxyConfig};
use crate::gate::Gates;
use crate::listener::{look_after, share};
use crate::neighbours::Neighbours;
use crate::pipe::simulated::MemoryStream;
use crate::pipe::stream::Stream;
use crate::session::context::Shared;
use crate::session::login::serve;
use crate::session::remote::GateServer;
use bytes::Bytes;
use quorate_model::{NodeId, PartitionMap};
use quorate_throttle::Admission;
use std::sync::Arc;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;

pub struct Entry {
    shared: Arc<Shared>,
    gates: GateServer,
    logins: Arc<Semaphore>,
}

impl Entry {
    /// Runs on the current runtime.
    pub fn start(
        config: ProxyConfig,
        map: watch::Receiver<Arc<PartitionMap>>,
        peers: Arc<dyn Neighbours>,
        gates: Arc<Gates>,
        stop: CancellationToken,
    ) -> Entry {
        let node = config.node;
        // No session limit.
        let admission = Admission::new(u32::MAX, u32::MAX);
        let shared = share(config, map, peers, Arc::clone(&gates), admission, stop);
        look_after(&shared);
        Entry { shared, gates: GateServer { node, gates }, logins: Arc::new(Semaphore::new(MAX_LOGINS)) }
    }

    /// Serves a client to its end.
    pub async fn client(&self, stream: Box<dyn MemoryStream>) {
        if let Ok(login) = Arc::clone(&self.logins).try_acquire_owned() {
            serve(Arc::clone(&self.shared), Stream::from(stream), None, login).await;
        }
    }

    /// Serves a session that entered at another node to its end.
    pub async fn session_of(&self, from: NodeId, hello: Bytes, stream: Box<dyn MemoryStream>) {
        self.gates.serve(from, hello, Stream::from(stream)).await;
    }
}
