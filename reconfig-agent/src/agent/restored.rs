//! Replicas that may have been restored from an older copy of their disk.
//!
//! When a node's map turns out to be lost or outdated, its replicas may be as old, and lack commits that they
//! acknowledged. They are marked, and cover no election until they have caught up with a primary
//! (safety:durable-commits). They still stream and vote.

use super::host::HostError;
use super::replica::LocalReplica;
use crate::instance::{COMPLETE_MARK, InstanceError, RESTORED_MARK, files};
use quorate_model::{Database, Lsn, Phase};
use std::io;
use std::path::Path;

/// Marks every replica in the directory, durably. Blocking.
pub fn mark_all_restored(replicas: &Path) -> io::Result<()> {
    if !replicas.try_exists()? {
        return Ok(());
    }
    for entry in std::fs::read_dir(replicas)? {
        let root = entry?.path();
        if root.is_dir() && root.join(COMPLETE_MARK).try_exists()? {
            files::replace(&root.join(RESTORED_MARK), "", files::Durability::Durable, None)
                .map_err(io::Error::other)?;
        }
    }
    Ok(())
}

impl LocalReplica {
    /// The promise may be as old as the data. The map's term is at least what was promised since.
    pub(super) async fn renew_promise_if_restored(&self, database: &Database) -> Result<(), HostError> {
        if self.instance.may_be_restored() && self.state().promise() < database.epoch.term() {
            self.make_promise(database.epoch).await?;
        }
        Ok(())
    }

    pub(super) async fn clear_restored_if_caught_up(&self, database: &Database) -> Result<(), InstanceError> {
        // One that follows another region has acknowledged nothing.
        let has_all =
            || database.is_following() || database.phase == Phase::Stable && self.has_caught_up(database);
        if self.instance.may_be_restored() && has_all() {
            self.instance.clear_restored().await?;
            self.state().catch_up_to = None;
            tracing::info!(database = %self.database, replica = %self.id, "the replica has caught up and counts in elections again");
        }
        Ok(())
    }

    /// Whether the others elected it, or it has all WAL that the primary had when the stream was first seen.
    fn has_caught_up(&self, database: &Database) -> bool {
        let term = database.epoch.term();
        // Only on the current timeline does the stream name the end of the primary's WAL.
        let position = self.state().position().filter(|position| position.epoch.term() == term);
        let stream = self.downstream.status();
        let mut state = self.state();
        let Some(position) =
            position.filter(|_| stream.streaming == Some(term) && stream.upstream_end > Lsn(0))
        else {
            return state.leading == Some(term);
        };
        state.catch_up_to.take_if(|(of, _)| *of != term);
        position.lsn >= state.catch_up_to.get_or_insert((term, stream.upstream_end)).1
    }
}
