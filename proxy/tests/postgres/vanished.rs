//! Requests of clients that have vanished, sent Terminate, or half-closed their connection.
use crate::common::raw::{RawClient, message, query};
use crate::common::*;
use quorate_model::{DatabaseOption, PoolMode};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio_postgres::Client;

const SIZE: u16 = 2;

async fn cluster(postgres: &Postgres, mode: PoolMode) -> Cluster {
    let admin = postgres.admin().await;
    admin.batch_execute("create table if not exists t (a int); grant all on t to demo").await.unwrap();
    let cluster = Cluster::start().await;
    cluster.set(DatabaseOption::PoolMode(mode));
    cluster.set(DatabaseOption::PoolSize(SIZE));
    cluster.open(1, postgres);
    cluster
}

/// A client in a process of its own.
fn psql(cluster: &Cluster, node: usize, sql: &str) -> Child {
    Command::new(bin("psql"))
        .args(["-X", "-h", "127.0.0.1", "-U", "demo", "-d", "app", "-c", sql, "-p"])
        .arg(cluster.nodes[node - 1].proxy.address().port().to_string())
        .env("PGPASSWORD", "demo")
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap()
}

fn kill(clients: Vec<Child>) {
    for mut client in clients {
        client.kill().unwrap();
        client.wait().unwrap();
    }
}

const SERVERS: &str = "select count(*) from pg_stat_activity where usename = 'demo'";

#[tokio::test(flavor = "multi_thread")]
async fn statements_of_vanished_clients_are_cancelled() {
    for mode in [PoolMode::Session, PoolMode::Transaction] {
        let postgres = Postgres::start().await;
        let cluster = cluster(&postgres, mode).await;
        let admin = postgres.admin().await;
        for entry in [1, 2] {
            // The second round would hang if pool slots leaked.
            for _ in 0..2 {
                let clients = (0..SIZE).map(|_| psql(&cluster, entry, "select pg_sleep(600)")).collect();
                let running = format!("{SERVERS} and state = 'active' and query like '%pg_sleep(600)%'");
                until("they run", async || number(&admin, &running).await.unwrap() == i64::from(SIZE)).await;
                kill(clients);
                until("they are cancelled", async || number(&admin, SERVERS).await.unwrap() == 0).await;
            }
            let client = cluster.connect(entry).await;
            soon(client.batch_execute("insert into t values (1)")).await.unwrap();
            drop(client);
            if mode == PoolMode::Transaction {
                let rows = || cluster.nodes[entry - 1].proxy.pools().0;
                until("the places are free", async || rows().iter().all(|row| row.used == 0)).await;
                cluster.set(DatabaseOption::PoolMode(PoolMode::Session));
                until("idle ones are closed", async || number(&admin, SERVERS).await.unwrap() == 0).await;
                cluster.set(DatabaseOption::PoolMode(PoolMode::Transaction));
            } else {
                until("it has ended", async || number(&admin, SERVERS).await.unwrap() == 0).await;
            }
        }
    }
}

