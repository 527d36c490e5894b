//! Results and effects of statements.

use super::fake::{disk_report, primary_report};
use super::protocol::{Port, admin, admin_with_notices, port};
use crate::AdminContext;
use quorate_model::*;
use std::time::Duration;
use tokio_postgres::{Client, NoTls};

async fn with_app() -> (Port, Client) {
    let port = port().await;
    let client = admin(&port).await;
    client.batch_execute("CREATE SERVER demo ADMIN demo PASSWORD 'demo'").await.unwrap();
    client.batch_execute("CREATE DATABASE demo.app").await.unwrap();
    port.cluster.settle("app");
    let report = primary_report(&port.cluster.map(), "app");
    port.cluster.reports.lock().push(report);
    (port, client)
}

async fn columns(client: &Client, statement: &str) -> Vec<String> {
    let statement = client.prepare(statement).await.unwrap();
    statement.columns().iter().map(|c| c.name().to_owned()).collect()
}

/// Columns are an interface.
#[tokio::test]
async fn columns_are_as_promised() {
    let port = port().await;
    let client = admin(&port).await;
    for (statement, promised) in [
        (
            "SHOW NODES",
            "node, address, state, fault_domain, update_domain, raft, primaries, secondaries, version, disk, postgres, collations, settings, id, membership, shares, promised, busy, drain, tls, users, warning, client, verdict, broken_links",
        ),
        (
            "SHOW DATABASES",
            "server, database, phase, epoch, primary, secondaries, k, open, sessions, size_bytes, reads, commits, outcomes, pool_mode, pool_size, postgres, collations, warning, kept_awake_by, last_use, last_use_by, last_wake, last_wake_by, tier, copy_of, expires, severity, health",
        ),
        (
            "SHOW REPLICAS",
            "server, database, replica, node, role, state, epoch, flush_lsn, lag_bytes, pid, data_directory, socket, reason, \
         replay_lag_bytes, replay_lag_ms, progress",
        ),
        ("SHOW RING", "position, node, predecessor, successor, state, last_heartbeat_ms, reported_by"),
        (
            "SHOW TASKS",
            "node, task, state, subject, database, critical, activity, triggers, runs, failures, last_run_ms, \
             last_result, panics, last_panic",
        ),
        (
            "SHOW POOLS",
            "server, database, size, used, idle, waiting, longest_wait_ms, pinned, pinned_by, reading",
        ),
        (
            "SHOW EVENTS",
            "id, time, database, event, epoch, reason, reported_by, from, to, total_ms, steps, operator, client, outcome, failed, steps_us",
        ),
        (
            "SHOW OPERATIONS",
            "operation, kind, database, state, step, error, started, updated, attempt, owner, key, scope",
        ),
        (
            "EXPLAIN FAILOVER a.b",
            "replica, node, role, state, position, counts_in, would_cover, could_lead, why",
        ),
        ("SHOW FAILPOINTS", "name"),
        ("SHOW TOKENS", "id, expires, uses_left, created_by"),
        ("CREATE TOKEN", "token, id"),
        ("REMOVE NODE n1", "node, membership"),
        ("CREATE DATABASE a.b", "operation"),
        ("DROP DATABASE a.b", "operation"),
        ("SWITCHOVER DATABASE a.b", "operation"),
        ("MOVE REPLICA a.b FROM n1 TO n2", "operation"),
    ] {
        assert_eq!(columns(&client, statement).await.join(", "), promised, "{statement}");
    }
}

