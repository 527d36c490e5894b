//! Objectives and tiers.

use super::membership::refusal;
use super::protocol::{Port, admin, admin_with_notices, port};
use crate::AdminContext;
use quorate_model::promises::{CORES_FACT, DISK_FACT};
use quorate_model::*;
use tokio_postgres::Client;

/// Four nodes with two processors and 100 GB, and the server `s`.
async fn cluster() -> (Port, Client) {
    let port = port().await;
    for record in port.cluster.map().nodes.values() {
        let machine = [CORES_FACT.entry(2_000), DISK_FACT.entry(100 << 30)];
        let facts =
            postgres::node_facts(&[(15, "glibc".to_owned())], &[15]).into_iter().chain(machine).collect();
        port.cluster.apply(Command::SetNodeFacts { node: record.id, facts }).unwrap();
    }
    let client = admin(&port).await;
    client.batch_execute("CREATE SERVER s ADMIN u PASSWORD 'p'").await.unwrap();
    (port, client)
}

async fn shown(client: &Client, statement: &str, columns: usize) -> Vec<String> {
    let rows = client.query(statement, &[]).await.unwrap();
    let text = |row: &tokio_postgres::Row| {
        Vec::from_iter((0..columns).map(|at| row.get::<_, Option<&str>>(at).unwrap_or("-"))).join(" ")
    };
    rows.iter().map(text).collect()
}

#[tokio::test]
async fn objectives_are_typed_in_many_ways_and_shown_with_their_source() {
    let (_port, client) = cluster().await;
    let statements = "create tier Small set (cpu = .05, storage = 1.5GB, sessions = 9); \
        CREATE TIER copy LIKE small (sessions = unlimited); \
        ALTER SERVER s SET (tier = 'COPY', log_rate = 10 MB/s); \
        CREATE DATABASE s.d SET (transaction_age = '90 s') KEY 'k'; \
        ALTER DATABASE s.d SET cpu_max = 1; \
        ALTER TIER copy RESET (storage)";
    client.batch_execute(statements).await.unwrap();
    let expected = [
        "s cpu 0.05 tier copy",
        "s log_rate 10MB/s server",
        "s.d cpu 0.05 tier copy",
        "s.d cpu_max 1 database",
        "s.d log_rate 10MB/s server",
        "s.d transaction_age 1.5min database",
    ];
    assert_eq!(shown(&client, "SHOW OBJECTIVES", 4).await, expected);
    assert_eq!(shown(&client, "SHOW THROTTLE", 5).await[0], "s.d cpu - 0.05 1");
    assert!(shown(&client, "SHOW TIERS", 3).await.contains(&"small storage 1.5GB".to_owned()));
    client
        .batch_execute("ALTER SERVER s RESET ALL; ALTER DATABASE s.d RESET ALL; DROP TIER copy")
        .await
        .unwrap();
    assert!(shown(&client, "SHOW OBJECTIVES", 1).await.is_empty());
}

#[tokio::test]
async fn mistakes_are_refused_with_their_cause() {
    let (_port, client) = cluster().await;
    for (values, expected) in [
        ("storage = 5", "22023 storage must be between 16MB and 1024TB, not 5B"),
        ("storage = -1", "22023 \"-1\" is not a valid value for storage"),
        ("transaction_age = 5", "22023 \"5\" is not a valid value for transaction_age"),
        ("cpu = 1, cpu = 2", "42601 cpu is given twice"),
        ("tier = gold", "42704 tier \"gold\" does not exist"),
        ("tier = basic, cpu = 1", "22023 s: cpu = 1 is more than cpu_max = 0.5"),
    ] {
        assert_eq!(refusal(&client, &format!("ALTER SERVER s SET ({values})")).await, expected);
    }
}