/// A commit that waits for its quorum is never cancelled, so its backend keeps its pool slot.
#[tokio::test(flavor = "multi_thread")]
async fn a_pool_slot_is_held_until_its_backend_ends() {
    let postgres = Postgres::start().await;
    let cluster = cluster(&postgres, PoolMode::Transaction).await;
    let admin = postgres.admin().await;
    for entry in [1, 2] {
        postgres.sync_names("ANY 1 (nobody)").await;
        let clients: Vec<_> = (0..SIZE).map(|_| psql(&cluster, entry, "insert into t values (2)")).collect();
        let waiting = format!("{SERVERS} and wait_event = 'SyncRep'");
        until("they wait", async || number(&admin, &waiting).await.unwrap() == i64::from(SIZE)).await;
        kill(clients);
        let late: Vec<_> = (0..4).map(|_| psql(&cluster, entry, "select 1")).collect();
        let rows = || cluster.nodes[entry - 1].proxy.pools().0;
        until("others wait in line", async || rows().iter().any(|row| row.waiting > 0)).await;
        for _ in 0..20 {
            let servers = number(&admin, SERVERS).await.unwrap();
            assert!(servers <= i64::from(SIZE), "{servers} servers for {SIZE} places");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        postgres.sync_names("").await;
        for mut client in late {
            assert!(tokio::task::spawn_blocking(move || client.wait()).await.unwrap().unwrap().success());
        }
        cluster.set(DatabaseOption::PoolMode(PoolMode::Session));
        until("idle ones are closed", async || number(&admin, SERVERS).await.unwrap() == 0).await;
        cluster.set(DatabaseOption::PoolMode(PoolMode::Transaction));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_before_terminate_are_executed() {
    for mode in [PoolMode::Session, PoolMode::Transaction] {
        let postgres = Postgres::start().await;
        let cluster = cluster(&postgres, mode).await;
        let admin = postgres.admin().await;
        for entry in [1, 2] {
            let mut raw = RawClient::log_in(&cluster, entry).await;
            // Exhausts the pool.
            let mut busy = Vec::new();
            for _ in 0..SIZE {
                let client = cluster.connect(entry).await;
                soon(client.batch_execute("begin; select 1")).await.unwrap();
                busy.push(client);
            }
            let requests = [
                query("insert into t select 3 from pg_sleep(1)"),
                query("insert into t select 3 from pg_sleep(1)"),
                message(b'X', b""),
            ];
            raw.0.write_all(&requests.concat()).await.unwrap();
            drop(raw);
            tokio::time::sleep(Duration::from_millis(500)).await;
            drop(busy);
            let count = 2 * entry as i64;
            let sql = "select count(*) from t where a = 3";
            until("both are there", async || number(&admin, sql).await.unwrap() == count).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_half_closed_client_waits_for_a_backend() {
    let postgres = Postgres::start().await;
    let cluster = cluster(&postgres, PoolMode::Transaction).await;
    for entry in [1, 2] {
        let mut raw = RawClient::log_in(&cluster, entry).await;
        let mut busy = Vec::new();
        for _ in 0..SIZE {
            let client = cluster.connect(entry).await;
            soon(client.batch_execute("begin; select 1")).await.unwrap();
            busy.push(client);
        }
        raw.0.write_all(&query("select 'answered' from pg_sleep(1)")).await.unwrap();
        raw.0.shutdown().await.unwrap();
        tokio::time::sleep(Duration::from_millis(500)).await;
        for client in &busy {
            soon(client.batch_execute("commit")).await.unwrap();
        }
        let rest = raw.rest().await;
        assert!(rest.ends_with(b"Z\0\0\0\x05I"), "{}", String::from_utf8_lossy(&rest));
        assert!(String::from_utf8_lossy(&rest).contains("answered"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_cancelled_while_queued_is_not_executed() {
    let postgres = Postgres::start().await;
    let cluster = sharing(&postgres, 1).await;
    let busy = cluster.connect(1).await;
    let cancelled = async |client: &Arc<Client>| {
        let (token, client) = (client.cancel_token(), Arc::clone(client));
        let insert = "insert into t values (1, 'cancelled')";
        let inserting = tokio::spawn(async move { client.batch_execute(insert).await });
        tokio::time::sleep(Duration::from_millis(300)).await;
        soon(token.cancel_query(tokio_postgres::NoTls)).await.unwrap();
        let error = soon(inserting).await.unwrap().unwrap_err();
        assert_eq!(code(&error), "57014", "{error:?}");
    };
    let shares = Arc::new(cluster.connect(1).await);
    soon(busy.batch_execute("begin; select 1")).await.unwrap();
    cancelled(&shares).await;
    soon(busy.batch_execute("commit")).await.unwrap();
    soon(shares.batch_execute("insert into t values (2, 'kept')")).await.unwrap();
    // The same while waiting for a primary.
    cluster.set(DatabaseOption::PoolMode(PoolMode::Session));
    let alone = Arc::new(cluster.connect(1).await);
    cluster.gate(1).close("its Postgres died");
    cluster.elect();
    for client in [&shares, &alone] {
        cancelled(client).await;
    }
    cluster.promote(1);
    cluster.open(1, &postgres);
    for client in [&shares, &alone] {
        soon(client.batch_execute("insert into t values (3, 'kept')")).await.unwrap();
    }
    assert_eq!(text(&alone, "select string_agg(b, ' ') from t").await, "kept kept kept");
}