#[tokio::test]
async fn reports_join_the_map_with_what_nodes_say() {
    let (port, client) = with_app().await;
    port.cluster.usable.lock().remove(&NodeId(4));
    let row = client.query_one("SHOW DATABASES", &[]).await.unwrap();
    assert_eq!(row.get::<_, String>("epoch"), "0.1.0");
    assert_eq!(row.get::<_, String>("primary"), "n1");
    assert_eq!(row.get::<_, String>("secondaries"), "n2,n3");
    assert_eq!((row.get::<_, i64>("k"), row.get::<_, bool>("open")), (1, true));
    assert_eq!((row.get::<_, i64>("sessions"), row.get::<_, i64>("size_bytes")), (3, 7_000_000));
    let rows = client.query("SHOW REPLICAS", &[]).await.unwrap();
    let reported: Vec<(String, String, Option<i64>)> =
        rows.iter().map(|r| (r.get("role"), r.get("state"), r.get("pid"))).collect();
    assert_eq!(reported[0], ("primary".to_owned(), "running".to_owned(), Some(4711)));
    assert_eq!(reported[1], ("secondary".to_owned(), "unreachable".to_owned(), None));
    let rows = client.query("SHOW NODES", &[]).await.unwrap();
    let reported: Vec<(String, i64, i64)> =
        rows.iter().map(|r| (r.get("state"), r.get("primaries"), r.get("secondaries"))).collect();
    assert_eq!(reported[0], ("alive".to_owned(), 1, 0));
    assert_eq!(reported[1], ("alive".to_owned(), 0, 1));
    assert_eq!(reported[3], ("suspect".to_owned(), 0, 0));
    let rows = client.query("SHOW RING", &[]).await.unwrap();
    assert_eq!(rows[0].get::<_, i64>("position"), 0);
    assert_eq!(rows[1].get::<_, Option<i64>>("last_heartbeat_ms"), None);
    assert_eq!(rows[3].get::<_, Option<String>>("reported_by").as_deref(), Some("n2"));
}

#[tokio::test]
async fn which_disk_is_in_trouble() {
    let (port, client) = with_app().await;
    let failing = DiskState::Failing("Read-only file system".to_owned());
    let reported = [(1, DiskState::Healthy), (2, DiskState::Full), (3, failing)];
    *port.cluster.disks.lock() =
        reported.into_iter().map(|(node, state)| (NodeId(node), disk_report(state))).collect();
    let rows = client.query("SHOW NODES", &[]).await.unwrap();
    let reported: Vec<Option<String>> = rows.iter().map(|r| r.get("disk")).collect();
    let expected =
        [Some("ok"), Some("full: /data, 12 MB free"), Some("failing: /data, Read-only file system"), None];
    assert_eq!(reported, expected.map(|text| text.map(str::to_owned)));

    let why = "the disk of /data is full".to_owned();
    port.cluster.reports.lock()[0].run = RunState::Impaired(why.clone());
    let rows = client.query("SHOW REPLICAS", &[]).await.unwrap();
    let reported =
        |row: usize| (rows[row].get::<_, String>("state"), rows[row].get::<_, Option<String>>("reason"));
    assert_eq!(reported(0), ("impaired".to_owned(), Some(why)));
    let unreported = "its node has not opened it yet, or has deleted it".to_owned();
    assert_eq!(reported(1), ("unreachable".to_owned(), Some(unreported)));
    port.cluster.usable.lock().remove(&NodeId(2));
    let rows = client.query("SHOW REPLICAS", &[]).await.unwrap();
    assert_eq!(rows[1].get::<_, &str>("reason"), "its node does not answer");
    port.cluster.reports.lock()[0].run = RunState::Running;
    let rows = client.query("SHOW REPLICAS", &[]).await.unwrap();
    assert_eq!(rows[0].get::<_, Option<String>>("reason"), None);
}

