//! However a client's stream is fragmented, the proxy's replies equal PostgreSQL's byte for byte. A client that
//! lets the buffers fill holds up nobody else.
use crate::common::raw::{RawClient, message, parse, query, sync};
use crate::common::*;
use quorate_model::{DatabaseOption, PoolMode};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use socket2::SockRef;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_postgres::Client;

/// Local and remote entry, with and without pooling.
const WAYS_IN: [(usize, PoolMode); 4] =
    [(1, PoolMode::Session), (2, PoolMode::Session), (1, PoolMode::Transaction), (2, PoolMode::Transaction)];

/// More than all buffers between a client and PostgreSQL hold in one direction.
const FLOOD_BYTES: usize = 16 << 20;

fn seeded() -> StdRng {
    let named = ["FRAGMENTS_SEED", "QUORATE_SEED"].into_iter().find_map(|name| std::env::var(name).ok());
    let seed = named.map_or(1, |seed| seed.parse().expect("the seed is a number"));
    println!("FRAGMENTS_SEED={seed}");
    StdRng::seed_from_u64(seed)
}

/// With text parameters.
fn bind(portal: &str, statement: &str, values: &[&str]) -> Vec<u8> {
    let mut body = [portal.as_bytes(), b"\0", statement.as_bytes(), b"\0\0\0"].concat();
    body.extend_from_slice(&(values.len() as u16).to_be_bytes());
    for value in values {
        body.extend_from_slice(&(value.len() as u32).to_be_bytes());
        body.extend_from_slice(value.as_bytes());
    }
    body.extend_from_slice(&[0, 0]);
    message(b'B', &body)
}

fn execute(portal: &str, rows: u32) -> Vec<u8> {
    message(b'E', &[portal.as_bytes(), b"\0", &rows.to_be_bytes()].concat())
}

fn named(tag: u8, kind: u8, name: &str) -> Vec<u8> {
    message(tag, &[&[kind][..], name.as_bytes(), b"\0"].concat())
}

fn flush() -> Vec<u8> {
    message(b'H', b"")
}

/// `int4pl(2, 40)`, with text arguments.
fn function_call() -> Vec<u8> {
    let argument = |text: &[u8]| [&(text.len() as u32).to_be_bytes()[..], text].concat();
    let arguments = [argument(b"2"), argument(b"40")].concat();
    message(b'F', &[&177u32.to_be_bytes()[..], &[0, 0, 0, 2], &arguments, &[0, 0]].concat())
}

/// Streams that cover all client messages, each ending with Terminate.
fn streams() -> Vec<(&'static str, Vec<u8>)> {
    let large = "x".repeat(100_000);
    let copied: String = (0..3000).map(|i| format!("{i}\tsome text\n")).collect();
    let rows: Vec<Vec<u8>> = copied.as_bytes().chunks(777).map(|c| message(b'd', c)).collect();
    let all = vec![
        ("simple", vec![query("select 1; select 'a', null; select 1/0; select 2"), query(""), query(";")]),
        (
            "transactions",
            vec![
                query("begin"),
                query("create temp table s (a int)"),
                query("savepoint x; select nothing"),
                query("rollback to x"),
                query("commit; select 3"),
            ],
        ),
        (
            "pipelines",
            vec![
                parse("", "select $1::text"),
                bind("", "", &["one"]),
                named(b'D', b'P', ""),
                execute("", 0),
                sync(),
                parse("s1", "select $1::int + 1"),
                named(b'D', b'S', "s1"),
                bind("", "s1", &["no number"]),
                execute("", 0),
                bind("", "s1", &["1"]),
                sync(),
                bind("", "s1", &["41"]),
                flush(),
                execute("", 0),
                named(b'C', b'S', "s1"),
                sync(),
                sync(),
            ],
        ),
        (
            "portals",
            vec![
                query("begin"),
                parse("", "select generate_series(1, 10)"),
                bind("p", "", &[]),
                execute("p", 3),
                flush(),
                execute("p", 4),
                sync(),
                execute("p", 0),
                named(b'C', b'P', "p"),
                execute("p", 1),
                sync(),
                query("rollback"),
            ],
        ),
        (
            "copies",
            vec![
                query("create temp table c (a int, b text)"),
                query("copy c from stdin"),
                rows.concat(),
                message(b'c', b""),
                query("copy c to stdout"),
                query("copy c from stdin"),
                message(b'd', b"no number\tx\n"),
                message(b'c', b""),
                query("copy c from stdin"),
                message(b'f', b"changed my mind\0"),
                parse("", "copy c from stdin"),
                bind("", "", &[]),
                execute("", 0),
                message(b'd', b"7\tx\n"),
                message(b'c', b""),
                sync(),
                query("select count(*) from c"),
            ],
        ),
        (
            "large",
            vec![
                query(&format!("select length('{large}')")),
                parse("", "select $1::text || $1::text"),
                bind("", "", &[&large]),
                execute("", 0),
                sync(),
                query("select repeat('y', 200000), generate_series(1, 3)"),
                query("do $$ begin raise notice '%', repeat('n', 50000); end $$"),
            ],
        ),
        (
            "settings",
            vec![
                query("set application_name = 'fragments'"),
                query("begin; set local timezone = 'Asia/Tokyo'; rollback"),
                query("do $$ begin raise warning 'careful'; end $$; listen l; unlisten *"),
                function_call(),
                query("select lo_from_bytea(0, 'abc') > 0"),
            ],
        ),
    ];
    all.into_iter().map(|(name, parts)| (name, [parts.concat(), message(b'X', b"")].concat())).collect()
}

