//! Unusual messages, texts and orderings, which must be answered as PostgreSQL answers them.
use crate::common::raw::{RawClient, bind, execute, message, parse, query, startup, sync};
use crate::common::*;
use tokio::io::AsyncWriteExt;

/// Sends `bytes` and reads `ready` ReadyForQuery messages. Returns the tags and the last value or error.
async fn exchange(raw: &mut RawClient, bytes: &[Vec<u8>], ready: usize) -> (String, String) {
    raw.0.write_all(&bytes.concat()).await.unwrap();
    let (mut tags, mut last) = (String::new(), Vec::new());
    for _ in 0..ready {
        for (tag, body) in raw.messages_until_ready().await {
            match tag {
                b'D' => last = body[6..].to_vec(),
                b'C' if tags.ends_with('D') => {}
                b'E' | b'C' => last = body,
                _ => {}
            }
            tags.push(tag as char);
        }
    }
    (tags, String::from_utf8_lossy(&last).into_owned())
}

async fn logged_in(cluster: &Cluster, entry: usize, parameters: &[(&str, &str)]) -> RawClient {
    let mut raw = RawClient::connect(cluster, entry).await;
    raw.authenticate(&startup(0, parameters)).await;
    raw.until_ready().await;
    raw
}

#[tokio::test(flavor = "multi_thread")]
async fn deeply_nested_texts_are_survived() {
    let postgres = Postgres::start().await;
    let cluster = Cluster::start().await;
    cluster.open(1, &postgres);
    let nested: String = (0..3000).map(|level| format!("do $a{level}$")).collect();
    let client = cluster.connect(1).await;
    assert_eq!(code(&soon(client.batch_execute(&nested)).await.unwrap_err()), "42601");
    let define = format!(
        "set check_function_bodies = off; create function nested() returns void language plpgsql as $f$ begin {nested} end $f$"
    );
    soon(client.batch_execute(&define)).await.unwrap();
    // The gate parses the function when it reads the catalog.
    until("the catalog is read", async || cluster.gate(1).catalog.current().1.is_some()).await;
    soon(cluster.connect(1).await.batch_execute("select 1; drop function nested()")).await.unwrap();
}

/// Npgsql pipelines DISCARD ALL with the first command on a reused connection.
#[tokio::test(flavor = "multi_thread")]
async fn startup_parameters_survive_a_pipelined_reset() {
    let postgres = Postgres::start().await;
    let tables = "create schema two; create table two.t (a int, b text); grant all on schema two to demo; grant all on two.t to demo";
    postgres.admin().await.batch_execute(tables).await.unwrap();
    let cluster = sharing(&postgres, 2).await;
    for entry in [1, 2] {
        let path = [("search_path", "two"), ("TimeZone", "Asia/Tokyo"), ("options", "-c app.me=7")];
        let mut raw = logged_in(&cluster, entry, &path).await;
        let insert = [parse("", "insert into t values (1)"), bind(""), execute(), sync()].concat();
        for reset in ["discard all", "reset search_path", "/* all */ RESET ALL", "set search_path to default"]
        {
            let (tags, last) = exchange(&mut raw, &[query(reset), insert.clone()], 2).await;
            assert!(tags.ends_with("12CZ") && last.starts_with("INSERT"), "{reset}: {tags} {last}");
            if reset == "discard all" {
                continue;
            }
            exchange(&mut raw, &[query("begin"), query(reset)], 2).await;
            let (_, last) =
                exchange(&mut raw, &[query("insert into t values (2)"), query("commit")], 2).await;
            assert_eq!(last, "COMMIT\0", "{reset}");
            let seen = "select concat_ws(' ', current_setting('search_path'), current_setting('timezone'), current_setting('app.me'))";
            assert_eq!(exchange(&mut raw, &[query(seen)], 1).await.1, "two Asia/Tokyo 7", "{reset}");
        }
        // A RESET skipped after an error does not restore the startup value.
        exchange(&mut raw, &[query("set search_path = public"), query("select 1/0; reset search_path")], 2)
            .await;
        assert_eq!(exchange(&mut raw, &[query("show search_path")], 1).await.1, "public");
    }
    let admin = postgres.admin().await;
    assert_eq!(number(&admin, "select count(*) from two.t").await.unwrap(), 14);
    assert_eq!(number(&admin, "select count(*) from public.t").await.unwrap(), 0);
}

/// The last ParameterStatus after a reset must carry the startup value.
#[tokio::test(flavor = "multi_thread")]
async fn restored_parameters_are_reported() {
    let postgres = Postgres::start().await;
    let cluster = sharing(&postgres, 1).await;
    for entry in [1, 2] {
        let mut raw = logged_in(&cluster, entry, &[("TimeZone", "Asia/Tokyo")]).await;
        raw.0.write_all(&[query("discard all"), query("show timezone")].concat()).await.unwrap();
        let mut zone = String::new();
        for _ in 0..2 {
            for (tag, body) in raw.messages_until_ready().await {
                if tag == b'S' && body.starts_with(b"TimeZone\0") {
                    zone = String::from_utf8_lossy(&body[9..]).into_owned();
                }
            }
        }
        assert!(zone.is_empty() || zone == "Asia/Tokyo\0", "told of {zone} last");
    }
}