#[tokio::test]
async fn no_new_copy_goes_to_a_full_disk() {
    let port = port().await;
    let client = admin(&port).await;
    client.batch_execute("CREATE SERVER demo ADMIN demo PASSWORD 'demo'").await.unwrap();
    let tell = |node: u64, state: DiskState| {
        port.cluster.disks.lock().insert(NodeId(node), disk_report(state));
    };
    tell(1, DiskState::Full);
    client.batch_execute("CREATE DATABASE demo.app").await.unwrap();
    port.cluster.settle("app");
    let nodes = |name: &str| {
        let map = port.cluster.map();
        let database = map.databases_called(name).next().unwrap();
        database.replicas.values().map(|replica| replica.node.0).collect::<Vec<_>>()
    };
    assert_eq!(nodes("app"), [2, 3, 4]);
    let (code, text) = refused(&client, "MOVE REPLICA demo.app FROM n2 TO n1").await;
    assert_eq!(code, "53100", "{text}");
    tell(2, DiskState::Failing("it does not answer".to_owned()));
    assert_eq!(refused(&client, "CREATE DATABASE demo.other").await.0, "53000");
    tell(1, DiskState::NearlyFull);
    port.cluster.disks.lock().get_mut(&NodeId(1)).unwrap()[0].free_bytes = 50_000_000;
    assert_eq!(refused(&client, "CREATE DATABASE demo.other").await.0, "53100");
    port.cluster
        .apply(Command::SetClusterSettings([("disk_limit_percent".into(), "100".into())].into()))
        .unwrap();
    client.batch_execute("CREATE DATABASE demo.other").await.unwrap();
    assert_eq!(nodes("other"), [3, 4, 1]);
}

#[tokio::test]
async fn while_a_primary_is_elected_none_is_shown() {
    let (port, client) = with_app().await;
    let map = port.cluster.map();
    let database = map.databases_called("app").next().unwrap();
    let change = DatabaseChange::Elect { coordinator: NodeId(2) };
    port.cluster
        .apply(Command::Reconfigure { database: database.id, version: database.version, change })
        .unwrap();
    let row = client.query_one("SHOW DATABASES", &[]).await.unwrap();
    assert_eq!(row.get::<_, String>("phase"), "electing");
    assert_eq!(row.get::<_, Option<String>>("primary"), None);
    assert!(!row.get::<_, bool>("open"));
    let rows = client.query("SHOW REPLICAS", &[]).await.unwrap();
    assert!(rows.iter().all(|r| r.get::<_, String>("role") == "secondary"));
}

#[tokio::test]
async fn events_show_their_steps() {
    let (port, client) = with_app().await;
    let event = Event {
        id: 0,
        at_ms: 1_772_348_709_042,
        database: DatabaseId(2),
        target: "demo.app".to_owned(),
        kind: EventKind::Failover,
        epoch: Epoch::new(0, 2, 0),
        reason: "postmaster of r3 exited with signal 9".to_owned(),
        reported_by: Some(NodeId(2)),
        from: Some(ReplicaId(3)),
        to: Some(ReplicaId(4)),
        steps: vec![StepTime { name: "detect".to_owned(), micros: 12_100 }],
    };
    port.cluster.apply(Command::Record(event)).unwrap();
    let rows = client.query("SHOW EVENTS", &[]).await.unwrap();
    let [row] = Vec::from_iter(rows.iter().filter(|row| row.get::<_, &str>("event") != "order"))[..] else {
        panic!("{rows:?}")
    };
    assert_eq!(row.get::<_, i64>("id"), 3, "after the audit records of the server and the database");
    assert_eq!(row.get::<_, String>("time"), "2026-03-01T07:05:09.042Z");
    assert_eq!(row.get::<_, String>("event"), "failover");
    assert_eq!(
        (row.get::<_, String>("from"), row.get::<_, String>("to")),
        ("r3".to_owned(), "r4".to_owned())
    );
    assert_eq!(row.get::<_, f64>("total_ms"), 12.1);
    assert_eq!(row.get::<_, String>("steps"), "detect 12.1 ms");
}

async fn refused(client: &Client, statement: &str) -> (String, String) {
    let error = client.simple_query(statement).await.err().unwrap_or_else(|| panic!("{statement} was taken"));
    let db = error.as_db_error().unwrap();
    (db.code().code().to_owned(), format!("{} {}", db.message(), db.hint().unwrap_or_default()))
}

