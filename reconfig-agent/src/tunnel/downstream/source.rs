//! The daemon's own way into a standby's tunnel, for WAL that PostgreSQL does not ask for yet.

use super::connection::relay;
use super::{DownstreamState, RouteState};
use crate::tunnel::handshake::TunnelPurpose;
use quorate_tasks::spawn_once_on;
use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

#[derive(Clone)]
pub struct WalSource(pub(super) Arc<DownstreamState>);

/// Counts a walreceiver's connection until it is dropped.
pub(super) struct CountedWalreceiver<'a>(&'a DownstreamState);

impl DownstreamState {
    pub(super) fn count_walreceiver(&self) -> CountedWalreceiver<'_> {
        self.walreceivers.send_modify(|count| *count += 1);
        CountedWalreceiver(self)
    }
}

impl Drop for CountedWalreceiver<'_> {
    fn drop(&mut self) {
        self.0.walreceivers.send_modify(|count| *count -= 1);
    }
}

fn streams(route: &Option<RouteState>) -> bool {
    route.as_ref().is_some_and(|route| route.serves(TunnelPurpose::Stream))
}

impl WalSource {
    /// Returns when the standby has a primary to follow, and no walreceiver.
    pub async fn until_unused(&self) {
        let (mut routes, mut walreceivers) = (self.0.routes(), self.0.walreceivers.subscribe());
        // Neither wait can fail: `self` keeps the senders.
        while !streams(&routes.borrow()) || *walreceivers.borrow() > 0 {
            let _ = routes.wait_for(streams).await;
            let _ = walreceivers.wait_for(|count| *count == 0).await;
        }
    }

    /// Returns when a walreceiver connects or the tunnel is cut.
    pub async fn until_taken(&self) {
        let (mut routes, mut walreceivers) = (self.0.routes(), self.0.walreceivers.subscribe());
        tokio::select! {
            _ = routes.wait_for(|route| !streams(route)) => {}
            _ = walreceivers.wait_for(|count| *count > 0) => {}
        }
    }

    /// A blocking connection that begins after the startup packet. It acknowledges as the standby, and ends with its route.
    pub fn connect(&self) -> io::Result<UnixStream> {
        let route = self.0.route.borrow().clone().ok_or(io::ErrorKind::NotConnected)?.route;
        let guard = self.0.register(route, TunnelPurpose::Stream).ok_or(io::ErrorKind::NotConnected)?;
        let (ours, theirs) = UnixStream::pair()?;
        theirs.set_nonblocking(true)?;
        let shared = self.0.clone();
        spawn_once_on("tunnel.relay", self.0.peers.streams(), async move {
            let Ok(connection) = tokio::net::UnixStream::from_std(theirs) else { return };
            if let Some(peer) = super::connection::connect(&shared, &guard, &connection).await {
                relay(&shared, guard, connection, peer).await;
            }
        });
        Ok(ours)
    }
}
