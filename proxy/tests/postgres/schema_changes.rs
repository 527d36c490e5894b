//! After a change of the schema, a prepared statement behaves on every backend as on the one that prepared it.
//!
//! Each request is also sent on a direct connection, which never changes its backend, and must get the same reply.
use crate::common::raw::{RawClient, bind, execute, message, parse, query, sync};
use crate::common::*;
use quorate_model::{DatabaseOption, PoolMode};
use quorate_proxy::codec::reply::field;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio_postgres::Client;

const TO_FLOAT: &str = "alter table prices alter price type double precision";
const TO_BIGINT: &str = "alter table prices alter price type bigint";
const ADD: &str = "insert into prices values ($1)";
const ADD_AND_READ: &str = "insert into prices values ($1) returning price";
const READ: &str = "select * from prices limit 1";
const CHANGED: &str = "0A000 cached plan must not change result type RevalidateCachedQuery";

fn describe(name: &str) -> Vec<u8> {
    message(b'D', &[b"S", name.as_bytes(), b"\0"].concat())
}

fn close(name: &str) -> Vec<u8> {
    message(b'C', &[b"S", name.as_bytes(), b"\0"].concat())
}

/// With binary parameters and results.
fn bind_binary(name: &str, values: &[&[u8]]) -> Vec<u8> {
    let mut body = [b"\0", name.as_bytes(), &[0, 0, 1, 0, 1, 0, values.len() as u8]].concat();
    for value in values {
        body.extend_from_slice(&(value.len() as u32).to_be_bytes());
        body.extend_from_slice(value);
    }
    message(b'B', &[&body[..], &[0, 1, 0, 1]].concat())
}

/// Bind and Execute, with `bigint` parameters.
fn run(name: &str, values: &[i64]) -> Vec<u8> {
    let values: Vec<_> = values.iter().map(|value| value.to_be_bytes()).collect();
    [bind_binary(name, &values.iter().map(|value| &value[..]).collect::<Vec<_>>()), execute()].concat()
}

/// The replies to one write, a line for each message.
async fn replies<S: AsyncRead + AsyncWrite + Unpin>(
    client: &mut RawClient<S>,
    messages: &[Vec<u8>],
) -> String {
    client.0.write_all(&messages.concat()).await.unwrap();
    let mut lines = Vec::new();
    for _ in messages.iter().filter(|message| matches!(message[0], b'S' | b'Q')) {
        for (tag, body) in client.messages_until_ready().await {
            let of = |name| String::from_utf8_lossy(field(&body, name).unwrap_or_default()).into_owned();
            lines.push(match tag {
                // Drivers look at the routine of this error only.
                b'E' if of(b'C') == "0A000" => [of(b'C'), of(b'M'), of(b'R')].join(" "),
                b'E' => [of(b'C'), of(b'M')].join(" "),
                b'S' => continue,
                _ => format!("{} {}", tag as char, body.escape_ascii()),
            });
        }
    }
    lines.join("\n")
}

/// A session through the proxy and a direct one.
struct Pair {
    proxied: RawClient,
    direct: RawClient<UnixStream>,
}

impl Pair {
    async fn ask(&mut self, messages: &[Vec<u8>]) -> String {
        let expected = replies(&mut self.direct, messages).await;
        let sent = messages.concat();
        let sent = sent[..sent.len().min(200)].escape_ascii();
        assert_eq!(replies(&mut self.proxied, messages).await, expected, "the reply to {sent}");
        expected
    }

    async fn succeeds(&mut self, messages: &[Vec<u8>]) {
        let reply = self.ask(messages).await;
        assert!(reply.lines().all(|line| line.as_bytes()[1] == b' '), "{reply}");
    }

    async fn fails(&mut self, error: &str, messages: &[Vec<u8>]) {
        let reply = self.ask(messages).await;
        assert!(reply.lines().any(|line| line.starts_with(error)), "{reply}");
    }
}

struct Setup {
    postgres: Postgres,
    cluster: Cluster,
    admin: Client,
    primary: usize,
    entry: usize,
}

impl Setup {
    async fn pair(&self) -> Pair {
        let proxied = RawClient::log_in(&self.cluster, self.entry).await;
        Pair { proxied, direct: RawClient::direct(&self.postgres).await }
    }

    async fn migrate(&self, sql: &str) {
        soon(self.admin.batch_execute(sql)).await.unwrap();
    }

    /// Gives every session a new backend.
    async fn fail_over(&mut self) {
        self.primary = 3 - self.primary;
        fail_over(&self.cluster, self.primary, &self.postgres, true).await;
    }

    /// The prices that are stored, each with the number of its rows.
    async fn stored(&self) -> String {
        let counted = "select price, count(*) from prices group by 1";
        text(
            &self.admin,
            &format!("select string_agg(price || ':' || count, ' ' order by price) from ({counted}) c"),
        )
        .await
    }
}