#[tokio::test]
async fn invalid_statements_change_nothing() {
    let (port, client) = with_app().await;
    port.cluster.usable.lock().remove(&NodeId(3));
    let before = port.cluster.state();
    for (statement, code, says) in [
        ("CREATE SERVER demo ADMIN d PASSWORD 'x'", "42710", "already exists"),
        ("CREATE SERVER \"Demo\" ADMIN d PASSWORD 'x'", "42602", "not usable"),
        ("CREATE SERVER s ADMIN postgres PASSWORD 'x'", "42602", "reserved"),
        ("CREATE SERVER s ADMIN d PASSWORD ''", "22023", "password"),
        ("CREATE DATABASE demo.app", "42P04", "already exists"),
        ("CREATE DATABASE dmeo.x", "42704", "Did you mean \"demo\"?"),
        ("CREATE DATABASE demo.template1", "42602", "reserved"),
        ("DROP SERVER demo", "2BP01", "still has databases"),
        ("DROP DATABASE demo.ap", "3D000", "Did you mean \"demo.app\"?"),
        ("SWITCHOVER DATABASE demo.app TO n1", "55000", "already holds the primary"),
        ("SWITCHOVER DATABASE demo.app TO n3", "55000", "not alive"),
        ("SWITCHOVER DATABASE demo.app TO n4", "55000", "holds no voter"),
        ("SWITCHOVER DATABASE demo.app TO n44", "42704", "Did you mean \"n4\"?"),
        ("MOVE REPLICA demo.app FROM n1 TO n4", "55000", "switch over to another node first"),
        ("MOVE REPLICA demo.app FROM n2 TO n3", "55000", "not alive"),
        ("MOVE REPLICA demo.app FROM n4 TO n4", "55000", "holds no replica"),
        ("WAIT OPERATION 999", "42704", "does not exist"),
    ] {
        let (found, text) = refused(&client, statement).await;
        assert_eq!(found, code, "{statement}: {text}");
        assert!(text.contains(says), "{statement}: {text}");
    }
    *port.cluster.leaderless.lock() = true;
    for statement in ["DROP DATABASE demo.app", "ALTER SERVER unknown_here SET tls = 'bound'"] {
        assert_eq!(refused(&client, statement).await.0, "57P03", "{statement}");
    }
    assert_eq!(before, port.cluster.state());
    // SHOW works without a leader.
    assert_eq!(client.query("SHOW DATABASES", &[]).await.unwrap().len(), 1);
}

#[tokio::test]
async fn a_database_needs_two_of_three_fault_domains() {
    let port = port().await;
    let client = admin(&port).await;
    client.batch_execute("CREATE SERVER demo ADMIN demo PASSWORD 'demo'").await.unwrap();
    *port.cluster.usable.lock() = [NodeId(1)].into();
    let (code, text) = refused(&client, "CREATE DATABASE demo.app").await;
    assert_eq!(code, "53000");
    assert!(text.contains("3 nodes in different fault domains are needed, 1 "), "{text}");
    port.cluster.usable.lock().insert(NodeId(2));
    client.batch_execute("CREATE DATABASE demo.app").await.unwrap();
    let map = port.cluster.state();
    let database = map.database_named("demo", "app").unwrap();
    assert_eq!((database.replicas.len(), database.copies), (2, 3));
}

