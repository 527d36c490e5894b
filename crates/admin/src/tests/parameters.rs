//! Statements that set PostgreSQL's parameters, and the options of a switchover.

use super::membership::refusal;
use super::protocol::{admin, port};
use crate::AdminContext;

const CREATE: &str = "CREATE SERVER s ADMIN u PASSWORD 'p'; CREATE DATABASE s.app";

#[tokio::test]
async fn parameters_are_inherited_and_reset() {
    let port = port().await;
    let client = admin(&port).await;
    client.batch_execute(CREATE).await.unwrap();
    let work_mem = async |statement: &str| {
        client.batch_execute(statement).await.unwrap();
        let map = port.cluster.map();
        map.parameters(map.database_named("s", "app").unwrap()).remove("work_mem").unwrap_or_default()
    };
    assert_eq!(work_mem("ALTER CLUSTER SET work_mem = '5MB'").await, "5MB");
    assert_eq!(work_mem("CREATE TIER big (work_mem = '6MB'); ALTER SERVER s SET tier = 'big'").await, "6MB");
    assert_eq!(work_mem("ALTER SERVER s SET Work_Mem TO 7000").await, "7000");
    assert_eq!(work_mem("ALTER DATABASE s.app SET (work_mem = '8 MB', jit = off)").await, "8 MB");
    assert_eq!(work_mem("ALTER DATABASE s.app RESET work_mem").await, "7000");
    assert_eq!(work_mem("ALTER SERVER s SET work_mem = DEFAULT").await, "6MB");
}

#[tokio::test]
async fn a_refused_statement_names_its_cause_and_stores_nothing() {
    let port = port().await;
    let client = admin(&port).await;
    client.batch_execute(CREATE).await.unwrap();
    port.cluster.settle("app");
    let before = port.cluster.map();
    for (statement, code, words) in [
        ("ALTER DATABASE s.app SET fsync = off", "55P02", "commit could be lost"),
        ("ALTER CLUSTER RESET synchronous_commit", "55P02", "commit could be lost"),
        ("ALTER DATABASE s.app SET shared_bufers = '1GB'", "42601", "no parameter"),
        ("ALTER DATABASE s.app SET (jit = off, work_mem = 'much')", "22023", "work_mem"),
        ("ALTER DATABASE s.app SET checkpoint_timeout = '1s'", "22023", "valid range"),
        ("ALTER DATABASE s.app SET search_path = 'a\nfsync = off'", "22023", "control character"),
        ("ALTER DATABASE s.app SET include = '/etc/hostname'", "42601", "no parameter"),
        ("SWITCHOVER DATABASE s.app WAIT 'long'", "22023", "up to a day"),
        ("SWITCHOVER DATABASE s.app NO WAIT", "42601", ""),
    ] {
        let said = refusal(&client, statement).await;
        assert!(said.starts_with(code) && said.contains(words), "{statement}: {said}");
    }
    let after = port.cluster.map();
    assert_eq!(
        (&after.database_facts, &after.cluster_settings),
        (&before.database_facts, &before.cluster_settings)
    );
}