#[tokio::test]
async fn databases_go_where_their_promise_fits_until_none_is_left() {
    let (_port, client) = cluster().await;
    client.batch_execute("ALTER SERVER s SET (cpu = 1)").await.unwrap();
    for name in ["a", "b", "c", "d"] {
        client.batch_execute(&format!("CREATE DATABASE s.{name}")).await.unwrap();
    }
    let refused = refusal(&client, "CREATE DATABASE s.e").await;
    assert!(
        refused.starts_with("53000") && refused.contains("its limit is 1.6 (80 % of 2 processors)"),
        "{refused}"
    );
    let nodes = client.query("SHOW NODES", &[]).await.unwrap();
    assert_eq!(nodes[0].get::<_, &str>("promised"), "cpu 1.5 of 2, storage 0B of 100GB");
    assert_eq!(nodes[1].get::<_, &str>("shares"), "none: read-only");
}

#[tokio::test]
async fn settings_are_shown_with_their_source_and_every_one_can_be_reset() {
    let (port, client) = cluster().await;
    let statements = "CREATE DATABASE s.d; ALTER CLUSTER SET archive_keep = '3 days'; ALTER SERVER s SET tier = basic; \
        ALTER DATABASE s.d SET pool_mode TO transaction; ALTER DATABASE s.d SET pool_size = 5; \
        ALTER DATABASE s.d SET pool_size = DEFAULT; ALTER SERVER s SET sessions = 7";
    client.batch_execute(statements).await.unwrap();
    let of = async |owner: &str, name: &str| {
        let rows = client.query(&format!("SHOW SETTINGS {owner}"), &[]).await.unwrap();
        let row = rows.iter().find(|row| row.get::<_, &str>("setting") == name).unwrap();
        format!("{}, {}", row.get::<_, &str>("value"), row.get::<_, &str>("source"))
    };
    assert_eq!(of("OF s.d", "archive_keep").await, "3 days, cluster");
    assert_eq!(of("OF s.d", "storage").await, "2GB, tier basic");
    assert_eq!(of("OF s.d", "sessions").await, "7, server");
    assert_eq!(of("OF s.d", "pool_mode").await, "transaction, database");
    assert_eq!(of("OF TIER premium", "cpu").await, "1, tier premium");
    assert_eq!(of("s.d", "pool_size").await, "20, default");
    assert_eq!(of("", "balance").await, "manual, default");
    let (listening, mut notices) = admin_with_notices(&port).await;
    listening.batch_execute("ALTER DATABASE s.d RESET ALL").await.unwrap();
    assert!(notices.recv().await.unwrap().ends_with("still set: pool_mode"));
    for (scope, owner) in
        [(settings::SettingScope::Server, "SERVER s"), (settings::SettingScope::Database, "DATABASE s.d")]
    {
        for setting in scope.settings() {
            client.batch_execute(&format!("ALTER {owner} RESET {}", setting.name)).await.unwrap();
        }
    }
    assert_eq!(
        [of("OF s.d", "pool_mode").await, of("OF s", "sessions").await],
        ["session, default", "unlimited, default"]
    );
}

#[tokio::test]
async fn a_wrong_name_gets_the_right_one() {
    let (_port, client) = cluster().await;
    client.batch_execute("CREATE DATABASE s.d").await.unwrap();
    for (statement, hint) in [
        ("ALTER DATABASE s.d SET pool_mdoe = 'session'", "Did you mean pool_mode?"),
        ("ALTER CLUSTER RESET archive_kep", "Did you mean archive_keep?"),
        ("ALTER SERVER s SET (cpu = 1, sesions = 5)", "Did you mean sessions?"),
        ("ALTER CLUSTER SET wrok_mem = '8MB'", "Did you mean work_mem?"),
        ("ALTER CLUSTER SET pool_size = 5", "pool_size is set by ALTER DATABASE."),
    ] {
        let error = client.batch_execute(statement).await.unwrap_err();
        assert_eq!(error.as_db_error().unwrap().hint(), Some(hint));
    }
    let mixed = refusal(&client, "ALTER SERVER s SET (cpu = 1, tls = 'bound')").await;
    assert_eq!(mixed, "42601 tls needs an ALTER statement of its own");
}