/// PostgreSQL skips a Query in a failed batch, so one ReadyForQuery is missing.
#[tokio::test(flavor = "multi_thread")]
async fn a_query_within_a_batch_that_failed_moves_no_answer() {
    let (first, second) = (Postgres::start().await, Postgres::start().await);
    let cluster = Cluster::start().await;
    cluster.open(1, &first);
    let mut raw = logged_in(&cluster, 1, &[]).await;
    let (tags, _) = exchange(&mut raw, &[parse("", "selec 1"), query("select 1"), sync()], 1).await;
    assert_eq!(tags, "EZ");
    assert_eq!(exchange(&mut raw, &[query("select 2")], 1).await.1, "2");
    fail_over(&cluster, 2, &second, true).await;
    let rest = String::from_utf8_lossy(&soon(raw.rest()).await).into_owned();
    assert!(rest.contains("57P01") && rest.contains("cannot be told apart"), "{rest}");
}

/// Some drivers close statements just before the next Parse.
#[tokio::test(flavor = "multi_thread")]
async fn a_commit_behind_a_close_ends_a_block_that_has_failed() {
    let postgres = Postgres::start().await;
    let cluster = Cluster::start().await;
    cluster.open(1, &postgres);
    for entry in [1, 2] {
        let mut raw = logged_in(&cluster, entry, &[]).await;
        exchange(&mut raw, &[query("begin"), query("select 1/0")], 2).await;
        let close = message(b'C', b"Sold\0");
        let commit = [close, parse("", "commit"), bind(""), execute(), sync()];
        assert_eq!(exchange(&mut raw, &commit, 1).await, ("312CZ".to_owned(), "ROLLBACK\0".to_owned()));
        // The same before the error has arrived.
        let sent = [vec![query("begin"), parse("", "selec"), sync()], commit.to_vec()].concat();
        assert_eq!(exchange(&mut raw, &sent, 3).await.1, "ROLLBACK\0");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_local_setting_of_a_library_does_not_end_its_client() {
    let postgres = Postgres::start().await;
    let cluster = sharing(&postgres, 2).await;
    let (local, loads) = (cluster.connect(1).await, cluster.connect(1).await);
    for _ in 0..4 {
        soon(loads.batch_execute("begin; do $$ begin perform 1; end $$")).await.unwrap();
        soon(local.batch_execute("begin; set local plpgsql.check_asserts = off; commit")).await.unwrap();
        soon(loads.batch_execute("commit")).await.unwrap();
        soon(local.batch_execute("begin; select 1")).await.unwrap();
        soon(loads.batch_execute("select 1")).await.unwrap();
        soon(local.batch_execute("commit")).await.unwrap();
    }
}

/// `pg_prepared_statements` shows the statements of the backend's earlier clients.
#[tokio::test(flavor = "multi_thread")]
async fn the_statement_of_another_client_cannot_be_used_by_its_name_on_the_server() {
    let postgres = Postgres::start().await;
    let cluster = sharing(&postgres, 1).await;
    let (mut owner, mut other) = (logged_in(&cluster, 1, &[]).await, logged_in(&cluster, 1, &[]).await);
    exchange(&mut owner, &[parse("mine", "select 'secret'"), bind("mine"), execute(), sync()], 1).await;
    let find = "select name from pg_prepared_statements where statement like '%secret%' and name not like '%quorate%'";
    let (_, name) = exchange(&mut other, &[query(find)], 1).await;
    assert!(name.starts_with("\u{1}q"), "{name:?}");
    let missing = async |raw: &mut RawClient, bytes: &[Vec<u8>]| {
        let (tags, error) = exchange(raw, bytes, 1).await;
        assert!(tags == "EZ" && error.contains("26000"), "{tags} {error}");
    };
    missing(&mut other, &[bind(&name), execute(), sync()]).await;
    missing(&mut other, &[query(&format!("execute \"{name}\""))]).await;
    missing(&mut other, &[query(&format!("deallocate \"{name}\""))]).await;
    exchange(&mut other, &[message(b'C', format!("S{name}\0").as_bytes()), sync()], 1).await;
    assert_eq!(exchange(&mut owner, &[bind("mine"), execute(), sync()], 1).await.1, "secret");
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_done_outside_a_copy_is_ignored() {
    let postgres = Postgres::start().await;
    let cluster = Cluster::start().await;
    cluster.open(1, &postgres);
    let mut raw = logged_in(&cluster, 1, &[]).await;
    let ends = message(b'c', b"").repeat(70_000);
    let (tags, _) = exchange(&mut raw, &[parse("", "select 1"), ends, bind(""), execute(), sync()], 1).await;
    assert_eq!(tags, "12DCZ");
}
