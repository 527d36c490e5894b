//! When a transaction block is opened on its backend, and what happens to it when the backend is lost.
use crate::common::raw::{RawClient, message, query};
use crate::common::*;
use quorate_model::{DatabaseOption, PoolMode};
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_block_moves_to_the_next_primary() {
    let (first, second) = (Postgres::start().await, Postgres::start().await);
    second.admin().await.batch_execute("create table t (a int); grant all on t to demo").await.unwrap();
    for entry in [1, 2] {
        let cluster = Cluster::start().await;
        cluster.open(1, &first);
        let client = soon(cluster.connect(entry)).await;
        client.batch_execute("select 1").await.unwrap();
        cluster.gate(1).close("its Postgres died");
        cluster.elect();
        cluster.until_gate_empty(1).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
        // BEGIN needs no primary.
        soon(client.batch_execute("begin")).await.unwrap();
        cluster.promote(2);
        cluster.open(2, &second);
        soon(client.batch_execute("insert into t values (1)")).await.unwrap();
        soon(client.batch_execute("rollback")).await.unwrap();
        let admin = second.admin().await;
        assert_eq!(number(&admin, "select count(*) from t").await.unwrap(), 0, "it was in the block");
        soon(client.batch_execute("begin")).await.unwrap();
        soon(client.execute("insert into t values (2)", &[])).await.unwrap();
        soon(client.batch_execute("commit")).await.unwrap();
        assert_eq!(number(&admin, "select count(*) from t where a = 2").await.unwrap(), 1);
        admin.batch_execute("truncate t").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_idle_block_is_opened_on_its_backend() {
    let postgres = Postgres::start().await;
    for entry in [1, 2] {
        let cluster = Cluster::start().await;
        cluster.open(1, &postgres);
        let client = soon(cluster.connect(entry)).await;
        client.batch_execute("set application_name = 'waiting'; select 1").await.unwrap();
        client.batch_execute("begin").await.unwrap();
        until_backends(&postgres, 1, "application_name = 'waiting' and state = 'idle in transaction'").await;
        tokio::time::sleep(Duration::from_millis(300)).await;
        let ago = "select now() < clock_timestamp() - interval '300 ms'";
        assert!(client.query_one(ago, &[]).await.unwrap().get::<_, bool>(0), "its time is that of its BEGIN");
        client.batch_execute("select nothing").await.unwrap_err();
        assert_eq!(code(&client.batch_execute("select 1").await.unwrap_err()), "25P02");
        client.batch_execute("commit; select 1").await.unwrap();
    }
}

/// A lost block stays failed until the client ends it. Otherwise a client that ignores errors (a script, a
/// pipeline) would commit the rest of it statement by statement.
#[tokio::test(flavor = "multi_thread")]
async fn a_block_that_is_lost_has_failed_until_it_is_ended() {
    let (first, second) = (Postgres::start().await, Postgres::start().await);
    for postgres in [&first, &second] {
        postgres.admin().await.batch_execute("create table t (a int); grant all on t to demo").await.unwrap();
    }
    let extended = |text: &str| {
        let parse = message(b'P', &[b"\0", text.as_bytes(), b"\0\0\0"].concat());
        [parse, message(b'B', &[0; 8]), message(b'E', &[0; 5]), message(b'S', &[])].concat()
    };
    async fn exchange(raw: &mut RawClient, bytes: Vec<u8>) -> String {
        use tokio::io::AsyncWriteExt;
        raw.0.write_all(&bytes).await.unwrap();
        let mut reply = String::new();
        for (tag, body) in raw.messages_until_ready().await {
            reply.push(tag as char);
            let text = String::from_utf8_lossy(&body).into_owned();
            match tag {
                b'E' => reply += text.split('\0').find_map(|field| field.strip_prefix('C')).unwrap(),
                b'C' => reply += text.trim_end_matches('\0'),
                b'Z' => reply += &text,
                _ => {}
            }
        }
        reply
    }
    for (entry, mode) in [
        (1, PoolMode::Session),
        (2, PoolMode::Session),
        (1, PoolMode::Transaction),
        (2, PoolMode::Transaction),
    ] {
        let cluster = Cluster::start().await;
        cluster.set(DatabaseOption::PoolMode(mode));
        cluster.open(1, &first);
        let mut clients = Vec::new();
        for _ in 0..6 {
            let mut raw = RawClient::log_in(&cluster, entry).await;
            assert_eq!(exchange(&mut raw, query("begin")).await, "CBEGINZT");
            assert_eq!(exchange(&mut raw, query("insert into t values (1)")).await, "CINSERT 0 1ZT");
            clients.push(raw);
        }
        fail_over(&cluster, 2, &second, true).await;
        let [simple, other, commits, rolls_back, again, mentions] = &mut clients[..] else {
            panic!("six clients")
        };
        // Neither statement ends the block, despite its keywords.
        assert_eq!(exchange(mentions, query("update t set a = 3 as committed")).await, "E40001ZE");
        assert_eq!(exchange(mentions, query("rollback to savepoint s")).await, "E3B001ZE");
        let insert = "insert into t values (2)";
        assert_eq!(exchange(simple, query(insert)).await, "E40001ZE");
        assert_eq!(exchange(simple, query(insert)).await, "E25P02ZE");
        assert_eq!(exchange(simple, query("commit")).await, "CROLLBACKZI", "nothing is left to be committed");
        assert_eq!(exchange(simple, query("insert into t values (3)")).await, "CINSERT 0 1ZI");
        // Close cannot fail, so the error waits for the next statement.
        assert_eq!(exchange(other, [message(b'C', b"Sx\0"), message(b'S', b"")].concat()).await, "3ZT");
        assert_eq!(exchange(other, extended(insert)).await, "E40001ZE");
        assert_eq!(exchange(other, extended(insert)).await, "E25P02ZE");
        assert_eq!(exchange(other, extended("rollback")).await, "12CROLLBACKZI");
        // COMMIT and ROLLBACK end the block even though they fail.
        assert_eq!(exchange(commits, extended("commit")).await, "E40001ZI");
        assert_eq!(exchange(rolls_back, query("rollback")).await, "E40001ZI");
        // A second loss of the same block is not reported again.
        assert_eq!(exchange(again, query(insert)).await, "E40001ZE");
        fail_over(&cluster, 1, &first, true).await;
        assert_eq!(exchange(again, query(insert)).await, "E25P02ZE");
        assert_eq!(exchange(again, query("rollback")).await, "CROLLBACKZI");
        for client in [commits, rolls_back, again] {
            assert_eq!(exchange(client, query("begin")).await, "CBEGINZT");
            assert_eq!(exchange(client, extended("rollback")).await, "12CROLLBACKZI");
        }
        let lost = "select count(*) from t where a < 3";
        for postgres in [&first, &second] {
            assert_eq!(number(&postgres.admin().await, lost).await.unwrap(), 0);
        }
    }
}

/// As with PostgreSQL's own BEGIN.
#[tokio::test(flavor = "multi_thread")]
async fn opening_a_block_ends_the_unnamed_statement() {
    use tokio::io::AsyncWriteExt;
    let postgres = Postgres::start().await;
    for (entry, mode) in [(1, PoolMode::Session), (2, PoolMode::Session), (1, PoolMode::Transaction)] {
        let cluster = Cluster::start().await;
        cluster.set(DatabaseOption::PoolMode(mode));
        cluster.open(1, &postgres);
        let mut raw = RawClient::log_in(&cluster, entry).await;
        raw.0.write_all(&[message(b'P', b"\0select 7\0\0\0"), message(b'S', &[])].concat()).await.unwrap();
        raw.until_ready().await;
        raw.send(b'Q', b"begin\0").await;
        raw.until_ready().await;
        let bind = [message(b'B', &[0; 8]), message(b'E', &[0; 5]), message(b'S', &[])].concat();
        raw.0.write_all(&bind).await.unwrap();
        let reply = raw.messages_until_ready().await;
        assert_eq!(reply.iter().map(|(tag, _)| *tag).collect::<Vec<_>>(), b"EZ", "{mode:?}: {reply:?}");
        assert!(reply[0].1.windows(5).any(|code| code == b"26000"), "{reply:?}");
        assert_eq!(reply[1].1, b"E");
    }
}

/// Statements are prepared again under their original DateStyle, without changing the session's.
#[tokio::test(flavor = "multi_thread")]
async fn settings_of_a_lost_block_are_rolled_back() {
    let (first, second) = (Postgres::start().await, Postgres::start().await);
    for entry in [1, 2] {
        let cluster = Cluster::start().await;
        cluster.open(1, &first);
        let client = soon(cluster.connect(entry)).await;
        let day = soon(client.prepare("select '03/04/2024'::date::text")).await.unwrap();
        client.batch_execute("begin; set datestyle = 'SQL, DMY'").await.unwrap();
        client.batch_execute("select 1").await.unwrap();
        fail_over(&cluster, 2, &second, true).await;
        assert_eq!(code(&soon(client.batch_execute("select 1")).await.unwrap_err()), "40001");
        assert_eq!(code(&soon(client.batch_execute("select 1")).await.unwrap_err()), "25P02");
        client.batch_execute("rollback").await.unwrap();
        assert_eq!(text(&client, "select current_setting('datestyle')").await, "ISO, MDY");
        assert_eq!(soon(client.query_one(&day, &[])).await.unwrap().get::<_, &str>(0), "2024-03-04");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_setting_committed_in_a_chain_of_transactions_is_not_lost_in_silence() {
    let (first, second) = (Postgres::start().await, Postgres::start().await);
    for entry in [1, 2] {
        let cluster = Cluster::start().await;
        cluster.open(1, &first);
        let client = soon(cluster.connect(entry)).await;
        client.batch_execute("set app.tenant = 'old'").await.unwrap();
        client.batch_execute("begin; set app.tenant = 'new'").await.unwrap();
        client.batch_execute("commit and chain").await.unwrap();
        client.batch_execute("select 1").await.unwrap();
        fail_over(&cluster, 2, &second, true).await;
        let error = soon(client.batch_execute("select 1")).await.unwrap_err();
        assert!(code(&error) == "57P01" || error.is_closed(), "{error:?}");
    }
}
