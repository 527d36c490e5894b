//! What the sessions of a secondary share while one stream of WAL lasts.

use super::shared_checks::SharedChecks;
use crate::known_catalog::DdlGuard;
use parking_lot::Mutex;
use quorate_model::{Epoch, Lsn, NodeId, ReplicaId};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// One stream of WAL to a secondary.
#[derive(Clone, Debug)]
pub struct SecondaryStream {
    pub replica: ReplicaId,
    pub term: Epoch,
    pub primary_node: NodeId,
    /// How far the secondary has replayed. The channel closes with the stream.
    pub replayed: watch::Receiver<Lsn>,
}

/// The rounds of one generation.
#[derive(Debug)]
pub(super) struct ReadRounds {
    pub(super) stream: SecondaryStream,
    pub(super) rounds: SharedChecks,
    pub(super) is_behind: AtomicBool,
    pub(super) is_used: AtomicBool,
    /// The present round has its index, which replay has not reached.
    pub(super) awaits_replay: AtomicBool,
    /// The primary's last version of the catalog, and a guard while DDL runs there.
    pub(super) catalog: Mutex<(Option<u64>, Option<DdlGuard>)>,
}

impl ReadRounds {
    pub(super) fn new(stream: SecondaryStream) -> ReadRounds {
        ReadRounds {
            stream,
            rounds: SharedChecks::default(),
            is_behind: AtomicBool::default(),
            is_used: AtomicBool::default(),
            awaits_replay: AtomicBool::default(),
            catalog: Mutex::default(),
        }
    }

    /// After `false`, replay may include WAL that no quorum has (safety:stable-secondary-reads).
    #[inline]
    pub(super) fn has_stream(&self) -> bool {
        self.stream.replayed.has_changed().is_ok()
    }

    #[inline]
    pub(super) fn is_behind(&self) -> bool {
        self.is_behind.load(Ordering::SeqCst)
    }

    pub(super) fn fall_behind(&self) {
        if !self.is_behind.swap(true, Ordering::SeqCst) {
            self.rounds.wake_waiters();
        }
    }

    /// Awaits `work`, and falls behind if that takes longer than `patience`.
    pub(super) async fn expect_within<T>(&self, patience: Duration, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        if let Ok(result) = timeout(patience, &mut work).await {
            return result;
        }
        self.fall_behind();
        work.await
    }
}
