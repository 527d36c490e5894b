//! Replicas that begin from the images of two nodes.

use super::fixture::*;
use crate::instance::{ImageStore, Instance, Postgres, TenantUsers};
use quorate_model::configuration::SENTINEL_SYNC_NAMES;
use std::sync::Arc;

const IDENTIFIER: &str = "SELECT system_identifier FROM pg_control_system()";
const DESCRIPTION: &str = "SELECT (datdba::regrole, encoding, datcollate, datctype, datacl, oid >= 16384, \
    pg_relation_filenode('quorate.epoch') >= 16384, ARRAY(SELECT datname FROM pg_database ORDER BY 1)) \
    FROM pg_database WHERE datname = 'app'";

async fn prepared(world: &World, node: &str) -> Arc<ImageStore> {
    let directory = world.path().join(node);
    let postgres = Postgres::locate(None).unwrap();
    std::fs::create_dir(&directory).unwrap();
    let store = ImageStore::new(directory, postgres.clone(), TenantUsers::find().unwrap());
    store.prepare(postgres.version().major).await.unwrap();
    store
}

async fn ask(instance: &Instance, sql: &str) -> String {
    value(&connect(instance, "postgres").await, sql).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_standby_follows_from_its_own_image_and_a_damaged_image_is_not_used() {
    let world = World::new();
    let (here, there) = tokio::join!(prepared(&world, "here"), prepared(&world, "there"));
    let create = async |id| {
        let instance = world.instance(id);
        instance.set_images(here.clone());
        instance.bootstrap(&wanted(SENTINEL_SYNC_NAMES)).await.unwrap();
        instance
    };
    let primary = create(1).await;
    let other = create(2).await;
    assert_ne!(ask(&primary, IDENTIFIER).await, ask(&other, IDENTIFIER).await);

    // Both spares are taken, so the next creation reads the original.
    let image = std::fs::read_dir(world.path().join("here/images")).unwrap().next().unwrap().unwrap();
    std::fs::write(image.path().join("original/base/1/1259"), "damaged").unwrap();
    let by_initdb = create(3).await;
    assert!(other.image_origin().is_some() && by_initdb.image_origin().is_none());
    assert_eq!(ask(&primary, DESCRIPTION).await, ask(&by_initdb, DESCRIPTION).await);

    let standby = world.instance(4);
    standby.set_images(there);
    let mut foreign = serde_json::to_value(primary.image_origin()).unwrap();
    foreign["digest"] = serde_json::json!([0]);
    assert!(!standby.seed_from_image(serde_json::from_value(foreign).unwrap()).await.unwrap());
    assert!(standby.seed_from_image(primary.image_origin()).await.unwrap());
    standby.start().await.unwrap();
    assert_eq!(standby.position().await.unwrap().epoch, EPOCH, "before any WAL");
    assert_eq!(standby.capacity(), primary.capacity());
    primary.ensure_slots(&world.slots()).await.unwrap();
    let _relay = Relay::open(&standby, &primary);
    connect(&primary, "app").await.batch_execute("CREATE TABLE t AS SELECT 'kept' AS v").await.unwrap();
    caught_up(&standby, &primary).await;
    assert_eq!(value(&connect(&standby, "app").await, "TABLE t").await, "kept");
}
