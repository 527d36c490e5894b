//! A commit is acknowledged only when it is on a quorum, whatever a tenant sets, hides, cancels or
//! terminates.
use crate::common::*;
use quorate_model::{DatabaseId, Epoch};
use quorate_proxy::{Commits, Gates, Reads};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;
use tokio_postgres::Client;

const NOBODY: &str = "ANY 1 (nobody)";
/// Turns `synchronous_commit` off without naming it.
const WEAK: &str = "create function weak() returns void language plpgsql as \
    $$ begin perform set_config('synchronous' || '_commit', 'off', false); end $$";

async fn table(postgres: &Postgres) -> Client {
    let admin = postgres.admin().await;
    let sql = "create table t (a int); grant all on t to demo; grant create on schema public to demo";
    admin.batch_execute(sql).await.unwrap();
    admin
}

/// A cluster in which WAL is on the quorum only once a receiver has flushed it.
async fn without_evidence() -> Cluster {
    let cluster = Cluster::start().await;
    cluster.voters.asks_receiver.store(true, Ordering::SeqCst);
    cluster
}

fn writing(client: Client, sql: &'static str) -> JoinHandle<(Result<(), tokio_postgres::Error>, Client)> {
    tokio::spawn(async move { (client.batch_execute(sql).await, client) })
}