#[tokio::test]
async fn waiting_reports_each_step() {
    let port = port().await;
    let (client, mut reported) = admin_with_notices(&port).await;
    client.batch_execute("CREATE SERVER demo ADMIN demo PASSWORD 'demo'").await.unwrap();
    let operation: String = client.query_one("CREATE DATABASE demo.app", &[]).await.unwrap().get("operation");
    let mut next =
        async || tokio::time::timeout(Duration::from_secs(60), reported.recv()).await.unwrap().unwrap();
    assert_eq!(
        next().await,
        format!("operation {operation} has begun; WAIT OPERATION {operation} follows it to its end")
    );
    let id = OperationId(operation.trim_start_matches("op").parse().unwrap());
    let statement = format!("WAIT OPERATION {operation}");
    let waiting = client.query_one(&statement, &[]);
    tokio::pin!(waiting);
    assert_eq!(
        tokio::select! { n = next() => n, _ = &mut waiting => panic!("ended early") },
        format!("{operation}: recorded")
    );
    let step = OperationStep::Copying { ready: 1, of: 2 };
    let advance = Command::Advance { operation: id, attempt: 0, step, change: None, now_ms: 2_000 };
    port.cluster.apply(advance).unwrap();
    assert_eq!(
        tokio::select! { n = next() => n, _ = &mut waiting => panic!("ended early") },
        format!("{operation}: copying: 1 of 2 ready")
    );
    port.cluster.settle("app");
    let row = waiting.await.unwrap();
    assert_eq!((row.get::<_, String>("state"), row.get::<_, f64>("total_ms")), ("done".to_owned(), 4_000.0));
}

#[tokio::test]
async fn waiting_for_what_fails_is_an_error_with_the_reason() {
    let (port, client) = with_app().await;
    let operation: String = client.query_one("SWITCHOVER DATABASE demo.app TO n2", &[]).await.unwrap().get(0);
    let id = OperationId(operation.trim_start_matches("op").parse().unwrap());
    assert_eq!(refused(&client, "MOVE REPLICA demo.app FROM n2 TO n4").await.0, "55006");
    let state = OperationState::Failed("n2 is behind".to_owned());
    port.cluster.apply(Command::EndOperation { operation: id, attempt: 0, state, now_ms: 9 }).unwrap();
    let (code, text) = refused(&client, &format!("WAIT OPERATION {operation}")).await;
    assert_eq!(code, "58000");
    assert!(text.contains("switchover of demo.app") && text.contains("n2 is behind"), "{text}");
}

/// Ctrl-C in psql.
#[tokio::test]
async fn a_wait_can_be_cancelled() {
    let port = port().await;
    let client = admin(&port).await;
    client.batch_execute("CREATE SERVER demo ADMIN demo PASSWORD 'demo'").await.unwrap();
    let operation: String = client.query_one("CREATE DATABASE demo.app", &[]).await.unwrap().get(0);
    let cancel = client.cancel_token();
    let statement = format!("WAIT OPERATION {operation}");
    let waiting = client.simple_query(&statement);
    tokio::pin!(waiting);
    let error = loop {
        // A cancel request that precedes the statement has no effect, so it is repeated.
        cancel.cancel_query(NoTls).await.unwrap();
        if let Ok(result) = tokio::time::timeout(Duration::from_millis(100), &mut waiting).await {
            break result.err().unwrap();
        }
    };
    assert_eq!(error.code().unwrap().code(), "57014");
    assert_eq!(client.query("SHOW OPERATIONS", &[]).await.unwrap().len(), 1);
}

/// A client repeats a statement with the same key when its outcome is unknown.
#[tokio::test]
async fn a_key_begins_one_operation() {
    let port = port().await;
    let client = admin(&port).await;
    client.batch_execute("CREATE SERVER demo ADMIN demo PASSWORD 'demo'").await.unwrap();
    let statement = "CREATE DATABASE demo.app KEY 'one'";
    let first: String = client.query_one(statement, &[]).await.unwrap().get(0);
    // A repeated statement needs no placement, so it succeeds without usable nodes.
    port.cluster.usable.lock().clear();
    let again: String = client.query_one(statement, &[]).await.unwrap().get(0);
    assert_eq!(first, again);
    let (code, text) = refused(&client, "CREATE DATABASE demo.other KEY 'one'").await;
    assert_eq!(code, "42710", "{text}");
    let row = client.query_one("SHOW OPERATIONS", &[]).await.unwrap();
    assert_eq!(row.get::<_, String>("key"), "one");
    assert_eq!((row.get::<_, i64>("attempt"), row.get::<_, Option<String>>("owner")), (0, None));
    assert_eq!(refused(&client, "CREATE DATABASE demo.x KEY ''").await.0, "42602");
}

