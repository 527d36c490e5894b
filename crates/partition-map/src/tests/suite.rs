//! openraft's own tests of a store.

use crate::store::{LogStore, MapStateMachine, PublishedMap, Store, StoreLocation};
use crate::types::{StorageError, Types};
use openraft::StorageIOError;
use openraft::testing::{StoreBuilder, Suite};
use quorate_model::NodeId;
use tempfile::TempDir;

struct Builder;

impl StoreBuilder<Types, LogStore, MapStateMachine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, MapStateMachine), StorageError> {
        let dir = tempfile::tempdir().map_err(|e| StorageIOError::write(&e))?;
        let place = StoreLocation::File(dir.path().join("map.redb"));
        let opened = Store::open(place, NodeId(1), PublishedMap::new()).await;
        let (store, machine) = opened.map_err(|e| StorageIOError::write(&e))?;
        Ok((dir, store.log, machine))
    }
}

#[test]
fn the_store_passes_openrafts_suite() {
    Suite::test_all(Builder).unwrap();
}
