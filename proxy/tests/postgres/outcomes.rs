//! The outcome of a commit whose reply is lost with its primary.
//!
//! The second server is not a replica of the first. The tests stage a transaction's status there by consuming
//! transaction ids and writing the promotion horizons themselves.
use crate::common::raw::{RawClient, bind, execute, message, parse, query, sync};
use crate::common::*;
use quorate_model::{DatabaseOption, PoolMode};
use std::time::Duration;

/// The initial term of a [`Cluster`].
const FIRST: (i64, i64) = (0, 1);

async fn maintenance(postgres: &Postgres) -> tokio_postgres::Client {
    let mut config = tokio_postgres::Config::new();
    config.host_path(postgres.socket()).user("quorate").dbname("postgres");
    connect(&config).await.unwrap()
}

/// Writes the rows that primaries record for their terms.
async fn terms(postgres: &Postgres, rows: &[(i64, i64, Option<i64>)]) {
    let client = maintenance(postgres).await;
    client
        .batch_execute(
            "create schema if not exists quorate; create table if not exists quorate.reigns \
             (data_loss int8, primary_epoch int8, timeline int8, horizon int8); truncate quorate.reigns",
        )
        .await
        .unwrap();
    for (data_loss, primary, horizon) in rows {
        let horizon = horizon.map_or("null".to_owned(), |h| h.to_string());
        let insert = format!("insert into quorate.reigns values ({data_loss}, {primary}, 1, {horizon})");
        client.batch_execute(&insert).await.unwrap();
    }
}

/// Commits transactions up to `id`, then commits or aborts `id` itself.
async fn consume_xids(postgres: &Postgres, id: i64, commits: bool) {
    let client = maintenance(postgres).await;
    while number(&client, "select pg_snapshot_xmax(pg_current_snapshot())").await.unwrap() < id {
        number(&client, "select pg_current_xact_id()").await.unwrap();
    }
    client.batch_execute("begin").await.unwrap();
    assert_eq!(number(&client, "select pg_current_xact_id()").await.unwrap(), id);
    client.batch_execute(if commits { "commit" } else { "rollback" }).await.unwrap();
}

fn describe() -> Vec<u8> {
    message(b'D', b"P\0")
}

/// A way to commit an insert: the earlier requests, the committing request, and the tags of its reply.
struct CommitStyle {
    name: &'static str,
    before: Vec<Vec<u8>>,
    last: Vec<u8>,
    answer: &'static [u8],
}

fn ways() -> Vec<CommitStyle> {
    // The lock lets a `Blocker` pause the statement.
    let insert = "insert into t select 1 from pg_advisory_xact_lock_shared(1)";
    vec![
        CommitStyle {
            name: "simple",
            before: vec![query("begin"), query(insert)],
            last: query("commit"),
            answer: b"CZ",
        },
        CommitStyle {
            name: "extended",
            before: vec![query("begin"), query(insert)],
            last: [parse("", "END"), bind(""), describe(), execute(), sync()].concat(),
            answer: b"12nCZ",
        },
        CommitStyle {
            name: "prepared",
            before: vec![[parse("c", "commit"), sync()].concat(), query("begin"), query(insert)],
            last: [bind("c"), execute(), sync()].concat(),
            answer: b"2CZ",
        },
        CommitStyle {
            name: "implicit",
            before: vec![query("select 1")],
            last: [parse("", insert), bind(""), execute(), sync()].concat(),
            answer: b"12CZ",
        },
        CommitStyle {
            name: "pipelined",
            before: vec![query("select 1")],
            last: [
                [parse("", "begin"), bind(""), execute()].concat(),
                [parse("", insert), bind(""), execute()].concat(),
                [parse("", "commit"), bind(""), execute(), sync()].concat(),
            ]
            .concat(),
            answer: b"12C12C12CZ",
        },
    ]
}

async fn send(raw: &mut RawClient, bytes: &[u8]) {
    tokio::io::AsyncWriteExt::write_all(&mut raw.0, bytes).await.unwrap();
}

/// The messages up to ReadyForQuery, without notices and parameter reports.
async fn answer(raw: &mut RawClient) -> Vec<(u8, Vec<u8>)> {
    let all = raw.messages_until_ready().await;
    all.into_iter().filter(|(tag, _)| !matches!(tag, b'S' | b'N')).collect()
}

fn tags(messages: &[(u8, Vec<u8>)]) -> Vec<u8> {
    messages.iter().map(|(tag, _)| *tag).collect()
}

fn code_of(messages: &[(u8, Vec<u8>)]) -> Option<String> {
    let (_, error) = messages.iter().find(|(tag, _)| *tag == b'E')?;
    let text = String::from_utf8_lossy(error);
    text.split('\0').find_map(|field| field.strip_prefix('C')).map(str::to_owned)
}

