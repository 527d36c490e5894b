//! Settings of pooled clients, and of busy sessions that move.
use crate::common::raw::{RawClient, message, parse};
use crate::common::*;
use quorate_model::{DatabaseOption, PoolMode};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

async fn sharing_a_sequence(postgres: &Postgres) -> Cluster {
    let counted = "create table counted (id serial, a int); grant all on counted, counted_id_seq to demo";
    postgres.admin().await.batch_execute(counted).await.unwrap();
    sharing(postgres, 1).await
}

/// Distinct application names make the proxy send settings in the same write as each client's first request.
#[tokio::test(flavor = "multi_thread")]
async fn what_is_set_in_the_first_request_stays_with_its_client() {
    let postgres = Postgres::start().await;
    let cluster = sharing_a_sequence(&postgres).await;
    for entry in [1, 2] {
        let client =
            async |name: &str| soon(connect(cluster.config(entry).application_name(name))).await.unwrap();
        let (a, b, c) = (client("a").await, client("b").await, client("c").await);
        for setting in ["app.tenant", "search_path"] {
            soon(a.batch_execute("insert into counted (a) values (1)")).await.unwrap();
            soon(b.batch_execute(&format!("set {setting} = 'b'"))).await.unwrap();
            let seen = format!("select coalesce(current_setting('{setting}', true), 'none')");
            assert_ne!(text(&c, &seen).await, "b", "{setting} of another client, entered at {entry}");
            assert_eq!(text(&b, &seen).await, "b");
            assert_eq!(text(&b, "select current_setting('application_name')").await, "b");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lastval_does_not_leak_between_clients() {
    let postgres = Postgres::start().await;
    let cluster = sharing_a_sequence(&postgres).await;
    for entry in [1, 2] {
        let (moves, asks) = (cluster.connect(entry).await, cluster.connect(entry).await);
        soon(moves.batch_execute("insert into counted (a) values (1)")).await.unwrap();
        // The backend keeps the value through later transactions.
        soon(moves.batch_execute("select 1")).await.unwrap();
        soon(moves.batch_execute("begin; select 2; commit")).await.unwrap();
        let error = soon(asks.batch_execute("select lastval()")).await.unwrap_err();
        assert_eq!(code(&error), "55000", "entered at {entry}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn resets_and_sets_apply_in_order() {
    let postgres = Postgres::start().await;
    let cluster = sharing(&postgres, 1).await;
    for entry in [1, 2] {
        let mut config = cluster.config(entry);
        let client = soon(connect(config.options("-c TimeZone=CET -c search_path=public"))).await.unwrap();
        let other = cluster.connect(entry).await;
        for (sql, zone, path) in [
            ("reset all; set timezone = 'Asia/Tokyo'", "Asia/Tokyo", "public"),
            ("begin; reset timezone; rollback", "Asia/Tokyo", "public"),
            ("reset timezone; set search_path = pg_catalog", "CET", "pg_catalog"),
            ("set search_path to default", "CET", "public"),
            ("unlisten *; set timezone = 'UTC'", "UTC", "public"),
            ("discard all", "CET", "public"),
            // LISTEN pins the session.
            ("listen jobs; reset timezone", "CET", "public"),
        ] {
            soon(client.batch_execute(sql)).await.unwrap();
            if !sql.starts_with("listen") {
                assert_ne!(text(&other, "show timezone").await, "CET", "{sql}");
            }
            assert_eq!(text(&client, "show timezone").await, zone, "{sql}, entered at {entry}");
            assert_eq!(text(&client, "show search_path").await, path, "{sql}, entered at {entry}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn role_none_differs_from_the_default_role() {
    let postgres = Postgres::start().await;
    let roles = "create role owner; grant owner to demo; alter role demo set role = 'owner'";
    postgres.admin().await.batch_execute(roles).await.unwrap();
    let cluster = sharing(&postgres, 1).await;
    for entry in [1, 2] {
        let (itself, owner) = (cluster.connect(entry).await, cluster.connect(entry).await);
        soon(itself.batch_execute("set role none")).await.unwrap();
        for _ in 0..2 {
            assert_eq!(text(&owner, "select current_user::text").await, "owner");
            assert_eq!(text(&itself, "select current_user::text").await, "demo");
        }
    }
}

/// A pipeline may use or deallocate a statement after its first request.
#[tokio::test(flavor = "multi_thread")]
async fn statements_are_found_behind_the_beginning_of_a_batch() {
    use tokio::io::AsyncWriteExt;
    let postgres = Postgres::start().await;
    let cluster = sharing(&postgres, 1).await;
    let run = |name: &str| {
        [message(b'B', &[b"\0", name.as_bytes(), &[0; 7]].concat()), message(b'E', &[0; 5])].concat()
    };
    let at_once = |sql: &str| [parse("", sql), run("")].concat();
    async fn exchange(raw: &mut RawClient, bytes: &[u8]) -> (String, String) {
        raw.0.write_all(&[bytes, &message(b'S', b"")].concat()).await.unwrap();
        let messages = raw.messages_until_ready().await;
        let tags = messages.iter().map(|(tag, _)| *tag as char).collect();
        let rows = messages.iter().filter(|(tag, _)| matches!(tag, b'D' | b'E'));
        (tags, rows.map(|(_, body)| String::from_utf8_lossy(body).replace('\0', " ")).collect())
    }
    for entry in [1, 2] {
        let mut raw = RawClient::log_in(&cluster, entry).await;
        let other = cluster.connect(entry).await;
        let mut alike = RawClient::log_in(&cluster, entry).await;
        assert_eq!(exchange(&mut alike, &parse("x", "select 3")).await.0, "1Z");
        let prepared = [parse("a", "select 1"), parse("day", "select '2024-01-01 00:00'::timestamptz::text")];
        assert_eq!(exchange(&mut raw, &prepared.concat()).await.0, "11Z");
        // Another server, which has neither.
        soon(other.batch_execute("set app.x = 'x'; select 1")).await.unwrap();
        let (tags, error) =
            exchange(&mut raw, &[at_once("select 2"), at_once("deallocate a")].concat()).await;
        assert_eq!(tags, "12DC12CZ", "entered at {entry}: {error}");
        assert_eq!(exchange(&mut raw, &run("a")).await.0, "EZ", "it is gone");
        // In the same batch as its Parse.
        let all =
            [parse("b", "select 3"), run("b"), at_once("deallocate b"), parse("b", "select 4"), run("b")];
        let (tags, rows) = exchange(&mut raw, &all.concat()).await;
        assert_eq!(tags, "12DC12C12DCZ", "entered at {entry}: {rows}");
        assert_eq!(exchange(&mut alike, &run("x")).await.0, "2DCZ", "who has prepared the same still has it");
        // A skipped DEALLOCATE has no effect.
        let (tags, _) =
            exchange(&mut raw, &[at_once("select nonsense"), at_once("deallocate b")].concat()).await;
        assert_eq!(tags, "EZ");
        assert_eq!(exchange(&mut raw, &run("b")).await.0, "2DCZ");
        // The literal keeps the time zone in which it was prepared.
        exchange(&mut raw, &at_once("set timezone = 'Asia/Tokyo'")).await;
        soon(other.batch_execute("select 1")).await.unwrap();
        let (tags, rows) =
            exchange(&mut raw, &[at_once("begin"), run("day"), at_once("commit")].concat()).await;
        assert_eq!(tags, "12C2DC12CZ", "entered at {entry}: {rows}");
    }
}

/// The session is never idle long enough for a state query before its primary moves.
#[tokio::test(flavor = "multi_thread")]
async fn a_busy_session_takes_along_what_it_has_just_set() {
    let (first, second) = (Postgres::start().await, Postgres::start().await);
    for mode in [PoolMode::Session, PoolMode::Transaction] {
        let cluster = Arc::new(Cluster::start().await);
        cluster.set(DatabaseOption::PoolMode(mode));
        cluster.open(1, &first);
        let over = Arc::new(AtomicBool::new(false));
        let mut at_work = Vec::new();
        let mut turns = Vec::new();
        for entry in [1, 2, 1, 2] {
            let (client, over) = (cluster.connect(entry).await, Arc::clone(&over));
            let turn = Arc::new(AtomicU64::new(0));
            turns.push(Arc::clone(&turn));
            at_work.push(tokio::spawn(async move {
                while !over.load(Ordering::Relaxed) {
                    let now = turn.load(Ordering::Relaxed) + 1;
                    let set = format!("select set_config('app.turn', '{now}', false)");
                    soon(client.batch_execute(&set)).await.map_err(|error| format!("{entry}: {error:?}"))?;
                    for _ in 0..3 {
                        let read = client.query_one("select current_setting('app.turn')", &[]);
                        let row = soon(read).await.map_err(|error| format!("{entry}: {error:?}"))?;
                        assert_eq!(row.get::<_, String>(0), now.to_string(), "entered at {entry}");
                    }
                    turn.store(now, Ordering::Relaxed);
                }
                Ok::<_, String>(())
            }));
        }
        for to in [2, 1, 2, 1, 2, 1] {
            let before: Vec<_> = turns.iter().map(|turn| turn.load(Ordering::Relaxed)).collect();
            let went_on = async {
                while turns.iter().zip(&before).any(|(now, before)| now.load(Ordering::Relaxed) < before + 2)
                    && at_work.iter().all(|session| !session.is_finished())
                {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            };
            soon(went_on).await;
            let parked = cluster.gate(3 - to).drain(20 * SECOND).await;
            assert_eq!(parked.cut, 0);
            fail_over(&cluster, to, if to == 1 { &first } else { &second }, true).await;
        }
        over.store(true, Ordering::Relaxed);
        for session in at_work {
            session.await.unwrap().unwrap();
        }
    }
}
