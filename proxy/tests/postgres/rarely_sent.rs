//! Messages and texts that hardly any client sends, in an order that hardly any driver uses: answered as PostgreSQL does.
use crate::common::raw::{RawClient, message, startup};
use crate::common::*;
use std::time::Duration;
use tokio::io::AsyncWriteExt;

fn query(sql: &str) -> Vec<u8> {
    message(b'Q', &[sql.as_bytes(), b"\0"].concat())
}

fn parse(name: &str, sql: &str) -> Vec<u8> {
    message(b'P', &[name.as_bytes(), b"\0", sql.as_bytes(), b"\0\0\0"].concat())
}

fn bind(name: &[u8]) -> Vec<u8> {
    message(b'B', &[b"\0", name, &[0; 7]].concat())
}

fn execute() -> Vec<u8> {
    message(b'E', &[0; 5])
}

fn sync() -> Vec<u8> {
    message(b'S', b"")
}

/// Tags, and the last value or error, up to so many ReadyForQuery.
async fn said(raw: &mut RawClient, bytes: &[Vec<u8>], ready: usize) -> (String, String) {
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
async fn texts_within_texts_are_read_to_a_depth() {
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
    // The catalog is read with it.
    tokio::time::sleep(Duration::from_millis(500)).await;
    soon(cluster.connect(1).await.batch_execute("select 1; drop function nested()")).await.unwrap();
}

/// Npgsql sends DISCARD ALL in front of the first command of a connection that is used again.
#[tokio::test(flavor = "multi_thread")]
async fn what_a_client_has_started_with_outlives_a_reset_in_the_same_breath() {
    let postgres = Postgres::start().await;
    let tables = "create schema two; create table two.t (a int, b text); grant all on schema two to demo; grant all on two.t to demo";
    postgres.admin().await.batch_execute(tables).await.unwrap();
    let cluster = sharing(&postgres, 2).await;
    for entry in [1, 2] {
        let path = [("search_path", "two"), ("TimeZone", "Asia/Tokyo"), ("options", "-c app.me=7")];
        let mut raw = logged_in(&cluster, entry, &path).await;
        let insert = [parse("", "insert into t values (1)"), bind(b""), execute(), sync()].concat();
        for reset in ["discard all", "reset search_path", "/* all */ RESET ALL", "set search_path to default"]
        {
            let (tags, last) = said(&mut raw, &[query(reset), insert.clone()], 2).await;
            assert!(tags.ends_with("12CZ") && last.starts_with("INSERT"), "{reset}: {tags} {last}");
            if reset == "discard all" {
                continue;
            }
            said(&mut raw, &[query("begin"), query(reset)], 2).await;
            let (_, last) = said(&mut raw, &[query("insert into t values (2)"), query("commit")], 2).await;
            assert_eq!(last, "COMMIT\0", "{reset}");
            let seen = "select concat_ws(' ', current_setting('search_path'), current_setting('timezone'), current_setting('app.me'))";
            assert_eq!(said(&mut raw, &[query(seen)], 1).await.1, "two Asia/Tokyo 7", "{reset}");
        }
        // What was set since is not what it has started with, and an error resets nothing.
        said(&mut raw, &[query("set search_path = public"), query("select 1/0; reset search_path")], 2).await;
        assert_eq!(said(&mut raw, &[query("show search_path")], 1).await.1, "public");
    }
    let admin = postgres.admin().await;
    assert_eq!(number(&admin, "select count(*) from two.t").await.unwrap(), 14);
    assert_eq!(number(&admin, "select count(*) from public.t").await.unwrap(), 0);
}

/// The client is told of the parameters that the server reports.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_knows_the_parameters_that_were_given_back() {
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

/// PostgreSQL skips it when the batch has failed: one answer less than it seems.
#[tokio::test(flavor = "multi_thread")]
async fn a_query_within_a_batch_that_failed_moves_no_answer() {
    let (first, second) = (Postgres::start().await, Postgres::start().await);
    let cluster = Cluster::start().await;
    cluster.open(1, &first);
    let mut raw = logged_in(&cluster, 1, &[]).await;
    let (tags, _) = said(&mut raw, &[parse("", "selec 1"), query("select 1"), sync()], 1).await;
    assert_eq!(tags, "EZ");
    assert_eq!(said(&mut raw, &[query("select 2")], 1).await.1, "2");
    fail_over(&cluster, 2, &second, true).await;
    let rest = String::from_utf8_lossy(&soon(raw.rest()).await).into_owned();
    assert!(rest.contains("57P01") && rest.contains("cannot be told apart"), "{rest}");
}

/// As drivers do that close statements in front of the next Parse.
#[tokio::test(flavor = "multi_thread")]
async fn a_commit_behind_a_close_ends_a_block_that_has_failed() {
    let postgres = Postgres::start().await;
    let cluster = Cluster::start().await;
    cluster.open(1, &postgres);
    for entry in [1, 2] {
        let mut raw = logged_in(&cluster, entry, &[]).await;
        said(&mut raw, &[query("begin"), query("select 1/0")], 2).await;
        let close = message(b'C', b"Sold\0");
        let commit = [close, parse("", "commit"), bind(b""), execute(), sync()];
        assert_eq!(said(&mut raw, &commit, 1).await, ("312CZ".to_owned(), "ROLLBACK\0".to_owned()));
        // And while the error is on its way.
        let sent = [vec![query("begin"), parse("", "selec"), sync()], commit.to_vec()].concat();
        assert_eq!(said(&mut raw, &sent, 3).await.1, "ROLLBACK\0");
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

/// The view of prepared statements shows those of others who had the server before.
#[tokio::test(flavor = "multi_thread")]
async fn the_statement_of_another_client_cannot_be_used_by_its_name_on_the_server() {
    let postgres = Postgres::start().await;
    let cluster = sharing(&postgres, 1).await;
    let (mut owner, mut other) = (logged_in(&cluster, 1, &[]).await, logged_in(&cluster, 1, &[]).await);
    said(&mut owner, &[parse("mine", "select 'secret'"), bind(b"mine"), execute(), sync()], 1).await;
    let find = "select name from pg_prepared_statements where statement like '%secret%' and name not like '%quorate%'";
    let (_, name) = said(&mut other, &[query(find)], 1).await;
    assert!(name.starts_with("\u{1}q"), "{name:?}");
    let missing = async |raw: &mut RawClient, bytes: &[Vec<u8>]| {
        let (tags, error) = said(raw, bytes, 1).await;
        assert!(tags == "EZ" && error.contains("26000"), "{tags} {error}");
    };
    missing(&mut other, &[bind(name.as_bytes()), execute(), sync()]).await;
    missing(&mut other, &[query(&format!("execute \"{name}\""))]).await;
    missing(&mut other, &[query(&format!("deallocate \"{name}\""))]).await;
    said(&mut other, &[message(b'C', format!("S{name}\0").as_bytes()), sync()], 1).await;
    assert_eq!(said(&mut owner, &[bind(b"mine"), execute(), sync()], 1).await.1, "secret");
}

#[tokio::test(flavor = "multi_thread")]
async fn ends_of_a_copy_that_there_is_not_are_ignored() {
    let postgres = Postgres::start().await;
    let cluster = Cluster::start().await;
    cluster.open(1, &postgres);
    let mut raw = logged_in(&cluster, 1, &[]).await;
    let ends = message(b'c', b"").repeat(70_000);
    let (tags, _) = said(&mut raw, &[parse("", "select 1"), ends, bind(b""), execute(), sync()], 1).await;
    assert_eq!(tags, "12DCZ");
}