/// Kills the primary during a commit and fails over to a server staged by `prepare`. Returns the client's
/// reply.
async fn lose(
    way: &CommitStyle,
    entry: usize,
    prepare: impl AsyncFnOnce(&Postgres, i64),
) -> Vec<(u8, Vec<u8>)> {
    lose_when(Circumstance::Usual, way, entry, prepare).await
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Circumstance {
    Usual,
    /// The lease has expired, so the gate withholds the backend's replies.
    Lapsed,
    /// The client logged in before the map showed the primary's re-election.
    MapBehind,
    /// The database has transaction pooling.
    Pooled,
}

async fn lose_when(
    circumstance: Circumstance,
    way: &CommitStyle,
    entry: usize,
    prepare: impl AsyncFnOnce(&Postgres, i64),
) -> Vec<(u8, Vec<u8>)> {
    let (reply, next) = lose_and_send(circumstance, way, entry, prepare, &query("select 7")).await;
    assert_eq!(next, b"TDCZ", "the session must survive: {}", way.name);
    reply
}

/// Also returns the tags of the reply to the session's `next_request`.
async fn lose_and_send(
    circumstance: Circumstance,
    way: &CommitStyle,
    entry: usize,
    prepare: impl AsyncFnOnce(&Postgres, i64),
    next_request: &[u8],
) -> (Vec<(u8, Vec<u8>)>, Vec<u8>) {
    let (mut first, second) = (Postgres::start().await, Postgres::start().await);
    first.admin().await.batch_execute("create table t (a int); grant all on t to demo").await.unwrap();
    let cluster = Cluster::start().await;
    cluster.open(1, &first);
    cluster.until_catalog_read().await;
    if circumstance == Circumstance::Pooled {
        cluster.set(DatabaseOption::PoolMode(PoolMode::Transaction));
    }
    if circumstance == Circumstance::MapBehind {
        cluster.gate(1).open(quorate_model::Epoch::new(0, 2, 0), first.socket());
    }
    let mut raw = RawClient::log_in(&cluster, entry).await;
    if circumstance == Circumstance::MapBehind {
        cluster.elect();
        cluster.promote(1);
    }
    first.sync_names("ANY 1 (nobody)").await;

    for request in &way.before {
        send(&mut raw, request).await;
        answer(&mut raw).await;
    }
    if circumstance == Circumstance::Lapsed {
        // The request must have begun, because without a lease it would wait at the gate.
        let blocker = Blocker::new(&first).await;
        send(&mut raw, &way.last).await;
        blocker.release_after(|| cluster.gate(1).set_lease(0)).await;
    } else {
        send(&mut raw, &way.last).await;
    }
    until_waiting(&first, 1, "SyncRep").await;
    // The id cannot be predicted, because the gate's audit consumes one in the background.
    let waiting =
        "select backend_xid from pg_stat_activity where usename = 'demo' and wait_event = 'SyncRep'";
    let id = number(&first.admin().await, waiting).await.unwrap();
    prepare(&second, id).await;
    first.kill();
    cluster.gate(1).close("its Postgres died");
    cluster.elect();
    cluster.promote(2);
    cluster.open(2, &second);
    let reply = answer(&mut raw).await;
    send(&mut raw, next_request).await;
    (reply, tags(&answer(&mut raw).await))
}

/// JDBC prepares its COMMIT under a name in the request that first runs it.
#[tokio::test(flavor = "multi_thread")]
async fn a_statement_that_a_lost_commit_prepared_exists_on_the_next_primary() {
    let insert = "insert into t select 1 from pg_advisory_xact_lock_shared(1)";
    let run_named = [bind("named"), execute(), sync()].concat();
    let commit = CommitStyle {
        name: "the commit itself",
        before: vec![query("begin"), query(insert)],
        last: [parse("named", "commit"), run_named.clone()].concat(),
        answer: b"12CZ",
    };
    let withheld = CommitStyle {
        name: "before the commit",
        before: vec![query("select 1")],
        last: [parse("named", "select 7"), parse("", insert), bind(""), execute(), sync()].concat(),
        answer: b"112CZ",
    };
    for (circumstance, way, entry, expected) in [
        (Circumstance::Usual, &commit, 2, "2CZ"),
        (Circumstance::Pooled, &commit, 1, "2CZ"),
        (Circumstance::Lapsed, &withheld, 2, "2DCZ"),
    ] {
        let has_committed = async |second: &Postgres, id| {
            consume_xids(second, id, true).await;
            terms(second, &[(FIRST.0, FIRST.1, None), (0, 2, Some(id + 1))]).await;
        };
        let (reply, next) = lose_and_send(circumstance, way, entry, has_committed, &run_named).await;
        assert_eq!(tags(&reply), way.answer, "{}", way.name);
        assert_eq!(String::from_utf8_lossy(&next), expected, "{}, through node {entry}", way.name);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_that_the_next_primary_has_is_answered_as_it_would_have_been() {
    for way in ways() {
        for entry in [1, 2] {
            let reply = lose(&way, entry, async |second, id| {
                consume_xids(second, id, true).await;
                terms(second, &[(FIRST.0, FIRST.1, None), (0, 2, Some(id + 1))]).await;
            })
            .await;
            assert_eq!(tags(&reply), way.answer, "{}", way.name);
            let last = &reply[reply.len() - 2].1;
            let tag = if way.name == "implicit" { &b"INSERT 0 1\0"[..] } else { b"COMMIT\0" };
            assert_eq!(last, tag, "{}", way.name);
        }
    }
}

/// The proxy learns the transaction id, and the replies before it, even from output that the gate withholds.
#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_id_is_learnt_from_withheld_replies() {
    for way in ways().iter().filter(|way| matches!(way.name, "implicit" | "pipelined")) {
        for entry in [1, 2] {
            let reply = lose_when(Circumstance::Lapsed, way, entry, async |second, id| {
                consume_xids(second, id, true).await;
                terms(second, &[(FIRST.0, FIRST.1, None), (0, 2, Some(id + 1))]).await;
            })
            .await;
            assert_eq!(tags(&reply), way.answer, "{} by {entry}", way.name);
            let reply = lose_when(Circumstance::Lapsed, way, entry, async |second, id| {
                consume_xids(second, id, true).await;
                terms(second, &[(FIRST.0, FIRST.1, None), (0, 2, Some(id))]).await;
            })
            .await;
            assert_eq!(code_of(&reply).as_deref(), Some("40001"), "{} by {entry}", way.name);
        }
    }
}

/// An id assigned in a term lies beyond the horizon at which that term began, which does not make it lost.
#[tokio::test(flavor = "multi_thread")]
async fn an_id_is_of_the_term_in_which_the_gate_was_open() {
    let ways = ways();
    for entry in [1, 2] {
        let reply = lose_when(Circumstance::MapBehind, &ways[0], entry, async |second, id| {
            consume_xids(second, id, true).await;
            terms(second, &[(FIRST.0, FIRST.1, None), (0, 2, Some(id - 1)), (0, 3, Some(id + 1))]).await;
        })
        .await;
        assert_eq!(tags(&reply), ways[0].answer, "by {entry}: {:?}", code_of(&reply));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_that_the_next_primary_lacks_is_retryable() {
    for way in ways() {
        // The new primary aborted the transaction, or never saw it and reused its id.
        for (commits, beyond) in [(false, 1), (true, 0)] {
            let reply = lose(&way, 2, async |second, id| {
                consume_xids(second, id, commits).await;
                terms(second, &[(FIRST.0, FIRST.1, None), (0, 2, Some(id + beyond))]).await;
            })
            .await;
            assert_eq!(code_of(&reply).as_deref(), Some("40001"), "{}", way.name);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_survives_an_unknown_outcome() {
    let ways = ways();
    let way = &ways[0];
    // Missing in turn: the term, its end, the whole table.
    for rows in [Some(vec![(0, 2, Some(1_000_000))]), Some(vec![(0, 1, None), (0, 2, Some(-1))]), None] {
        let reply = lose(way, 1, async |second, id| {
            consume_xids(second, id, true).await;
            if let Some(rows) = &rows {
                terms(second, rows).await;
            }
        })
        .await;
        assert_eq!(code_of(&reply).as_deref(), Some("08007"), "{rows:?}");
    }
}

/// Every later promotion counts, not only the last.
#[tokio::test(flavor = "multi_thread")]
async fn an_id_that_was_lost_two_promotions_ago_stays_lost() {
    let ways = ways();
    let reply = lose(&ways[0], 1, async |second, id| {
        consume_xids(second, id, true).await;
        terms(second, &[(0, 1, None), (0, 2, Some(id)), (0, 3, None), (0, 4, Some(id + 9))]).await;
    })
    .await;
    assert_eq!(code_of(&reply).as_deref(), Some("40001"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_has_written_nothing_is_retried() {
    let way = CommitStyle {
        name: "read",
        before: vec![query("begin"), query("select 1")],
        last: query("commit"),
        answer: b"",
    };
    let (first, second) = (Postgres::start().await, Postgres::start().await);
    for entry in [1, 2] {
        let cluster = Cluster::start().await;
        cluster.open(1, &first);
        let mut raw = RawClient::log_in(&cluster, entry).await;
        for request in &way.before {
            send(&mut raw, request).await;
            answer(&mut raw).await;
        }
        // The expired lease holds the commit back until the failover.
        cluster.gate(1).set_lease(0);
        send(&mut raw, &way.last).await;
        tokio::time::sleep(Duration::from_millis(200)).await;
        cluster.gate(1).close("fenced");
        cluster.elect();
        cluster.promote(2);
        cluster.open(2, &second);
        let reply = answer(&mut raw).await;
        assert_eq!(code_of(&reply).as_deref(), Some("40001"));
    }
}

/// A backend terminated while waiting for the quorum has committed only locally, so the reply needs a
/// barrier.
#[tokio::test(flavor = "multi_thread")]
async fn a_terminated_commit_is_answered_after_a_barrier() {
    let postgres = Postgres::start().await;
    postgres.admin().await.batch_execute("create table t (a int); grant all on t to demo").await.unwrap();
    terms(&postgres, &[(FIRST.0, FIRST.1, None)]).await;
    for entry in [1, 2] {
        let cluster = Cluster::start().await;
        cluster.open(1, &postgres);
        let client = soon(cluster.connect(entry)).await;
        let pid = number(&client, "select pg_backend_pid()").await.unwrap();
        client.batch_execute("begin; insert into t values (1)").await.unwrap();
        postgres.sync_names("ANY 1 (nobody)").await;
        let committing = tokio::spawn(async move {
            let reply = client.batch_execute("commit").await;
            (reply, number(&client, "select 8").await)
        });
        until_waiting(&postgres, 1, "SyncRep").await;
        let admin = postgres.admin().await;
        admin.batch_execute(&format!("select pg_terminate_backend({pid})")).await.unwrap();
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert!(!committing.is_finished(), "nobody knows yet that it is on a quorum");
        postgres.sync_names("").await;
        let (reply, after) = soon(committing).await.unwrap();
        reply.unwrap();
        assert!(after.is_err(), "the session has outlived its termination");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_xid_query_is_invisible_to_clients() {
    let postgres = Postgres::start().await;
    postgres
        .admin()
        .await
        .batch_execute("create table t (a int primary key); grant all on t to demo")
        .await
        .unwrap();
    let cluster = Cluster::start().await;
    cluster.open(1, &postgres);
    let requests = [
        query("begin"),
        query("insert into t values (1)"),
        query("commit"),
        query("end"),
        // COMMIT of a failed transaction.
        query("begin"),
        query("insert into t values (1)"),
        query("commit"),
        // Pipelined queries.
        [query("begin"), query("insert into t values (2)"), query("commit"), query("select 3")].concat(),
        [parse("c", "commit"), sync()].concat(),
        [bind("c"), execute(), sync()].concat(),
        [parse("", "insert into t values (4)"), bind(""), execute(), sync()].concat(),
        // It fails, and everything up to the Sync is skipped.
        [parse("", "insert into t values (4)"), bind(""), execute(), sync(), query("select 5")].concat(),
        [
            [parse("", "insert into t values (6)"), bind(""), execute()].concat(),
            [parse("", "commit"), bind(""), execute()].concat(),
            [parse("", "insert into t values (7)"), bind(""), execute(), sync()].concat(),
        ]
        .concat(),
        [
            parse("", "begin"),
            bind(""),
            execute(),
            parse("", "insert into t values (8)"),
            bind(""),
            execute(),
            sync(),
        ]
        .concat(),
        [query("select count(*) from pg_prepared_statements"), query("select count(*) from pg_cursors")]
            .concat(),
        query("commit and chain"),
        query("commit"),
        query("select count(*) from t"),
    ];
    let mut direct = RawClient::direct(&postgres).await;
    let mut expected = Vec::new();
    let count = |bytes: &[u8]| {
        let mut rest = bytes;
        let mut ready = 0;
        while let [tag, a, b, c, d, ..] = *rest {
            ready += usize::from(matches!(tag, b'Q' | b'S'));
            rest = &rest[1 + u32::from_be_bytes([a, b, c, d]) as usize..];
        }
        ready
    };
    for request in &requests {
        tokio::io::AsyncWriteExt::write_all(&mut direct.0, request).await.unwrap();
        for _ in 0..count(request) {
            expected.extend(direct.messages_until_ready().await);
        }
    }
    for entry in [1, 2] {
        postgres.admin().await.batch_execute("truncate t").await.unwrap();
        let mut raw = RawClient::log_in(&cluster, entry).await;
        let mut got = Vec::new();
        for request in &requests {
            send(&mut raw, request).await;
            for _ in 0..count(request) {
                got.extend(raw.messages_until_ready().await);
            }
        }
        assert_eq!(got, expected);
    }
}
