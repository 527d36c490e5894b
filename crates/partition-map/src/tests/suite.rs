//! openraft's own tests of a store.

use crate::store::{LogStore, MapStateMachine, PublishedMap, Store, StoreLocation};
use crate::types::Types;
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use quorate_model::NodeId;
use tempfile::TempDir;

struct Builder;

impl StoreBuilder<Types, LogStore, MapStateMachine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, MapStateMachine), StorageError<Types>> {
        let dir = tempfile::tempdir().unwrap();
        let place = StoreLocation::File(dir.path().join("map.redb"));
        let opened = Store::open(place, NodeId(1), PublishedMap::new()).await;
        let (store, machine) = opened.unwrap();
        Ok((dir, store.log, machine))
    }
}

#[tokio::test]
async fn the_store_passes_openrafts_suite() {
    Suite::test_all(Builder).await.unwrap();
}
