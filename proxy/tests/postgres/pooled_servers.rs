//! Assignment, replacement and failover of pooled backends.
use crate::common::raw::{RawClient, startup};
use crate::common::*;
use quorate_model::{DatabaseOption, PoolMode};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use tokio_postgres::Client;

#[tokio::test(flavor = "multi_thread")]
async fn pooled_clients_survive_a_failover() {
    let (first, second) = (Postgres::start().await, Postgres::start().await);
    let cluster = sharing(&first, 2).await;
    second
        .admin()
        .await
        .batch_execute("create table t (a int, b text); grant all on t to demo")
        .await
        .unwrap();
    let clients: Vec<Client> = soon_all((0..8).map(|n| cluster.connect(1 + n % 2)).collect()).await;
    let mut statements = BTreeMap::new();
    for (number, client) in clients.iter().enumerate() {
        soon(client.batch_execute(&format!("set app.me = '{number}'"))).await.unwrap();
        let statement = soon(client.prepare("select current_setting('app.me') || $1::text")).await.unwrap();
        statements.insert(number, statement);
    }
    let open = &clients[0];
    soon(open.batch_execute("begin; insert into t values (1, 'lost')")).await.unwrap();
    for node in [2, 1] {
        fail_over(&cluster, node, if node == 2 { &second } else { &first }, true).await;
        if node == 2 {
            let error = soon(open.batch_execute("insert into t values (1, 'lost')")).await.unwrap_err();
            assert_eq!(code(&error), "40001");
            soon(open.batch_execute("rollback")).await.unwrap();
        }
        for (number, client) in clients.iter().enumerate() {
            let row = soon(client.query_one(&statements[&number], &[&"!"])).await.unwrap();
            assert_eq!(row.get::<_, String>(0), format!("{number}!"));
        }
    }
    assert_eq!(number(&first.admin().await, "select count(*) from t").await.unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gate_parks_without_waiting_for_idle_servers() {
    let postgres = Postgres::start().await;
    let cluster = sharing(&postgres, 4).await;
    let clients: Vec<Client> = soon_all((0..6).map(|n| cluster.connect(1 + n % 2)).collect()).await;
    for client in &clients {
        soon(client.batch_execute("insert into t values (1, 'x')")).await.unwrap();
    }
    assert_eq!(soon(cluster.gate(1).drain(600 * SECOND)).await.cut, 0);
    cluster.open(1, &postgres);
    for client in &clients {
        soon(client.batch_execute("insert into t values (2, 'x')")).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_server_that_has_ended_is_not_used() {
    let postgres = Postgres::start().await;
    let cluster = sharing(&postgres, 4).await;
    for entry in [1, 2] {
        let client = cluster.connect(entry).await;
        for _ in 0..5 {
            soon(client.batch_execute("insert into t values (1, 'x')")).await.unwrap();
            until("its server is free", async || cluster.nodes[0].proxy.pools().0[0].used == 0).await;
            let ended =
                "select count(pg_terminate_backend(pid, 5000)) from pg_stat_activity where usename = 'demo'";
            assert!(number(&postgres.admin().await, ended).await.unwrap() > 0);
            until_backends(&postgres, 0, "true").await;
            if entry == 2 {
                cluster.until_gate_empty(1).await;
                // The entry node learns of it from the gate's node.
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
        soon(client.batch_execute("insert into t values (1, 'x')")).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_backends_do_not_bypass_login_checks() {
    let postgres = Postgres::start().await;
    let cluster = sharing(&postgres, 2).await;
    let client = cluster.connect(1).await;
    soon(client.batch_execute("select 1")).await.unwrap();
    let admin = postgres.admin().await;
    for (deny, permit, code_of) in [
        ("alter role demo nologin", "alter role demo login", "28000"),
        (
            "alter database app owner to quorate; revoke connect on database app from public, demo",
            "grant connect on database app to demo",
            "42501",
        ),
    ] {
        admin.batch_execute(deny).await.unwrap();
        let Err(error) = connect(&cluster.config(1)).await else { panic!("{deny}: came in") };
        assert_eq!(code(&error), code_of, "{error:?}");
        admin.batch_execute(permit).await.unwrap();
        soon(cluster.connect(1).await.batch_execute("select 1")).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_sessions_with_the_same_startup_parameters_share() {
    let postgres = Postgres::start().await;
    let cluster = sharing(&postgres, 2).await;
    let mut seen = BTreeSet::new();
    for _ in 0..3 {
        for zone in ["Asia/Tokyo", "UTC", "Europe/Berlin"] {
            let mut raw = RawClient::connect(&cluster, 1).await;
            raw.authenticate(&startup(0, &[("TimeZone", zone)])).await;
            let reply = raw.until_ready().await;
            assert!(String::from_utf8_lossy(&reply).contains(zone), "told of its own at the beginning");
            raw.send(b'Q', b"select current_setting('timezone')\0").await;
            let reply = raw.until_ready().await;
            assert!(String::from_utf8_lossy(&reply).contains(zone));
            seen.insert(zone);
            until("replaced backends exit", async || servers(&postgres).await <= 2).await;
        }
    }
    assert_eq!(seen.len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn backends_have_a_maximum_lifetime() {
    let postgres = Postgres::start().await;
    let cluster = sharing_with(&postgres, 1, |config| config.server_lifetime = SECOND).await;
    let pid = "select pg_backend_pid()::text";
    for entry in [1, 2] {
        let began = Instant::now();
        let client = cluster.connect(entry).await;
        let first = text(&client, pid).await;
        assert!(text(&client, pid).await == first || began.elapsed() >= SECOND, "replaced too early");
        soon(client.batch_execute("begin; select 1")).await.unwrap();
        let first = text(&client, pid).await;
        tokio::time::sleep(SECOND).await;
        assert_eq!(text(&client, pid).await, first, "not within a transaction");
        soon(client.batch_execute("commit")).await.unwrap();
        assert_ne!(text(&client, pid).await, first);
        // An idle backend is closed too.
        until("it is closed", async || servers(&postgres).await == 0).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backends_are_replaced_on_request() {
    let pid = "select pg_backend_pid()::text";
    for mode in [PoolMode::Transaction, PoolMode::Session] {
        let postgres = Postgres::start().await;
        let cluster = sharing(&postgres, 2).await;
        cluster.set(DatabaseOption::PoolMode(mode));
        for entry in [1, 2] {
            let (idle, works, holds) =
                (cluster.connect(entry).await, cluster.connect(entry).await, cluster.connect(entry).await);
            soon(holds.batch_execute("create temp table mine (a int)")).await.unwrap();
            soon(idle.batch_execute("set app.me = 'idle'")).await.unwrap();
            let before = text(&idle, pid).await;
            soon(works.batch_execute("begin; select 1")).await.unwrap();
            let (busy, held) = (text(&works, pid).await, text(&holds, pid).await);
            // The proxy queries a session's state after a short pause.
            tokio::time::sleep(Duration::from_millis(200)).await;
            // Requested at the other node.
            let silent = soon(cluster.nodes[2 - entry].proxy.reconnecter()(cluster.database)).await;
            assert!(silent.is_empty(), "{silent:?}");
            assert_eq!(text(&works, pid).await, busy, "not within a transaction");
            soon(works.batch_execute("commit")).await.unwrap();
            let now = [text(&works, pid).await, text(&idle, pid).await];
            assert!(!now.contains(&busy) && !now.contains(&before), "{mode:?}: {now:?}");
            assert_eq!(text(&idle, "select current_setting('app.me')").await, "idle");
            assert_eq!(text(&holds, pid).await, held, "what cannot be made anew is kept");
            soon(holds.batch_execute("select * from mine")).await.unwrap();
        }
    }
}

/// As in PostgreSQL, existing sessions keep their values.
#[tokio::test(flavor = "multi_thread")]
async fn new_sessions_get_changed_role_and_database_defaults() {
    let postgres = Postgres::start().await;
    let cluster = sharing(&postgres, 2).await;
    for (number, (order, name)) in [
        ("alter role demo set", "statement_timeout"),
        ("alter database app set", "lock_timeout"),
        ("alter role demo in database app set", "idle_in_transaction_session_timeout"),
    ]
    .into_iter()
    .enumerate()
    {
        for entry in [1, 2] {
            let value = format!("{}s", 10 * (number + 1) + entry);
            let shown = format!("select current_setting('{name}')");
            let before = cluster.connect(entry).await;
            let had = text(&before, &shown).await;
            soon(before.batch_execute(&format!("{order} {name} = '{value}'"))).await.unwrap();
            let after = cluster.connect(entry).await;
            for _ in 0..3 {
                assert_eq!(text(&after, &shown).await, value, "{order}");
                assert_eq!(text(&before, &shown).await, had, "{order}");
            }
        }
    }
}

/// A listening client sends no request that would trigger a new attachment.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_listens_hears_from_the_next_primary() {
    let (first, second) = (Postgres::start().await, Postgres::start().await);
    for (entry, mode) in [
        (1, PoolMode::Session),
        (2, PoolMode::Session),
        (1, PoolMode::Transaction),
        (2, PoolMode::Transaction),
    ] {
        let cluster = Cluster::start().await;
        cluster.set(DatabaseOption::PoolMode(mode));
        cluster.open(1, &first);
        until_backends(&first, 0, "true").await;
        let mut raw = RawClient::log_in(&cluster, entry).await;
        raw.send(b'Q', b"listen news\0").await;
        raw.until_ready().await;
        raw.send(b'Q', b"prepare one as select 1\0").await;
        raw.until_ready().await;
        until_state_queried(&first, 1).await;
        raw.send(b'S', b"").await;
        raw.until_ready().await;
        fail_over(&cluster, 2, &second, true).await;
        let admin = second.admin().await;
        // The restored LISTEN cannot be observed, so the notification is repeated.
        let notifying = tokio::spawn(async move {
            while admin.batch_execute("notify news, 'hello'").await.is_ok() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        });
        let mut heard = raw.message().await;
        while heard.0 == b'S' {
            heard = raw.message().await;
        }
        assert!(
            String::from_utf8_lossy(&heard.1).contains("notifications may have been missed"),
            "{heard:?}"
        );
        let heard = raw.message().await;
        assert_eq!(heard.0 as char, 'A', "{mode:?} by node {entry}: {heard:?}");
        notifying.abort();
        raw.send(b'Q', b"execute one\0").await;
        assert!(raw.messages_until_ready().await.iter().any(|(tag, _)| *tag == b'D'));
    }
}