async fn is_held<T>(task: &JoinHandle<T>) -> bool {
    tokio::time::sleep(Duration::from_millis(600)).await;
    !task.is_finished()
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_of_roles_and_databases_do_not_reach_sessions() {
    let postgres = Postgres::start().await;
    let admin = table(&postgres).await;
    let cluster = without_evidence().await;
    cluster.open(1, &postgres);
    // If the audit finds the settings first, replies wait for the quorum.
    let _receiver = Receiver::start(&postgres).await;
    *cluster.voters.receiver.lock().await = Some(postgres.admin().await);
    admin.batch_execute("alter role demo set synchronous_commit = off").await.unwrap();
    admin.batch_execute("alter database app set synchronous_commit = local").await.unwrap();
    admin.batch_execute("alter role demo in database app set synchronous_commit = local").await.unwrap();
    // They do affect a connection that bypasses the gate.
    let mut around = tokio_postgres::Config::new();
    around.host_path(postgres.socket()).user("demo").dbname("app");
    let shown = async |client: &Client| {
        let row = client.query_one("select current_setting('synchronous_commit')", &[]).await.unwrap();
        row.get::<_, String>(0)
    };
    assert_eq!(shown(&connect(&around).await.unwrap()).await, "local");
    for entry in [1, 2] {
        let client = soon(cluster.connect(entry)).await;
        assert_eq!(shown(&client).await, "on");
        for reset in ["reset all", "reset synchronous_commit", "discard all"] {
            client.batch_execute(reset).await.unwrap();
            assert_eq!(shown(&client).await, "on", "{reset}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_audit_finds_what_could_weaken_commits_and_makes_the_gate_strict() {
    let postgres = Postgres::start().await;
    let admin = table(&postgres).await;
    // No proxy runs, whose background audit could overwrite a newer result.
    let gate = Gates::new().gate(DatabaseId(1));
    gate.open(Epoch::default(), postgres.socket());
    gate.audit("app").await;
    assert_eq!(gate.commits(), Commits::Guarded);
    for (make, unmake) in [
        ("alter role demo set synchronous_commit = off", "alter role demo reset synchronous_commit"),
        ("alter database app set synchronous_commit = local", "alter database app reset synchronous_commit"),
        ("alter role demo set client_min_messages = error", "alter role demo reset client_min_messages"),
        (
            "create function f() returns int language sql set synchronous_commit = off as 'select 1'",
            "drop function f()",
        ),
    ] {
        admin.batch_execute(make).await.unwrap();
        gate.audit("app").await;
        assert_eq!(gate.commits(), Commits::Strict, "{make}");
        admin.batch_execute(unmake).await.unwrap();
        gate.audit("app").await;
        assert_eq!(gate.commits(), Commits::Guarded, "{unmake}");
    }
}

/// An UPDATE of `pg_settings` could change a setting without naming it.
#[tokio::test(flavor = "multi_thread")]
async fn nobody_sets_by_way_of_the_view_of_settings() {
    let postgres = Postgres::start().await;
    let cluster = without_evidence().await;
    cluster.open(1, &postgres);
    // Lets the gate's quorum checks succeed.
    let _receiver = Receiver::start(&postgres).await;
    *cluster.voters.receiver.lock().await = Some(postgres.admin().await);
    cluster.gate(1).audit("app").await;
    let client = soon(cluster.connect(2)).await;
    for value in ["name = 'work_mem'", "name like 'synch%commit'"] {
        let update = format!("update pg_settings set setting = setting where {value}");
        assert_eq!(code(&soon(client.batch_execute(&update)).await.unwrap_err()), "42501", "{update}");
    }
    assert!(!soon(client.query("select * from pg_settings", &[])).await.unwrap().is_empty());
    assert_eq!(cluster.gate(1).commits(), Commits::Guarded);
    // The revoked privilege must not appear in the tenant's dump.
    let dump = std::process::Command::new(bin("pg_dump"))
        .args(["-U", "quorate", "-h"])
        .arg(postgres.socket())
        .arg("app")
        .output()
        .unwrap();
    let dump = String::from_utf8_lossy(&dump.stdout);
    assert!(dump.contains("PostgreSQL database dump complete") && !dump.contains("pg_settings"), "{dump}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gate_that_opens_is_audited() {
    let postgres = Postgres::start().await;
    let admin = table(&postgres).await;
    admin.batch_execute("alter role demo set synchronous_commit = off").await.unwrap();
    let cluster = Cluster::start().await;
    cluster.open(1, &postgres);
    until("the setting is found", async || cluster.gate(1).commits() == Commits::Strict).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_strict_gate_acknowledges_only_what_the_quorum_has() {
    let postgres = Postgres::start().await;
    let admin = table(&postgres).await;
    admin.batch_execute(WEAK).await.unwrap();
    let write =
        "create function write_one() returns int language sql as 'insert into t values (7) returning a'";
    admin.batch_execute(write).await.unwrap();
    let cluster = without_evidence().await;
    cluster.open(1, &postgres);
    postgres.sync_names(NOBODY).await;
    for entry in [1, 2] {
        let texts = [
            "insert into t values (2)",
            "begin; insert into t values (3); commit",
            "insert into t values (4); select 1",
            "do $$ begin insert into t values (5); commit; end $$",
            "select count(*) from (values (write_one())) v",
        ];
        cluster.gate(1).set_commits(Commits::Guarded);
        let receiver = Receiver::start(&postgres).await;
        *cluster.voters.receiver.lock().await = Some(postgres.admin().await);
        let mut clients = Vec::new();
        for _ in 0..texts.len() + 2 {
            let client = soon(cluster.connect(entry)).await;
            soon(client.batch_execute("select weak()")).await.unwrap();
            clients.push(client);
        }
        drop(receiver);
        *cluster.voters.receiver.lock().await = None;
        postgres.sync_names(NOBODY).await;
        // The catalog reveals the function's effect, so this session waits for the quorum even without strict
        // mode.
        let guarded = writing(clients.pop().unwrap(), "insert into t values (1)");
        assert!(is_held(&guarded).await);
        cluster.gate(1).set_commits(Commits::Strict);
        // In the extended protocol only ReadyForQuery acknowledges the commit.
        let extended = clients.pop().unwrap();
        let extended = tokio::spawn(async move { extended.execute("insert into t values (6)", &[]).await });
        let held: Vec<_> = clients.into_iter().zip(texts).map(|(c, sql)| (sql, writing(c, sql))).collect();
        for (sql, task) in &held {
            assert!(is_held(task).await, "{sql}");
        }
        assert!(is_held(&extended).await);
        let receiver = Receiver::start(&postgres).await;
        *cluster.voters.receiver.lock().await = Some(postgres.admin().await);
        for (sql, task) in held {
            soon(task).await.unwrap().0.unwrap_or_else(|error| panic!("{sql}: {error}"));
        }
        assert_eq!(soon(extended).await.unwrap().unwrap(), 1);
        soon(guarded).await.unwrap().0.unwrap();
        drop(receiver);
        *cluster.voters.receiver.lock().await = None;
        postgres.sync_names(NOBODY).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_that_hides_warnings_waits_for_the_quorum() {
    let postgres = Postgres::start().await;
    let admin = table(&postgres).await;
    for entry in [1, 2] {
        let cluster = without_evidence().await;
        cluster.open(1, &postgres);
        let receiver = Receiver::start(&postgres).await;
        *cluster.voters.receiver.lock().await = Some(postgres.admin().await);
        cluster.until_catalog_read().await;
        until_backends(&postgres, 0, "true").await;
        let mut quiet = cluster.config(entry);
        quiet.options("-c client_min_messages=error");
        let by_option = soon(connect(&quiet)).await.unwrap();
        let by_set = soon(cluster.connect(entry)).await;
        by_set.batch_execute("set client_min_messages = error").await.unwrap();
        let by_value = soon(cluster.connect(entry)).await;
        let set = "select set_config($1, 'error', false)";
        by_value.execute(set, &[&"client_min_messages"]).await.unwrap();
        // The proxy's state queries wait for the quorum too, so they must finish first.
        until_state_queried(&postgres, 2).await;
        for client in [&by_set, &by_value] {
            soon(client.batch_execute("select 1")).await.unwrap();
        }
        drop(receiver);
        *cluster.voters.receiver.lock().await = None;
        postgres.sync_names(NOBODY).await;
        let mut held = Vec::new();
        for client in [by_option, by_set, by_value] {
            held.push(writing(client, "insert into t values (1)"));
        }
        until_waiting(&postgres, 3, "SyncRep").await;
        let cancel = "select count(pg_cancel_backend(pid)) from pg_stat_activity where usename = 'demo'";
        admin.batch_execute(cancel).await.unwrap();
        until_waiting(&postgres, 0, "SyncRep").await;
        for task in &held {
            assert!(is_held(task).await, "without the warning, success would be told");
        }

        let receiver = Receiver::start(&postgres).await;
        *cluster.voters.receiver.lock().await = Some(postgres.admin().await);
        for task in held {
            soon(task).await.unwrap().0.unwrap();
        }
        drop(receiver);
        postgres.sync_names("").await;
    }
}

/// The result of one insert, as its client saw it.
struct InsertResult {
    begun: Instant,
    ended: Instant,
    outcome: Result<(), String>,
}

async fn write_until(cluster: &Cluster, kind: usize, done: &AtomicBool) -> Vec<InsertResult> {
    let mut config = cluster.config(1 + kind % 2);
    if kind % 4 == 3 {
        config.options("-c client_min_messages=error");
    }
    let mut told = Vec::new();
    let mut client = None;
    while !done.load(Ordering::SeqCst) {
        let here = match client.take().filter(|c: &Client| !c.is_closed()) {
            Some(client) => client,
            // A login may be cut short by the storm.
            None => match connect(&config).await {
                Ok(client) => client,
                Err(_) => continue,
            },
        };
        let begun = Instant::now();
        let written = match kind % 3 {
            0 => here.batch_execute("insert into t values (1)").await,
            1 => here.execute("insert into t values ($1)", &[&1]).await.map(drop),
            _ => match here.batch_execute("begin; insert into t values (1)").await {
                Ok(()) => here.batch_execute("commit").await,
                Err(error) => Err(error),
            },
        };
        told.push(InsertResult { begun, ended: Instant::now(), outcome: written.map_err(|e| code(&e)) });
        client = Some(here);
    }
    told
}

/// The tenant cancels and terminates hundreds of its own commits while the only standby is repeatedly paused.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_storm_of_cancels_never_makes_a_success_that_is_not_on_a_quorum() {
    let postgres = Postgres::start().await;
    let admin = table(&postgres).await;
    let cluster = Arc::new(without_evidence().await);
    cluster.open(1, &postgres);
    let receiver = Receiver::start(&postgres).await;
    *cluster.voters.receiver.lock().await = Some(postgres.admin().await);
    let done = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = (0..12)
        .map(|kind| {
            let (cluster, done) = (Arc::clone(&cluster), Arc::clone(&done));
            tokio::spawn(async move { write_until(&cluster, kind, &done).await })
        })
        .collect();
    let cancels = Arc::new(AtomicU64::new(0));
    let storm = tokio::spawn({
        let (cluster, done, cancels) = (Arc::clone(&cluster), Arc::clone(&done), Arc::clone(&cancels));
        async move {
            let mut round = 0;
            while !done.load(Ordering::SeqCst) {
                round += 1;
                // A session may signal other backends of its role.
                let Ok(client) = connect(&cluster.config(1)).await else { continue };
                let end = if round % 5 == 0 { "pg_terminate_backend" } else { "pg_cancel_backend" };
                let sql = format!(
                    "select count({end}(pid)) from pg_stat_activity \
                     where usename = 'demo' and pid <> pg_backend_pid() and wait_event = 'SyncRep'"
                );
                cancels.fetch_add(number(&client, &sql).await.unwrap_or(0).max(0) as u64, Ordering::SeqCst);
            }
        }
    });
    let mut stopped = Vec::new();
    // A slow machine needs more rounds.
    for round in 0..200 {
        if round >= 14 && cancels.load(Ordering::SeqCst) >= 300 {
            break;
        }
        receiver.stop();
        let from = Instant::now();
        tokio::time::sleep(Duration::from_millis(400)).await;
        stopped.push((from, Instant::now()));
        receiver.resume();
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    done.store(true, Ordering::SeqCst);
    soon(storm).await.unwrap();
    let mut told = Vec::new();
    for writer in writers {
        told.extend(soon(writer).await.unwrap());
    }
    let cancels = cancels.load(Ordering::SeqCst);
    let count = |wanted: &str| told.iter().filter(|t| t.outcome == Err(wanted.to_owned())).count();
    let successes = told.iter().filter(|t| t.outcome.is_ok()).count();
    println!(
        "{cancels} cancels; {successes} successes, {} times 40003, {} times 08007, {} times 57014",
        count("40003"),
        count("08007"),
        count("57014")
    );
    assert!(cancels >= 200 && count("40003") >= 50 && count("08007") > 0 && successes >= 50);
    // A commit that began and ended while the standby was paused cannot be on the quorum.
    for told in told.iter().filter(|t| t.outcome.is_ok()) {
        let lie = stopped.iter().any(|(from, to)| told.begun > *from && told.ended < *to);
        assert!(!lie, "told of a success while nobody else could have it");
    }
    let all = number(&admin, "select count(*) from t").await.unwrap();
    assert!(all as usize >= successes, "{all} rows, {successes} successes");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_wait_for_the_quorum_is_an_error_and_a_barrier_follows() {
    let postgres = Postgres::start().await;
    let admin = postgres.admin().await;
    admin.batch_execute("create table t (a int); grant all on t to demo").await.unwrap();
    for entry in [1, 2] {
        let cluster = Cluster::start().await;
        cluster.open(1, &postgres);
        let client = soon(cluster.connect(entry)).await;
        let pid = number(&client, "select pg_backend_pid()").await.unwrap();
        postgres.sync_names("ANY 1 (nobody)").await;
        let token = client.cancel_token();
        let writing = tokio::spawn(async move {
            let first = client.batch_execute("insert into t values (1)").await;
            (first, number(&client, "select 9").await)
        });
        until_waiting(&postgres, 1, "SyncRep").await;
        // The client's own cancel is held.
        let port = cluster.nodes[0].proxy.address().port();
        let cancelling = tokio::spawn(async move {
            let stream = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            token.cancel_query_raw(stream, tokio_postgres::NoTls).await
        });
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert!(!writing.is_finished(), "a cancel does not end the wait");
        // A superuser's cancel bypasses the proxy, which sees only its effect.
        admin.batch_execute(&format!("select pg_cancel_backend({pid})")).await.unwrap();
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert!(!writing.is_finished(), "the answer waits for a barrier");
        postgres.sync_names("").await;
        let (first, second) = soon(writing).await.unwrap();
        let error = first.unwrap_err();
        assert_eq!(code(&error), "40003");
        assert!(error.as_db_error().unwrap().hint().is_some());
        assert_eq!(second.unwrap(), 9, "the session goes on");
        soon(cancelling).await.unwrap().unwrap();
    }
}

/// The postmaster's death ends all waits for the quorum (`SyncRepWaitForLSN`), which shows unreplicated rows
/// to backends that are still running.
#[tokio::test(flavor = "multi_thread")]
async fn nobody_reads_what_no_quorum_has_when_the_postmaster_is_killed() {
    for (entry, reads) in [(1, Reads::Lease), (2, Reads::Lease), (1, Reads::Confirm), (2, Reads::Confirm)] {
        let mut postgres = Postgres::start().await;
        let told = postgres.socket().join("told");
        let looks = format!(
            "create function looks() returns bigint language plpgsql security definer as $$ \
             declare n bigint; begin \
             while clock_timestamp() < now() + interval '20 s' loop \
                 select count(*) into n from t; exit when n > 0; \
             end loop; \
             execute format('copy (select %s) to %L', n, '{}'); return n; end $$",
            told.display()
        );
        table(&postgres).await.batch_execute(&looks).await.unwrap();
        let cluster = Cluster::start().await;
        cluster.gate(1).set_reads(reads);
        cluster.voters.confirms.store(true, Ordering::SeqCst);
        cluster.open(1, &postgres);
        let (reader, writer) = (soon(cluster.connect(entry)).await, soon(cluster.connect(entry)).await);
        postgres.sync_names(NOBODY).await;
        let looking = tokio::spawn(async move { number(&reader, "select looks() for share").await });
        let committing = writing(writer, "insert into t values (1)");
        until_waiting(&postgres, 1, "SyncRep").await;
        until_backends(&postgres, 1, "state = 'active' and query = 'select looks() for share'").await;
        assert!(is_held(&committing).await && !told.exists(), "nobody sees it while it waits");
        postgres.kill();
        let until = Instant::now() + Duration::from_secs(15);
        while std::fs::read_to_string(&told).unwrap_or_default().is_empty() {
            assert!(Instant::now() < until, "the backend has seen it and says so");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(std::fs::read_to_string(&told).unwrap(), "1\n");
        // The gate is still open.
        let error = soon(looking).await.unwrap().expect_err("no quorum has that row");
        assert_eq!(code(&error), "08007", "by node {entry}, {reads:?}");
    }
}
