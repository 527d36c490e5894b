//! The waits of a statement that brings a dropped database back.

use crate::statement::StatementContext;
use quorate_model::tenants::IS_NEW;
use quorate_model::{DatabaseId, PartitionMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

const PATIENCE: Duration = Duration::from_secs(30);

/// The map refuses to bring a database back while its drop runs.
pub async fn wait_until_set_aside(session: &StatementContext, database: DatabaseId) {
    let mut watch = session.context.map_watch();
    let _ = timeout(PATIENCE, watch.wait_for(|map| !map.databases.contains_key(&database))).await.is_ok();
}

pub async fn wait_until_back(session: &StatementContext, database: DatabaseId, name: &str) {
    session.fresh_map().await;
    let is_back =
        |map: &Arc<PartitionMap>| map.databases.contains_key(&database) && !map.has_flag(database, &IS_NEW);
    if timeout(PATIENCE, session.context.map_watch().wait_for(is_back)).await.is_err() {
        session
            .warn(format!("{name} is back but not open yet; EXPLAIN FAILOVER {name} tells what it waits for"))
            .await;
    }
}