#[tokio::test]
async fn operations_other_than_drops_can_be_cancelled() {
    let (port, client) = with_app().await;
    let operation: String = client.query_one("SWITCHOVER DATABASE demo.app", &[]).await.unwrap().get(0);
    let cancelled: String =
        client.query_one(&format!("CANCEL OPERATION {operation}"), &[]).await.unwrap().get(0);
    assert_eq!(operation, cancelled);
    let row = client.query("SHOW OPERATIONS", &[]).await.unwrap().pop().unwrap();
    assert_eq!(row.get::<_, String>("state"), "cancelling");
    let id = OperationId(operation.trim_start_matches("op").parse().unwrap());
    let state = OperationState::Cancelled;
    port.cluster.apply(Command::EndOperation { operation: id, attempt: 0, state, now_ms: 9 }).unwrap();
    assert_eq!(refused(&client, &format!("WAIT OPERATION {operation}")).await.0, "57014");
    assert_eq!(refused(&client, &format!("CANCEL OPERATION {operation}")).await.0, "55000");
    let drop: String = client.query_one("DROP DATABASE demo.app", &[]).await.unwrap().get(0);
    let (code, text) = refused(&client, &format!("CANCEL OPERATION {drop}")).await;
    assert_eq!(code, "55000");
    assert!(text.contains("cannot be taken back"), "{text}");
}

#[tokio::test]
async fn forced_recovery_needs_a_lost_quorum() {
    let (port, client) = with_app().await;
    let force = "FORCE RECOVER DATABASE demo.app ACCEPT DATA LOSS";
    assert_eq!(refused(&client, "FORCE RECOVER DATABASE demo.app").await.0, "42601");
    let (code, text) = refused(&client, force).await;
    assert_eq!(code, "55000");
    assert!(text.contains("nothing is lost"), "{text}");
    let map = port.cluster.map();
    let database = map.databases_called("app").next().unwrap();
    let replica = database.current.primary;
    assert_eq!(refused(&client, &format!("DROP REPLICA demo.app {replica}")).await.0, "55000");
    assert_eq!(refused(&client, "DROP REPLICA demo.app r999").await.0, "42704");
    let change = DatabaseChange::Elect { coordinator: NodeId(2) };
    let elect = Command::Reconfigure { database: database.id, version: database.version, change };
    port.cluster.apply(elect).unwrap();
    assert_eq!(refused(&client, &format!("{force} CANDIDATE n4")).await.0, "55000");
    client.query_one(&format!("{force} CANDIDATE n2"), &[]).await.unwrap();
    assert_eq!(refused(&client, force).await.0, "55006");
}

#[tokio::test]
async fn a_version_conflict_is_retried() {
    let (port, client) = with_app().await;
    let coordinator = NodeId(2);
    let (survivor, lost) = {
        let map = port.cluster.map();
        let current = &map.databases_called("app").next().unwrap().current;
        (current.primary, current.voters.clone())
    };
    port.cluster.change(DatabaseChange::Elect { coordinator });
    port.cluster.change(DatabaseChange::LoseQuorum { coordinator, missing: lost.iter().copied().collect() });
    port.cluster.recover(coordinator, survivor, lost.clone());
    let statement = |replica: &ReplicaId| format!("DROP REPLICA demo.app {replica}");
    *port.cluster.conflicts.lock() = 9;
    client.batch_execute(&statement(lost.first().unwrap())).await.unwrap();
    assert_eq!(*port.cluster.conflicts.lock(), 0, "it was, each time");
    // Retries are limited.
    *port.cluster.conflicts.lock() = 10;
    assert_eq!(refused(&client, &statement(lost.last().unwrap())).await.0, "40001");
}

