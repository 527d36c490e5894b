//! Transaction pooling as clients see it.
use crate::common::raw::{RawClient, bind, message, parse, sync};
use crate::common::*;
use quorate_model::{DatabaseOption, PoolMode};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio_postgres::Client;

/// The reasons why sessions at that node are pinned.
fn pinned(cluster: &Cluster, node: usize) -> Vec<String> {
    cluster.nodes[node - 1].proxy.pools().1.into_iter().map(|(_, why)| why.to_string()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_block_takes_a_server_from_its_first_statement_on() {
    let postgres = Postgres::start().await;
    let cluster = sharing(&postgres, 1).await;
    for entry in [1, 2] {
        let (thinks, works) = (cluster.connect(entry).await, cluster.connect(entry).await);
        soon(thinks.batch_execute("begin")).await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
        soon(works.batch_execute("begin")).await.unwrap();
        soon(works.execute("insert into t values (1, 'a')", &[])).await.unwrap();
        soon(works.batch_execute("commit")).await.unwrap();
        soon(thinks.execute("insert into t values (2, 'b')", &[])).await.unwrap();
        soon(thinks.batch_execute("rollback")).await.unwrap();
        let counted = soon(works.query_one("select count(*), max(a) from t", &[])).await.unwrap();
        assert_eq!((counted.get::<_, i64>(0), counted.get::<_, i32>(1)), (entry as i64, 1));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn many_clients_share_a_few_servers() {
    let postgres = Postgres::start().await;
    let cluster = Arc::new(sharing_with(&postgres, 3, |config| config.workers = 2).await);
    for entry in [1, 2] {
        let mut clients = JoinSet::new();
        for number in 0..16 {
            let cluster = Arc::clone(&cluster);
            clients.spawn(async move {
                let client = cluster.connect(entry).await;
                let name = format!("client {number}");
                soon(
                    client.batch_execute(&format!("set application_name = '{name}'; set app.me = '{name}'")),
                )
                .await
                .unwrap();
                let insert = soon(client.prepare("insert into t values ($1, $2)")).await.unwrap();
                let me = soon(
                    client.prepare("select current_setting('app.me'), current_setting('application_name')"),
                )
                .await
                .unwrap();
                for turn in 0..20 {
                    soon(client.execute(&insert, &[&turn, &name])).await.unwrap();
                    let row = soon(client.query_one(&me, &[])).await.unwrap();
                    assert_eq!((row.get(0), row.get(1)), (name.as_str(), name.as_str()));
                    if turn % 5 == 0 {
                        soon(client.batch_execute("begin; insert into t values (0, 'gone')")).await.unwrap();
                        soon(client.batch_execute("rollback")).await.unwrap();
                    }
                }
            });
        }
        while let Some(client) = clients.join_next().await {
            client.unwrap();
        }
        until("replaced backends exit", async || (1..=6).contains(&servers(&postgres).await)).await;
        until("all servers are idle", async || {
            let rows = cluster.nodes[entry - 1].proxy.pools().0;
            rows.len() == 1 && rows[0].used == 0 && rows[0].idle <= 3 && rows[0].waiting == 0
        })
        .await;
    }
    let admin = postgres.admin().await;
    assert_eq!(number(&admin, "select count(*) from t").await.unwrap(), 2 * 16 * 20);
    assert_eq!(number(&admin, "select count(distinct b) from t").await.unwrap(), 16);
    // Turning pooling off closes the pool's backends.
    cluster.set(DatabaseOption::PoolMode(PoolMode::Session));
    until("they are closed", async || servers(&postgres).await == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_is_idle_costs_no_server_and_finds_what_it_set() {
    let postgres = Postgres::start().await;
    let cluster = sharing(&postgres, 2).await;
    let clients: Vec<Client> = soon_all((0..30).map(|n| cluster.connect(1 + n % 2)).collect()).await;
    assert!(servers(&postgres).await <= 4, "two nodes with two servers each");
    soon(
        clients[0].batch_execute("set timezone = 'Asia/Tokyo'; set role demo; set search_path = pg_catalog"),
    )
    .await
    .unwrap();
    for client in &clients {
        soon(client.batch_execute("select 1")).await.unwrap();
        let zone = text(client, "select current_setting('timezone')").await;
        assert_eq!(zone == "Asia/Tokyo", std::ptr::eq(client, &clients[0]));
        let path = text(client, "select current_setting('search_path')").await;
        assert_eq!(path == "pg_catalog", std::ptr::eq(client, &clients[0]));
    }
    // Rolled-back and local settings do not persist.
    soon(clients[1].batch_execute("begin; set timezone = 'Asia/Tokyo'; rollback")).await.unwrap();
    soon(clients[1].batch_execute("begin; set local timezone = 'Asia/Tokyo'; commit")).await.unwrap();
    assert_ne!(text(&clients[1], "select current_setting('timezone')").await, "Asia/Tokyo");
    soon(clients[0].batch_execute("reset all")).await.unwrap();
    assert_ne!(text(&clients[0], "select current_setting('timezone')").await, "Asia/Tokyo");
}

#[tokio::test(flavor = "multi_thread")]
async fn unmovable_state_pins_a_client() {
    let postgres = Postgres::start().await;
    let cluster = sharing(&postgres, 2).await;
    let other = cluster.connect(1).await;
    for (make, why, end) in [
        ("listen news", "LISTEN \"news\"", "unlisten news"),
        ("create temp table mine (a int)", "the temporary object \"mine\"", "drop table mine"),
        ("select pg_advisory_lock(7)", "the advisory lock \"0, 7\"", "select pg_advisory_unlock(7)"),
        ("declare c cursor with hold for select 1", "the cursor \"c\"", "close c"),
        ("prepare p as select 1", "statements made by PREPARE", "deallocate p"),
        ("listen news; create temp table mine (a int)", "the temporary object \"mine\"", "discard all"),
    ] {
        let client = cluster.connect(1).await;
        soon(client.batch_execute(make)).await.unwrap();
        until(why, async || pinned(&cluster, 1) == [why]).await;
        let pid = text(&client, "select pg_backend_pid()::text").await;
        for _ in 0..5 {
            // The other client gets the other backend.
            assert_ne!(text(&other, "select pg_backend_pid()::text").await, pid, "{make}");
            assert_eq!(text(&client, "select pg_backend_pid()::text").await, pid, "{make}");
        }
        soon(client.batch_execute(end)).await.unwrap();
        until(end, async || pinned(&cluster, 1).is_empty()).await;
        until("free again", async || cluster.nodes[0].proxy.pools().0[0].used == 0).await;
    }
    // A pinned backend is closed with its session, so that no other client inherits its state.
    let client = cluster.connect(1).await;
    soon(client.batch_execute("create temp table mine (a int)")).await.unwrap();
    drop(client);
    until("its server is gone", async || cluster.nodes[0].proxy.pools().0.iter().all(|row| row.used == 0))
        .await;
    // The backend drops the table as it exits, which may be after its slot is free.
    for _ in 0..4 {
        assert_eq!(code(&soon(other.batch_execute("table mine")).await.unwrap_err()), "42P01");
    }
    let tables = "select count(*) from pg_class where relname = 'mine'";
    until("the table is dropped", async || number(&other, tables).await.unwrap() == 0).await;
}

/// The function's effect is unknown until the catalog is read again, and PostgreSQL does not list custom
/// settings.
#[tokio::test(flavor = "multi_thread")]
async fn a_setting_that_a_new_function_named_stays_with_its_client() {
    let postgres = Postgres::start().await;
    let cluster = sharing(&postgres, 2).await;
    let definer = cluster.connect(1).await;
    for (round, body) in [
        "select set_config(a, '16', false)",
        "select set_config('my.' || substr(a, 4), '16', false)",
        // Calls the function of the first round.
        "select f0(a)",
    ]
    .into_iter()
    .enumerate()
    {
        let client = cluster.connect(1).await;
        let function = format!("create function f{round}(a text) returns text language sql as $$ {body} $$");
        soon(definer.batch_execute(&function)).await.unwrap();
        assert_eq!(text(&client, &format!("select f{round}('my.b')")).await, "16");
        for _ in 0..3 {
            assert_eq!(
                text(&definer, "select coalesce(current_setting('my.b', true), '')").await,
                "",
                "{body}"
            );
            assert_eq!(text(&client, "select current_setting('my.b', true)").await, "16", "{body}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_text_defines_and_uses_at_once_stays_with_its_client() {
    let postgres = Postgres::start().await;
    let cluster = sharing(&postgres, 1).await;
    let (client, other) = (cluster.connect(1).await, cluster.connect(1).await);
    let is_read = async || cluster.gate(1).catalog.current().1.is_some();
    let table = "create table numbered (id serial); insert into numbered default values";
    soon(client.batch_execute(table)).await.unwrap();
    assert_eq!(code(&soon(other.batch_execute("select lastval()")).await.unwrap_err()), "55000");
    // Asking has pinned it to the only backend.
    drop(other);
    let other = cluster.connect(1).await;

    until("the catalog is read", is_read).await;
    let function = "create function f() returns text language sql as $$ select set_config('my.b', '7', false) $$; select f()";
    soon(client.batch_execute(function)).await.unwrap();
    assert_eq!(text(&other, "select coalesce(current_setting('my.b', true), '')").await, "");
    assert_eq!(text(&client, "select current_setting('my.b', true)").await, "7");
}

/// Each state query would double the time of a migration's statement.
#[tokio::test(flavor = "multi_thread")]
async fn the_catalog_serves_through_plain_ddl_unless_other_ddl_overlaps() {
    let postgres = Postgres::start().await;
    let cluster = sharing(&postgres, 2).await;
    let (client, other, gate) = (cluster.connect(1).await, cluster.connect(2).await, cluster.gate(1));
    let define = async |name: &str, body: &str| {
        let sql =
            format!("create or replace function {name}() returns text language sql as $$ select {body} $$");
        soon(other.batch_execute(&sql)).await.unwrap();
        until("the catalog is read", async || gate.catalog.current().1.is_some()).await;
        gate.catalog.presumed().basis.unwrap()
    };
    // Newer minor versions lock the function that a new default calls, so the one that changes is behind it.
    define("g", "'x'").await;
    let basis = define("f", "g()").await;
    for sql in
        ["begin", "create table m (id serial)", "alter table m add b text default f()", "table m", "commit"]
    {
        soon(client.execute(sql, &[])).await.unwrap();
        assert_eq!(gate.catalog.presumed().basis, Some(basis), "{sql}");
    }

    // The default is harmless when it is set, and no longer when that is committed.
    soon(client.batch_execute("begin; create table n (b text default f())")).await.unwrap();
    let basis = define("g", "set_config('my.b', '7', false)").await;
    soon(client.batch_execute("commit")).await.unwrap();
    assert_ne!(gate.catalog.presumed().basis, Some(basis));
}

#[tokio::test(flavor = "multi_thread")]
async fn notifications_come_while_a_client_listens() {
    let postgres = Postgres::start().await;
    let cluster = sharing(&postgres, 2).await;
    let mut raw = RawClient::log_in(&cluster, 1).await;
    raw.send(b'Q', b"listen news\0").await;
    raw.until_ready().await;
    let client = cluster.connect(2).await;
    soon(client.batch_execute("notify news, 'hello'")).await.unwrap();
    let (tag, body) = raw.message().await;
    assert!(tag == b'A' && body.ends_with(b"news\0hello\0"));
    // A block holds notifications back, so the backend must be in it when BEGIN is answered.
    let admin = postgres.admin().await;
    let in_block = "select count(*) from pg_stat_activity where state = 'idle in transaction'";
    for _ in 0..20 {
        raw.send(b'Q', b"begin\0").await;
        raw.until_ready().await;
        assert_eq!(number(&admin, in_block).await.unwrap(), 1);
        raw.send(b'Q', b"commit\0").await;
        raw.until_ready().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_keeps_its_server_and_others_wait_in_line() {
    let postgres = Postgres::start().await;
    let cluster = sharing(&postgres, 1).await;
    let first = cluster.connect(1).await;
    soon(first.batch_execute("begin; insert into t values (1, 'first')")).await.unwrap();
    let mut line = JoinSet::new();
    for number in 0..3 {
        let client = cluster.connect(1).await;
        line.spawn(async move {
            let served = client.batch_execute(&format!("insert into t values (2, '{number}')")).await;
            (served.map_err(|error| code(&error)), client)
        });
        until("it waits", async || cluster.nodes[0].proxy.pools().0[0].waiting == number + 1).await;
    }
    soon(first.batch_execute("commit")).await.unwrap();
    while let Some(served) = soon(line.join_next()).await {
        assert_eq!(served.unwrap().0, Ok(()));
    }
    let order = "select string_agg(b, ',' order by ctid) from t where a = 2";
    assert_eq!(text(&first, order).await, "0,1,2", "in the order in which they came");
    // A client that disconnects leaves the queue.
    let mut raw = RawClient::log_in(&cluster, 1).await;
    soon(first.batch_execute("begin; select 1")).await.unwrap();
    raw.send(b'Q', b"insert into t values (3, 'gone')\0").await;
    until("it waits", async || cluster.nodes[0].proxy.pools().0[0].waiting == 1).await;
    drop(raw);
    until("it is forgotten", async || cluster.nodes[0].proxy.pools().0[0].waiting == 0).await;
    soon(first.batch_execute("commit")).await.unwrap();
    assert_eq!(number(&first, "select count(*) from t where a = 3").await.unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_wait_for_a_backend_times_out_and_the_session_survives() {
    let postgres = Postgres::start().await;
    let cluster = sharing_with(&postgres, 1, |config| config.hold = 4 * SECOND).await;
    let first = cluster.connect(1).await;
    soon(first.batch_execute("begin; select 1")).await.unwrap();
    let late = cluster.connect(1).await;
    let error = soon(late.batch_execute("select 1")).await.unwrap_err();
    assert_eq!(code(&error), "53300");
    assert!(error.as_db_error().unwrap().hint().unwrap().contains("SHOW POOLS"));
    soon(first.batch_execute("commit")).await.unwrap();
    soon(late.batch_execute("select 1")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_wait_sends_a_notice() {
    let postgres = Postgres::start().await;
    let cluster = sharing(&postgres, 1).await;
    let mut raw = RawClient::log_in(&cluster, 1).await;
    let first = cluster.connect(1).await;
    soon(first.batch_execute("begin; select 1")).await.unwrap();
    raw.send(b'Q', b"select 1\0").await;
    let (tag, body) = raw.message().await;
    assert!(tag == b'N' && String::from_utf8_lossy(&body).contains("waiting for a server connection"));
    soon(first.batch_execute("commit")).await.unwrap();
    assert!(raw.until_ready().await.ends_with(b"I"));
}

/// Each client sees only its own prepared statements, while its backend changes.
#[tokio::test(flavor = "multi_thread")]
async fn prepared_statements_are_private_to_each_client() {
    let postgres = Postgres::start().await;
    let cluster = sharing(&postgres, 2).await;
    let execute = || [message(b'E', &[0; 5]), message(b'S', &[])].concat();
    async fn rows(raw: &mut RawClient, bytes: Vec<u8>) -> (String, Vec<u8>) {
        use tokio::io::AsyncWriteExt;
        raw.0.write_all(&bytes).await.unwrap();
        let mut tags = String::new();
        let mut value = Vec::new();
        for (tag, body) in raw.messages_until_ready().await {
            tags.push(tag as char);
            match tag {
                b'D' => value = body[6..].to_vec(),
                b'E' => value = body,
                _ => {}
            }
        }
        (tags, value)
    }
    // All clients use the same names for different statements.
    let mut clients = Vec::new();
    for number in 0..4 {
        let mut raw = RawClient::log_in(&cluster, 1 + number % 2).await;
        let named = parse("s", &format!("select {number}"));
        assert_eq!(rows(&mut raw, [named, sync()].concat()).await.0, "1Z");
        let unnamed = parse("", &format!("select {}", 100 + number));
        assert_eq!(rows(&mut raw, [unnamed, sync()].concat()).await.0, "1Z");
        clients.push(raw);
    }
    for round in 0..3 {
        // Each client in turn opens a transaction.
        for busy in 0..4 {
            use tokio::io::AsyncWriteExt;
            clients[busy].0.write_all(&message(b'Q', b"begin\0")).await.unwrap();
            clients[busy].until_ready().await;
            for number in (0..4).filter(|number| *number != busy) {
                let raw = &mut clients[number];
                let (tags, value) = rows(raw, [bind("s"), execute()].concat()).await;
                assert_eq!((tags.as_str(), value), ("2DCZ", number.to_string().into_bytes()));
                if round > 0 || busy > 0 {
                    // A simple query may have destroyed the unnamed statement.
                    continue;
                }
                let unnamed = rows(raw, [bind(""), execute()].concat()).await;
                assert_eq!(unnamed, ("2DCZ".to_owned(), (100 + number).to_string().into_bytes()));
            }
            clients[busy].0.write_all(&message(b'Q', b"commit\0")).await.unwrap();
            clients[busy].until_ready().await;
        }
    }
    for raw in &mut clients {
        let (tags, error) = rows(raw, [bind(""), execute()].concat()).await;
        assert!(tags == "EZ" && String::from_utf8_lossy(&error).contains("26000"), "nobody else's");
        let (tags, error) = rows(raw, [bind("other"), execute()].concat()).await;
        assert!(tags == "EZ" && String::from_utf8_lossy(&error).contains("26000"));
        let (tags, error) = rows(raw, [parse("s", "select 8"), sync()].concat()).await;
        let error = String::from_utf8_lossy(&error).into_owned();
        assert!(tags == "EZ" && error.contains("42P05") && error.contains("\"s\""), "it is taken: {error}");
        let close = message(b'C', b"Ss\0");
        assert_eq!(rows(raw, [close, sync()].concat()).await.0, "3Z");
        assert_eq!(rows(raw, [bind("s"), execute()].concat()).await.0, "EZ", "closed");
        let deallocate = [parse("d", "select 7"), sync()].concat();
        assert_eq!(rows(raw, deallocate).await.0, "1Z");
        assert_eq!(rows(raw, message(b'Q', b"DEALLOCATE d\0")).await.0, "CZ");
        assert_eq!(rows(raw, [bind("d"), execute()].concat()).await.0, "EZ", "deallocated");
    }
    // A batch that fails in the middle, with a statement that is not on the server yet.
    let raw = &mut clients[0];
    let broken = [parse("x", "select 1"), parse("y", "select nonsense"), bind("x"), execute()].concat();
    assert_eq!(rows(raw, broken).await.0, "1EZ");
    assert_eq!(rows(raw, [bind("x"), execute()].concat()).await.0, "2DCZ");
    assert_eq!(rows(raw, [bind("y"), execute()].concat()).await.0, "EZ");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_statement_prepared_after_a_change_of_its_table_works_everywhere() {
    let postgres = Postgres::start().await;
    let cluster = sharing(&postgres, 2).await;
    // Prepares the statement on both backends before the change.
    let (old, other) = (cluster.connect(1).await, cluster.connect(1).await);
    let sql = "select * from t";
    let before = soon(old.prepare(sql)).await.unwrap();
    soon(old.query(&before, &[])).await.unwrap();
    soon(other.batch_execute("begin; select 1")).await.unwrap();
    soon(old.query(&before, &[])).await.unwrap();
    soon(other.batch_execute("commit")).await.unwrap();
    postgres
        .admin()
        .await
        .batch_execute("alter table t add column c int; insert into t values (1, 'x', 2)")
        .await
        .unwrap();
    for _ in 0..3 {
        let client = cluster.connect(1).await;
        let after = soon(client.prepare(sql)).await.unwrap();
        for _ in 0..4 {
            let rows = soon(client.query(&after, &[])).await.unwrap();
            assert_eq!((rows.len(), rows[0].len()), (1, 3));
        }
        soon(other.batch_execute("begin; select 1")).await.unwrap();
        assert_eq!(soon(client.query(&after, &[])).await.unwrap()[0].len(), 3);
        soon(other.batch_execute("commit")).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn more_statements_than_are_remembered_pin_a_client() {
    use tokio::io::AsyncWriteExt;
    let postgres = Postgres::start().await;
    let cluster = sharing(&postgres, 2).await;
    let parse = |n: usize| message(b'P', format!("s{n}\0select {n}\0\0\0").as_bytes());
    let mut raw = RawClient::log_in(&cluster, 1).await;
    for from in [0, 600] {
        let batch: Vec<u8> = (from..from + 600).flat_map(parse).chain(message(b'S', b"")).collect();
        raw.0.write_all(&batch).await.unwrap();
        assert_eq!(raw.messages_until_ready().await.len(), 601);
    }
    let why = "more prepared statements than are remembered";
    until(why, async || pinned(&cluster, 1) == [why]).await;
    for n in [0, 599, 1_100, 1_199] {
        let bind = message(b'B', &[b"\0s", n.to_string().as_bytes(), &[0; 7]].concat());
        raw.0.write_all(&[bind, message(b'E', &[0; 5]), message(b'S', b"")].concat()).await.unwrap();
        let reply = raw.messages_until_ready().await;
        assert!(reply[1].0 == b'D' && reply[1].1.ends_with(n.to_string().as_bytes()), "{reply:?}");
    }
    raw.send(b'Q', b"deallocate all\0").await;
    raw.until_ready().await;
    until("free again", async || pinned(&cluster, 1).is_empty()).await;
    // There is a hard limit too.
    let (mut read, mut write) = raw.0.into_split();
    let batch: Vec<u8> = (0..20_000).flat_map(parse).chain(message(b'S', b"")).collect();
    let writing = tokio::spawn(async move { write.write_all(&batch).await });
    let mut reply = Vec::new();
    // The connection may be reset, because the client is still sending.
    let _ = soon(tokio::io::AsyncReadExt::read_to_end(&mut read, &mut reply)).await;
    drop(soon(writing).await.unwrap());
    assert!(reply.windows(5).any(|w| w == b"08P01"), "{} bytes", reply.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_cancel_hits_nobody_else() {
    let postgres = Postgres::start().await;
    let cluster = Arc::new(sharing(&postgres, 1).await);
    for entry in [1, 2] {
        let victim = cluster.connect(entry).await;
        let mut turns = JoinSet::new();
        let asks = cluster.connect(entry).await;
        let token = asks.cancel_token();
        let done = Arc::new(std::sync::atomic::AtomicBool::new(false));
        for _ in 0..2 {
            let (token, done) = (token.clone(), Arc::clone(&done));
            turns.spawn(async move {
                while !done.load(std::sync::atomic::Ordering::SeqCst) {
                    let _ = token.cancel_query(tokio_postgres::NoTls).await;
                    tokio::time::sleep(Duration::from_millis(2)).await;
                }
            });
        }
        let mut cancelled = 0;
        for _ in 0..150 {
            // The clients alternate on one backend, and only one of them may be cancelled. Its statement is
            // long until the first cancel has hit.
            let text = if cancelled == 0 { "select pg_sleep(1)" } else { "select pg_sleep(0.003)" };
            cancelled += u32::from(soon(asks.batch_execute(text)).await.is_err());
            soon(victim.batch_execute("select pg_sleep(0.001)")).await.unwrap();
        }
        done.store(true, std::sync::atomic::Ordering::SeqCst);
        while let Some(turn) = turns.join_next().await {
            turn.unwrap();
        }
        assert!(cancelled > 0, "no cancel came in time");
    }
}

/// Preparing a statement again within a transaction neither aborts it nor makes its local settings persist.
#[tokio::test(flavor = "multi_thread")]
async fn a_local_setting_ends_with_its_transaction_whatever_is_prepared_within() {
    let postgres = Postgres::start().await;
    let cluster = sharing(&postgres, 2).await;
    let client = cluster.connect(1).await;
    let day = soon(client.prepare("select '03/04/2024'::date::text")).await.unwrap();
    let _gone = soon(client.prepare("select '03/04/2024'::date, a from t")).await.unwrap();
    postgres.admin().await.batch_execute("drop table t").await.unwrap();
    // Each round gets a new backend with nothing prepared.
    for _ in 0..3 {
        client.batch_execute("begin; set local datestyle = 'SQL, DMY'").await.unwrap();
        assert_eq!(soon(client.query_one(&day, &[])).await.unwrap().get::<_, &str>(0), "04/03/2024");
        assert_eq!(text(&client, "select current_setting('datestyle')").await, "SQL, DMY");
        client.batch_execute("commit").await.unwrap();
        assert_eq!(text(&client, "select current_setting('datestyle')").await, "ISO, MDY");
        // The driver closes that statement without waiting, which could take a backend after the check below.
        client.batch_execute("select 1").await.unwrap();
        // A backend that is ended while the client holds it takes the session with it.
        until("its server is free", async || cluster.nodes[0].proxy.pools().0[0].used == 0).await;
        let end = "select pg_terminate_backend(pid) from pg_stat_activity where usename = 'demo'";
        postgres.admin().await.batch_execute(end).await.unwrap();
        until("its server is gone", async || servers(&postgres).await == 0).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