/// Runs the test in those modes through both nodes, each time with a new table that holds one price, 100.
async fn in_modes(modes: &[PoolMode], test: impl AsyncFn(&mut Setup)) {
    let postgres = Postgres::start().await;
    let (cluster, admin) = (sharing(&postgres, 1).await, postgres.admin().await);
    let mut setup = Setup { postgres, cluster, admin, primary: 1, entry: 1 };
    for mode in modes {
        setup.cluster.set(DatabaseOption::PoolMode(*mode));
        for (entry, way) in [(0, "the first primary's node"), (1, "the other node")] {
            println!("{} mode, through {way}", mode.name());
            setup.entry = 1 + (setup.primary - 1 + entry) % 2;
            let table = "create table prices (price bigint); insert into prices values (100); grant all on prices to demo";
            setup.migrate(&format!("drop table if exists prices; {table}")).await;
            test(&mut setup).await;
        }
    }
}

const BOTH: [PoolMode; 2] = [PoolMode::Session, PoolMode::Transaction];

#[tokio::test(flavor = "multi_thread")]
async fn parameters_keep_their_types() {
    in_modes(&BOTH, async |setup| {
        let mut pair = setup.pair().await;
        // The first type is declared as integer, the second left open.
        let partly = message(b'P', b"partly\0insert into prices values ($1), ($2)\0\0\x01\0\0\0\x17");
        pair.succeeds(&[parse("told", ADD), describe("told"), parse("untold", ADD), partly, sync()]).await;
        pair.succeeds(&[parse("", ADD), describe(""), sync()]).await;
        setup.migrate(TO_FLOAT).await;
        setup.fail_over().await;
        pair.succeeds(&[run("", &[1]), run("told", &[2]), run("untold", &[3]), sync()]).await;
        let both = bind_binary("partly", &[&4_i32.to_be_bytes(), &5_i64.to_be_bytes()]);
        pair.succeeds(&[both, execute(), describe("told"), describe("partly"), sync()]).await;
        // A bigint parameter rounds.
        pair.succeeds(&[query("execute told(5.9)")]).await;
        assert_eq!(setup.stored().await, "1:2 2:2 3:2 4:2 5:2 6:2 100:1");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn parameters_of_sql_prepare_keep_their_types() {
    in_modes(&BOTH, async |setup| {
        let mut pair = setup.pair().await;
        let two = "prepare two (integer) as insert into prices values ($1), ($2)";
        pair.succeeds(&[query(&format!("prepare one as {ADD}; {two}"))]).await;
        until_state_queried(&setup.postgres, 1).await;
        // Its reply comes after that of the state query.
        pair.succeeds(&[query("select 1")]).await;
        setup.migrate(TO_FLOAT).await;
        for _ in 0..2 {
            setup.fail_over().await;
            pair.succeeds(&[describe("one"), describe("two"), run("one", &[1]), sync()]).await;
        }
        pair.succeeds(&[query("execute two(2.1, 2.9)")]).await;
        assert_eq!(setup.stored().await, "1:4 2:2 3:2 100:1");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn other_rows_are_refused_before_anything_runs() {
    in_modes(&BOTH, async |setup| {
        let mut pair = setup.pair().await;
        pair.succeeds(&[parse("add", ADD), parse("both", ADD_AND_READ), describe("both"), sync()]).await;
        pair.succeeds(&[parse("read", READ), bind("read"), message(b'D', b"P\0"), execute(), sync()]).await;
        pair.succeeds(&[parse("same", "select 1 from prices limit 1"), parse("", READ), sync()]).await;
        setup.migrate(TO_FLOAT).await;
        setup.fail_over().await;
        for _ in 0..2 {
            pair.fails(CHANGED, &[run("", &[]), sync()]).await;
            pair.fails(CHANGED, &[run("both", &[1]), sync()]).await;
            pair.fails(CHANGED, &[describe("read"), sync()]).await;
        }
        // The batch is rolled back, and those around it run.
        let batch = [run("add", &[2]), run("both", &[3]), run("add", &[4]), sync()];
        pair.fails(CHANGED, &[&[run("add", &[5]), sync()], &batch[..], &[run("same", &[]), sync()]].concat())
            .await;
        // No description comes in a batch that has failed, or in a failed block.
        pair.fails("42601", &[parse("", "nonsense"), run("read", &[]), sync(), run("read", &[]), sync()])
            .await;
        pair.succeeds(&[query("begin")]).await;
        pair.fails(CHANGED, &[run("add", &[6]), run("read", &[]), sync()]).await;
        pair.fails("25P02", &[run("read", &[]), sync()]).await;
        pair.fails(CHANGED, &[query("rollback"), run("read", &[]), sync()]).await;
        assert_eq!(setup.stored().await, "5:2 100:1");
        // Drivers now prepare it anew.
        pair.succeeds(&[close("both"), parse("both", ADD_AND_READ), run("both", &[0]), sync()]).await;
        // The old statement works again with the old schema.
        setup.migrate(TO_BIGINT).await;
        pair.succeeds(&[run("read", &[]), sync()]).await;
        setup.fail_over().await;
        pair.succeeds(&[run("read", &[]), sync()]).await;
        pair.fails(CHANGED, &[run("both", &[0]), sync()]).await;
        pair.succeeds(&[query("deallocate \"both\"")]).await;
        pair.fails("26000", &[run("both", &[0]), sync()]).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_statement_is_checked_under_another_style_and_with_large_messages() {
    in_modes(&BOTH, async |setup| {
        let mut pair = setup.pair().await;
        let dated = "select '03/04/2024'::date::text";
        let wide: String = (0..600).map(|number| format!("1 as {}{number}, ", "c".repeat(55))).collect();
        pair.succeeds(&[
            parse("same", dated),
            parse("dated", &format!("{dated}, price from prices")),
            parse("wide", &format!("select {wide} price from prices")),
            parse("long", "select price, length($1) from prices"),
            sync(),
        ])
        .await;
        pair.succeeds(&[query("set datestyle = 'ISO, DMY'")]).await;
        until_state_queried(&setup.postgres, 1).await;
        pair.succeeds(&[query("select 1")]).await;
        setup.migrate(TO_FLOAT).await;
        setup.fail_over().await;
        pair.succeeds(&[run("same", &[]), sync()]).await;
        pair.fails(CHANGED, &[run("dated", &[]), sync()]).await;
        pair.fails(CHANGED, &[run("wide", &[]), sync()]).await;
        pair.fails(CHANGED, &[bind_binary("long", &[&vec![b'x'; 1_200_000]]), execute(), sync()]).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_statement_that_cannot_be_prepared_again_gets_the_reason() {
    in_modes(&BOTH, async |setup| {
        let mut pair = setup.pair().await;
        setup.migrate("create type mood as enum ('ok'); alter table prices add mood mood").await;
        let (find, feel) = ("select 1 from prices where price = $1", "update prices set mood = $1");
        pair.succeeds(&[parse("find", find), parse("feel", feel), sync()]).await;
        setup.migrate("alter table prices alter price type text, alter mood type text; drop type mood").await;
        setup.fail_over().await;
        pair.fails("42883", &[run("find", &[100]), sync()]).await;
        // PostgreSQL misses the type at Bind, the new backend perhaps already at Parse.
        let feel = [bind_binary("feel", &[b"ok"]), execute(), sync()];
        for reply in [replies(&mut pair.direct, &feel).await, replies(&mut pair.proxied, &feel).await] {
            assert!(reply.starts_with("XX000 cache lookup failed for type"), "{reply}");
        }
        setup.migrate("alter table prices alter price type bigint using price::bigint").await;
        pair.succeeds(&[run("find", &[100]), sync()]).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rows_of_a_fetch_may_change() {
    in_modes(&BOTH, async |setup| {
        let mut pair = setup.pair().await;
        let declare = |rows| query(&format!("begin; declare c cursor for select {rows}"));
        pair.succeeds(&[declare("1"), parse("next", "fetch c"), sync(), query("commit")]).await;
        setup.fail_over().await;
        pair.succeeds(&[declare("'a', 'b'"), run("next", &[]), sync(), query("commit")]).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn old_and_new_clients_of_a_pool_keep_their_own_types() {
    in_modes(&[PoolMode::Transaction], async |setup| {
        let (mut old, mut new) = (setup.pair().await, setup.pair().await);
        let prepare = [parse("add", ADD), parse("read", READ), sync()];
        old.succeeds(&prepare).await;
        old.succeeds(&[parse("", ADD), run("", &[1]), sync()]).await;
        setup.migrate(TO_FLOAT).await;
        new.succeeds(&prepare).await;
        old.succeeds(&[run("", &[1]), sync()]).await;
        let half = [bind_binary("add", &[&0.5_f64.to_be_bytes()]), execute(), run("read", &[]), sync()];
        for round in 0..3 {
            old.succeeds(&[run("add", &[2]), sync()]).await;
            old.fails(CHANGED, &[run("read", &[]), sync()]).await;
            new.succeeds(&half).await;
            if round == 0 {
                // The old client now comes first to a backend.
                setup.fail_over().await;
                continue;
            }
            // Evicts the statements of both.
            for _ in 0..2 {
                let mut other = RawClient::log_in(&setup.cluster, setup.entry).await;
                let unique = |n| parse(&format!("s{n}"), &format!("select {}", rand::random::<u64>()));
                replies(&mut other, &(0..600).map(unique).chain([sync()]).collect::<Vec<_>>()).await;
            }
        }
        assert_eq!(setup.stored().await, "0.5:6 1:4 2:6 100:1");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bound_statement_of_sql_prepare_keeps_its_rows() {
    in_modes(&BOTH, async |setup| {
        let mut pair = setup.pair().await;
        let prepare = query(&format!("prepare read as {READ}"));
        pair.succeeds(&[prepare.clone(), describe("read"), sync()]).await;
        until_state_queried(&setup.postgres, 1).await;
        pair.succeeds(&[query("select 1")]).await;
        setup.fail_over().await;
        pair.succeeds(&[run("read", &[]), sync()]).await;
        setup.migrate(TO_FLOAT).await;
        setup.fail_over().await;
        pair.fails(CHANGED, &[run("read", &[]), sync(), run("read", &[]), sync()]).await;
        pair.succeeds(&[query("deallocate read"), prepare, run("read", &[]), sync()]).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_describe_gets_its_parameters_before_the_error_of_a_restored_copy() {
    in_modes(&BOTH, async |setup| {
        let mut pair = setup.pair().await;
        pair.succeeds(&[parse("read", READ), sync()]).await;
        setup.fail_over().await;
        pair.succeeds(&[parse("", "select 1"), run("", &[]), sync()]).await;
        setup.migrate(TO_FLOAT).await;
        // Within a batch the copy is not prepared anew, so the server itself refuses it.
        pair.fails(CHANGED, &[parse("", "select 1"), describe("read"), sync()]).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_parse_that_fails_in_a_pipeline_changes_no_statement() {
    in_modes(&BOTH, async |setup| {
        let (mut pair, mut other) = (setup.pair().await, setup.pair().await);
        pair.succeeds(&[parse("read", READ), sync()]).await;
        setup.migrate(TO_FLOAT).await;
        setup.fail_over().await;
        let skipped = |name, sql| [describe("missing"), parse(name, sql), sync(), run(name, &[]), sync()];
        pair.fails(CHANGED, &skipped("read", "select 1")).await;
        // In a pool the backend now has the other client's unnamed statement.
        other.succeeds(&[parse("", "insert into prices values (1)"), sync()]).await;
        let reply = replies(&mut pair.proxied, &skipped("", "insert into prices values (2)")).await;
        assert_eq!(reply.matches("26000").count(), 2, "{reply}");
        assert_eq!(setup.stored().await, "100:1");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unnamed_statement_of_unknown_types_takes_no_binary_values() {
    in_modes(&[PoolMode::Transaction], async |setup| {
        let mut client = setup.pair().await.proxied;
        let text = message(b'B', b"\0\0\0\0\0\x01\0\0\0\x017\0\0");
        replies(&mut client, &[parse("", ADD), text, describe(""), execute(), sync()]).await;
        setup.migrate(TO_FLOAT).await;
        let reply = replies(&mut client, &[run("", &[250]), sync()]).await;
        assert!(reply.starts_with("26000"), "{reply}");
        assert_eq!(setup.stored().await, "7:1 100:1");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_message_may_arrive_without_its_names() {
    in_modes(&[PoolMode::Transaction], async |setup| {
        let mut pair = setup.pair().await;
        pair.succeeds(&[parse("length", "select length($1)"), parse("", "select 'old'"), sync()]).await;
        let padding = " ".repeat(1_200_000);
        let requests = [
            [parse("", &format!("select 'new'{padding}")), bind("")],
            [bind_binary("length", &[padding.as_bytes()]), describe("length")],
        ];
        for request in requests {
            let request = [request.concat(), execute()].concat();
            let expected = replies(&mut pair.direct, &[request.clone(), sync()]).await;
            pair.proxied.0.write_all(&request[..5]).await.unwrap();
            // Lets the proxy read the header alone.
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
            pair.proxied.0.write_all(&request[5..]).await.unwrap();
            assert_eq!(replies(&mut pair.proxied, &[sync()]).await, expected);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn closed_statements_leave_nothing_behind() {
    in_modes(&BOTH, async |setup| {
        let mut pair = setup.pair().await;
        let once = [parse("once", READ), run("once", &[]), close("once"), sync()];
        pair.succeeds(&once).await;
        setup.fail_over().await;
        pair.succeeds(&once).await;
        // A pooled session keeps its backend from here on.
        pair.succeeds(&[query("listen news")]).await;
        for _ in 0..150 {
            pair.succeeds(&once).await;
        }
        pair.succeeds(&[query("select count(*) < 100 from pg_prepared_statements")]).await;
    })
    .await;
}