#[tokio::test]
async fn a_failover_is_explained_row_by_row() {
    let (_port, client) = with_app().await;
    let rows = client.query("EXPLAIN FAILOVER demo.app", &[]).await.unwrap();
    assert_eq!(rows.len(), 3);
    assert_eq!(rows[0].get::<_, String>("role"), "primary");
    assert!(rows[0].get::<_, bool>("could_lead"));
    assert_eq!(rows[1].get::<_, String>("why"), "Its node does not answer.");
    assert!(rows[1].get::<_, String>("would_cover").contains('+'));
    assert!(rows[0].get::<_, String>("counts_in") == "current");
}

#[tokio::test]
async fn alter_server_sets_allowed_addresses() {
    let (_port, client) = with_app().await;
    let allow = async || client.query_one("SHOW SERVERS", &[]).await.unwrap().get::<_, String>("allow");
    assert_eq!(allow().await, "all");
    client.batch_execute("ALTER SERVER demo SET allow = '10.0.0.0/8, ::1'").await.unwrap();
    assert_eq!(allow().await, "10.0.0.0/8, ::1/128");
    for (statement, code) in [
        ("ALTER SERVER demo SET allow = '10.0.0.1/8'", "22023"),
        ("ALTER SERVER demo SET allow = ''", "22023"),
        ("ALTER SERVER demo SET deny = 'all'", "42601"),
        ("ALTER SERVER dmeo SET allow = 'all'", "42704"),
    ] {
        assert_eq!(refused(&client, statement).await.0, code, "{statement}");
    }
    assert_eq!(allow().await, "10.0.0.0/8, ::1/128", "a refused statement changes nothing");
    client.batch_execute("alter server demo set allow = 'all'").await.unwrap();
    assert_eq!(allow().await, "all");
}

#[tokio::test]
async fn alter_server_sets_client_authentication() {
    let (_port, client) = with_app().await;
    let shown = async || {
        let row = client.query_one("SHOW SERVERS", &[]).await.unwrap();
        (row.get::<_, String>("client_auth"), row.get::<_, String>("client_ca"))
    };
    assert_eq!(shown().await, ("password".into(), String::new()));
    // This would lock out all clients.
    let (code, _) = refused(&client, "ALTER SERVER demo SET client_auth = 'certificate'").await;
    assert_eq!(code, "55000");
    let directory = tempfile::tempdir().unwrap();
    quorate_transport::authority::Authority::create(directory.path()).unwrap();
    let ca = std::fs::read_to_string(directory.path().join("ca.pem")).unwrap();
    let key = std::fs::read_to_string(directory.path().join("ca.key")).unwrap();
    client.batch_execute(&format!("ALTER SERVER demo SET client_ca = '{ca}{key}'")).await.unwrap();
    let settings = client.query("SHOW SETTINGS OF demo", &[]).await.unwrap();
    let row = settings.iter().find(|row| row.get::<_, &str>("setting") == "client_ca").unwrap();
    assert_eq!(row.get::<_, &str>("value"), shown().await.1);
    client.batch_execute("ALTER SERVER demo SET client_auth = 'Either'").await.unwrap();
    let (auth, authorities) = shown().await;
    assert!(auth == "either" && authorities.contains("quorate cluster") && authorities.contains("(until "));
    for (statement, code) in [
        ("ALTER SERVER demo SET client_ca = ''", "55000"),
        ("ALTER SERVER demo SET client_ca = 'none'", "22023"),
        ("ALTER SERVER demo SET client_auth = 'maybe'", "22023"),
        ("ALTER SERVER dmeo SET client_auth = 'both'", "42704"),
    ] {
        assert_eq!(refused(&client, statement).await.0, code, "{statement}");
    }
    assert_eq!(shown().await, (auth, authorities), "a refused statement changes nothing");
    client.batch_execute("ALTER SERVER demo SET client_auth = 'password'").await.unwrap();
    client.batch_execute("ALTER SERVER demo SET client_ca = ''").await.unwrap();
    assert_eq!(shown().await, ("password".into(), String::new()));
}

