//! Advancing a consumer's slot, as a new primary does.

use super::fixture::*;
use crate::decide::slots::SlotRow;
use quorate_model::Lsn;
use quorate_model::configuration::SENTINEL_SYNC_NAMES;
use quorate_model::slots::WAL_LEVEL;

#[tokio::test(flavor = "multi_thread")]
async fn a_slot_that_is_confirmed_just_up_to_its_restart_point_retains_no_earlier_wal() {
    let world = World::new();
    let primary = world.instance(1);
    primary.request_parameters([(WAL_LEVEL.to_owned(), "logical".to_owned())].into());
    primary.bootstrap(&wanted(SENTINEL_SYNC_NAMES)).await.unwrap();
    let app = connect(&primary, "app").await;
    let create = async |slot: &str| {
        value(&app, &format!("SELECT pg_create_logical_replication_slot('{slot}', 'test_decoding')")).await
    };
    let restart_of = async |slot: &str| -> Lsn {
        let query = format!("SELECT restart_lsn FROM pg_replication_slots WHERE slot_name = '{slot}'");
        value(&app, &query).await.parse().unwrap()
    };
    create("consumer").await;
    app.batch_execute("CREATE TABLE t AS SELECT 1 AS n").await.unwrap();
    // A new slot begins at a restart point of its own.
    create("marker").await;
    let restart = restart_of("marker").await;
    app.batch_execute("INSERT INTO t VALUES (2)").await.unwrap();

    let row = SlotRow { confirmed: restart, restart, ..SlotRow::default() };
    primary.tenant_slot_session().await.unwrap().advance_to_row("consumer", &row, true).await.unwrap();
    assert_eq!(restart_of("consumer").await, restart);
    let inserts = "SELECT string_agg(data, ', ') FROM pg_logical_slot_peek_changes('consumer', NULL, NULL) \
        WHERE data ~ 'INSERT'";
    assert_eq!(value(&app, inserts).await, "table public.t: INSERT: n[integer]:2");
}