/// Sends the stream split at `cuts`, and reads the replies to EOF.
async fn replay<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    client: RawClient<S>,
    stream: &[u8],
    cuts: &[usize],
    pause: bool,
) -> Vec<u8> {
    let (mut reader, mut writer) = tokio::io::split(client.0);
    let reading = tokio::spawn(async move {
        let mut all = Vec::new();
        reader.read_to_end(&mut all).await.unwrap();
        all
    });
    let mut from = 0;
    for to in cuts.iter().copied().chain([stream.len()]) {
        writer.write_all(&stream[from..to]).await.unwrap();
        writer.flush().await.unwrap();
        from = to;
        if pause {
            tokio::time::sleep(Duration::from_micros(300)).await;
        } else {
            tokio::task::yield_now().await;
        }
    }
    soon(reading).await.unwrap()
}

fn first_difference(a: &[u8], b: &[u8]) -> String {
    let at = a.iter().zip(b).position(|(a, b)| a != b).unwrap_or(a.len().min(b.len()));
    let around = |all: &[u8]| {
        String::from_utf8_lossy(&all[at.saturating_sub(40).min(all.len())..(at + 60).min(all.len())])
            .into_owned()
    };
    format!("at {at} of {} and {}: {:?} / {:?}", a.len(), b.len(), around(a), around(b))
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_cut_at_random_places_have_the_answers_of_postgres() {
    let postgres = Postgres::start().await;
    let cluster = Cluster::start().await;
    cluster.open(1, &postgres);
    let mut rng = seeded();
    for (name, stream) in streams() {
        let expected = replay(RawClient::direct(&postgres).await, &stream, &[], false).await;
        let again = replay(RawClient::direct(&postgres).await, &stream, &[], false).await;
        assert!(expected == again, "{name} is the same each time");
        for (node, mode) in WAYS_IN {
            let rounds = match (std::env::var("QUORATE_TEST_SIZE").as_deref(), mode) {
                (Ok("full"), PoolMode::Session) => 12,
                (Ok("full"), _) => 6,
                _ => 4,
            };
            cluster.set(DatabaseOption::PoolMode(mode));
            for round in 0..rounds {
                let few = rng.random_range(0..30);
                let cuts = match round {
                    0 => Vec::new(),
                    // Byte by byte, up to a limit.
                    1 => (1..stream.len().min(3000)).collect(),
                    // Within the first messages.
                    2 => (0..8).map(|_| rng.random_range(0..stream.len().min(60))).collect(),
                    _ => (0..few).map(|_| rng.random_range(0..stream.len())).collect::<Vec<_>>(),
                };
                let mut cuts = cuts;
                cuts.sort_unstable();
                let pause = round % 2 == 0 && cuts.len() < 100;
                let got = replay(RawClient::log_in(&cluster, node).await, &stream, &cuts, pause).await;
                assert!(
                    got == expected,
                    "{name} by node {node}, {}, cut at {cuts:?}: {}",
                    mode.name(),
                    first_difference(&got, &expected)
                );
            }
        }
    }
}

/// Requests of random sizes with short replies, [`FLOOD_BYTES`] in all.
fn flood(rng: &mut StdRng) -> Vec<u8> {
    let mut all = parse("length", "select length($1)");
    while all.len() < FLOOD_BYTES {
        let value = "v".repeat(rng.random_range(0..60_000));
        all.extend([bind("", "length", &[&value]), execute("", 0), sync()].concat());
    }
    all
}

/// A client that does not read, and a neighbour whose session runs on the same threads.
struct SlowReader<'a> {
    client: RawClient,
    neighbour: &'a Client,
    admin: &'a Client,
    /// What the client's backend waits for once it is stuck.
    wait_event: &'a str,
}