#[tokio::test]
async fn options_and_diagnostics() {
    let (port, client) = with_app().await;
    let row = client.query_one("SHOW DATABASES", &[]).await.unwrap();
    assert_eq!(row.get::<_, String>("reads"), "lease");
    client.batch_execute("ALTER DATABASE demo.app SET reads = 'confirm'").await.unwrap();
    let row = client.query_one("SHOW DATABASES", &[]).await.unwrap();
    assert_eq!(row.get::<_, String>("reads"), "confirm");
    assert_eq!(row.get::<_, String>("commits"), "guarded");
    client.batch_execute("alter database demo.app set commits = 'strict'").await.unwrap();
    let row = client.query_one("SHOW DATABASES", &[]).await.unwrap();
    assert_eq!(row.get::<_, String>("commits"), "strict");
    assert_eq!(row.get::<_, String>("reads"), "confirm", "one option leaves the other");
    assert_eq!(row.get::<_, String>("outcomes"), "tracked");
    client.batch_execute("alter database demo.app set outcomes = 'untracked'").await.unwrap();
    let row = client.query_one("SHOW DATABASES", &[]).await.unwrap();
    assert_eq!(row.get::<_, String>("outcomes"), "untracked");
    let pool = (row.get::<_, String>("pool_mode"), row.get::<_, i64>("pool_size"));
    assert_eq!(pool, ("session".to_owned(), 20));
    client.batch_execute("ALTER DATABASE demo.app SET pool_mode = 'transaction'").await.unwrap();
    client.batch_execute("ALTER DATABASE demo.app SET pool_size = 7").await.unwrap();
    let row = client.query_one("SHOW DATABASES", &[]).await.unwrap();
    let pool = (row.get::<_, String>("pool_mode"), row.get::<_, i64>("pool_size"));
    assert_eq!(pool, ("transaction".to_owned(), 7));
    for refused_value in
        ["pool_mode = 'statement'", "pool_size = 0", "pool_size = '65536'", "pool_size = 'many'"]
    {
        let statement = format!("ALTER DATABASE demo.app SET {refused_value}");
        assert_eq!(refused(&client, &statement).await.0, "22023", "{refused_value}");
    }
    let row = client.query_one("SHOW POOLS", &[]).await.unwrap();
    assert_eq!((row.get::<_, String>("database"), row.get::<_, i64>("used")), ("app".to_owned(), 5));
    assert_eq!(row.get::<_, String>("pinned_by"), "LISTEN \"news\" (2), the cursor \"c\" (1)");
    assert_eq!(refused(&client, "ALTER DATABASE demo.app SET reads = 'never'").await.0, "22023");
    assert_eq!(refused(&client, "ALTER DATABASE demo.app SET commits = 'lease'").await.0, "22023");
    assert_eq!(refused(&client, "ALTER DATABASE demo.app SET writes = 'strict'").await.0, "42601");
    assert_eq!(refused(&client, "ALTER DATABASE demo.no SET reads = 'lease'").await.0, "3D000");
    client.batch_execute("SUSPECT NODE n3").await.unwrap();
    assert_eq!(*port.cluster.suspected.lock(), vec![NodeId(3)]);
    assert_eq!(refused(&client, "SUSPECT NODE n9").await.0, "42704");
    assert_eq!(refused(&client, "FAILPOINT 'x' 'return'").await.0, "55000");
}

#[test]
fn the_stored_refusal_of_a_duplicate_database_is_frozen() {
    use quorate_model::{CommandError, SqlError};
    let refusal = CommandError::database_exists("app");
    assert!(matches!(&refusal, CommandError::AlreadyExists(what) if what == "database \"app\""));
    assert_eq!(SqlError::from(refusal).code, SqlError::DUPLICATE_DATABASE);
}
