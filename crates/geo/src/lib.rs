//! Copies of logical servers in a second region. See docs/internals/regions.md.
//!
//! ```text
//! owner                                  follower
//! leader   ◀── news, both ways ──▶       leader: exchange
//! primary: sender ── WAL, archive ──▶    each replica: receiver, seeding
//! gate     ◀── sessions ──────────       proxy
//! ```

mod checks;
mod context;
mod exchange;
mod link;
mod orders;
mod outage;
mod pairing;
mod progress;
mod receiver;
mod remote_archive;
mod replica_task;
mod revocations;
mod rotation;
mod sender;
mod service;
mod sessions;
mod splice;
mod state;
mod status;
mod wire;

pub use context::GeoParts;
pub use link::{ADVERTISE_FACT, NodeAddresses};
pub use orders::ForcedDatabase;
pub use pairing::RegionProbe;
pub use progress::GeoGauges;
pub use service::Geo;
pub use status::{GeoRow, GeoState};

use context::GeoNode;
use quorate_transport::{StreamKind, TypedCalls};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

impl Geo {
    /// Whether copies in the other region are fetching WAL before `end` from a primary on this node.
    pub fn is_catching_up(&self, database: quorate_model::DatabaseId, end: quorate_model::Lsn) -> bool {
        let sent = self.0.node.get().and_then(|node| node.sent.lock().get(&database).cloned());
        sent.is_some_and(|sent| sent.copies.lock().lacks(end, context::monotonic_ms()))
    }

    /// Records how far the copies of a database are, whose primary on this node is about to sleep.
    pub async fn record_copies_end(&self, database: &quorate_model::Database) {
        if let Some(node) = self.0.node.get() {
            sender::record_copies_end(node, database).await;
        }
    }

    /// Follows, serves and switches servers until `stop`. Before this, the node answers only calls about pairing.
    pub fn start(&self, parts: GeoParts, stop: &CancellationToken) {
        let node = self.0.node.get_or_init(|| Arc::new(GeoNode::new(self.0.link.clone(), parts))).clone();
        let GeoParts { peers, agent, sessions, .. } = &node.parts;
        peers.serve_requests(progress::ProgressService(node.clone()));
        peers.register_stream(StreamKind::Region, self.0.clone());
        peers.register_stream(StreamKind::Follow, Arc::new(receiver::FollowHandler(node.clone())));
        agent.seed_by(Arc::new(remote_archive::ArchiveSeeder(node.clone())));
        let copies = node.clone();
        node.parts.backups.locate_copies_by(Box::new(move |database, replica| {
            copies.replica_state(database, replica).wal.lock().position()
        }));
        let forwarder = Arc::new(sessions::SessionForwarder(node.clone()));
        sessions.set_other_region(forwarder.clone());
        sessions.set_server_agent(forwarder);
        outage::task(node.clone(), stop).spawn();
        rotation::task(node.clone(), stop).spawn();
        exchange::task(node.clone(), stop).spawn_on(&node.runtime);
    }
}