impl SlowReader<'_> {
    /// Writes as much as the socket takes, until the backend is stuck and nothing moves although the neighbour is
    /// served. Returns the number of bytes written, and the backend's pid.
    async fn send_until_stuck(&self, bytes: &[u8]) -> (usize, i64) {
        SockRef::from(&self.client.0).set_send_buffer_size(256 * 1024).unwrap();
        let sql = format!("select pid from pg_stat_activity where wait_event = '{}'", self.wait_event);
        let (mut sent, mut pid, mut still) = (0, -1, 0);
        until("nothing moves", async || {
            let before = sent;
            while let Ok(written @ 1..) = self.client.0.try_write(&bytes[sent..]) {
                sent += written;
            }
            let served = tokio::time::timeout(20 * SECOND, number(self.neighbour, "select 7")).await;
            assert_eq!(served.expect("the neighbour is served").unwrap(), 7);
            pid = number(self.admin, &sql).await.unwrap();
            still = if sent == before && pid > 0 { still + 1 } else { 0 };
            still == 8
        })
        .await;
        (sent, pid)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_with_full_buffers_holds_up_nobody() {
    let postgres = Postgres::start().await;
    let admin = postgres.admin().await;
    let cluster = Cluster::start().await;
    cluster.open(1, &postgres);
    let mut rng = seeded();
    let large = query(&format!("select repeat('x', 4096) from generate_series(1, {})", FLOOD_BYTES / 4096));
    let stream = [large.clone(), flood(&mut rng), message(b'X', b"")].concat();
    let expected = replay(RawClient::direct(&postgres).await, &stream, &[], false).await;
    for (node, mode) in WAYS_IN {
        cluster.set(DatabaseOption::PoolMode(mode));
        let neighbour = cluster.connect(node).await;
        let slow_reader = async |wait_event| {
            let client = RawClient::log_in(&cluster, node).await;
            SlowReader { client, neighbour: &neighbour, admin: &admin, wait_event }
        };
        for (fills_both, leaves) in [(true, false), (true, true), (false, true)] {
            // Within the header or the body of the next message.
            let cut = large.len() + rng.random_range(1..20);
            println!(
                "node {node}, {}, cut at {cut}, fills both: {fills_both}, leaves: {leaves}",
                mode.name()
            );
            let slow = slow_reader("ClientWrite").await;
            slow.send_until_stuck(&large).await;
            let (_, pid) = slow.send_until_stuck(&stream[large.len()..cut]).await;
            let mut sent = cut;
            if fills_both {
                sent += slow.send_until_stuck(&stream[cut..]).await.0;
                assert!(sent < stream.len(), "the buffers towards PostgreSQL are full");
            }
            if leaves {
                drop(slow);
                until_backends(&postgres, 0, &format!("pid = {pid}")).await;
            } else {
                let got = soon(replay(slow.client, &stream[sent..], &[], false)).await;
                assert!(got == expected, "{}", first_difference(&got, &expected));
            }
        }
        // The relay has nothing to write and no room to read. The unread reply makes the close a reset.
        println!("node {node}, {}, leaves during a long statement", mode.name());
        let slow = slow_reader("PgSleep").await;
        let stream =
            [&query("select 1")[..], &query("select pg_sleep(600)"), &stream[large.len()..]].concat();
        let (sent, pid) = slow.send_until_stuck(&stream).await;
        assert!(sent < stream.len(), "the buffers towards PostgreSQL are full");
        drop(slow);
        until_backends(&postgres, 0, &format!("pid = {pid}")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_half_closed_client_gets_its_reply() {
    let postgres = Postgres::start().await;
    let cluster = Cluster::start().await;
    cluster.open(1, &postgres);
    for node in [1, 2] {
        let mut client = RawClient::log_in(&cluster, node).await;
        client.send(b'Q', b"select repeat('z', 300000), pg_sleep(0.2)\0").await;
        client.0.shutdown().await.unwrap();
        let rest = client.rest().await;
        assert!(rest.len() > 300_000 && rest.ends_with(b"Z\0\0\0\x05I"), "{}", rest.len());
        // EOF within a message ends the session and its backend.
        let mut client = RawClient::log_in(&cluster, node).await;
        client.0.write_all(b"Q\0\0\0\x40select").await.unwrap();
        client.0.shutdown().await.unwrap();
        assert_eq!(client.rest().await, b"");
    }
    until_backends(&postgres, 0, "true").await;
}
