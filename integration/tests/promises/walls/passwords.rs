//! Guesses are slowed and seen, a changed password reaches new databases, and sessions can be ended.

use super::logged;
use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::operations::OPERATION_LIMIT;
use quorate_integration::sql::expect_sqlstate;
use quorate_integration::{AdminClient, Cluster, DEMO_DATABASE, driver};
use std::time::{Duration, Instant};

/// The login `demo` has another password afterwards.
pub async fn a_change_reaches_every_database(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let admin = cluster.admin().await?;
    let first = cluster.node("n2")?.app();
    first.session().await?.run("ALTER ROLE demo PASSWORD 'second'").await?;
    admin.run_operation("CREATE DATABASE demo.later", OPERATION_LIMIT).await?;
    let later = first.with_database("demo.later");
    later.with_password("second").session().await?;
    expect_sqlstate(later.connect().await, "28P01", "the first password")?;

    // Whoever holds a lock on the role does not keep the former password valid.
    let intruder = later.with_password("second").session().await?;
    intruder.run("BEGIN; ALTER ROLE demo PASSWORD 'mine'").await?;
    let outwitting = async {
        let takes_it = async || Ok(later.with_password("third").connect().await.map(drop));
        quorate_integration::wait::until("the password counts", HEAL_LIMIT, takes_it).await?;
        intruder.run("ROLLBACK").await
    };
    tokio::try_join!(admin.rows("ALTER SERVER demo PASSWORD 'third'"), outwitting)?;
    for database in [first, later] {
        database.with_password("third").session().await?;
        expect_sqlstate(database.with_password("second").connect().await, "28P01", "the second password")?;
    }
    for node in cluster.nodes() {
        ensure!(logged(cluster, &node.name, "third")?.is_empty(), "a password is in the log");
        ensure!(logged(cluster, &node.name, "SCRAM-SHA-256$")?.is_empty(), "a verifier is in the log");
    }
    Ok(())
}

/// No login may have failed at n1 before.
pub async fn guesses(cluster: &Cluster) -> anyhow::Result<()> {
    let node = cluster.node("n1")?;
    for (name, port) in [("client", node.app()), ("admin", AdminClient::endpoint(node.admin))] {
        let began = Instant::now();
        for _ in 0..9 {
            expect_sqlstate(port.with_password("guess").connect().await, "28P01", "a guess")?;
        }
        ensure!(began.elapsed() >= Duration::from_millis(50 + 100 + 200 + 400), "guesses are not slowed");
        port.session().await?;
        let (_, metrics) = driver::http_get(node.http, "/metrics").await?;
        let series = format!("quorate_logins_total{{port=\"{name}\",result=\"failed\"}} 9");
        ensure!(metrics.contains(&series), "{series} is missing");
    }
    let lines = logged(cluster, "n1", "logins have failed")?;
    ensure!(lines.len() == 2 && lines[0].contains("of demo from 127.0.0.1"), "{lines:?}");
    Ok(())
}

/// At the primary's node and at the others.
pub async fn sessions_end(cluster: &Cluster) -> anyhow::Result<()> {
    let admin = cluster.admin().await?;
    for node in cluster.nodes() {
        for way in ["KILL SESSION", "pg_terminate_backend", "KILL SESSIONS"] {
            let session = node.app().session().await?;
            let pid = session.value("BEGIN; SELECT pg_backend_pid()").await?.context("a pid")?;
            let rows = admin.rows("SHOW SESSIONS OF demo.app").await?;
            let row = rows.iter().find(|row| row.text("pid").is_ok_and(|found| found == pid));
            let row = row.with_context(|| format!("{pid} is not among {rows:?}"))?;
            let told = ["role", "node", "state"].map(|column| row.text(column).unwrap());
            ensure!(told == ["demo", &node.name, "idle in transaction"], "{row:?}");
            ensure!(
                row.text("client")?.starts_with("127.0.0.1:")
                    && row.text("statement")?.contains("backend_pid")
            );
            session.run("COMMIT").await?;
            match way {
                "KILL SESSION" => admin.session.run(&format!("{way} {}", row.text("session")?)).await?,
                "KILL SESSIONS" => admin.session.run("KILL SESSIONS OF demo ROLE demo").await?,
                _ => node.app().session().await?.run(&format!("SELECT {way}({pid})")).await?,
            }
            let end =
                session.wait_end(HEAL_LIMIT).await.with_context(|| format!("{way} at {}", node.name))?;
            ensure!(end.code.as_deref() == Some("57P01"), "{way} at {}: {end:?}", node.name);
        }
    }
    Ok(())
}
