//! The database `pgbouncer` of the admin port.

use anyhow::{Context, ensure};
use quorate_integration::admin::AdminRow;
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::sql::expect_sqlstate;
use quorate_integration::{AdminClient, Cluster, wait};

/// Each query of pgbouncer_exporter, with the columns that it makes series of.
const EXPORTED: [(&str, &[&str]); 3] = [
    (
        "SHOW databases;",
        &["pool_size", "reserve_pool", "max_connections", "current_connections", "paused", "disabled"],
    ),
    (
        "SHOW stats_totals;",
        &[
            "query_count",
            "query_time",
            "bytes_received",
            "bytes_sent",
            "wait_time",
            "xact_count",
            "xact_time",
        ],
    ),
    (
        "SHOW pools;",
        &["cl_active", "cl_waiting", "sv_active", "sv_idle", "sv_used", "sv_tested", "sv_login", "maxwait"],
    ),
];

async fn console(cluster: &Cluster) -> anyhow::Result<AdminClient> {
    let at = AdminClient::endpoint(cluster.node("n2")?.admin).with_database("pgbouncer");
    Ok(AdminClient { session: at.session().await? })
}

async fn number(console: &AdminClient, query: &str, column: &str) -> anyhow::Result<u64> {
    console.rows(query).await?.first().context("no row")?.number(column)?.context("NULL")
}

pub async fn exporter(cluster: &Cluster) -> anyhow::Result<()> {
    let (console, session) = (console(cluster).await?, cluster.node("n2")?.app().session().await?);
    let totals = async || {
        let of = async |column| number(&console, "SHOW STATS", column).await;
        anyhow::Ok([
            of("total_xact_count").await?,
            of("total_query_count").await?,
            of("total_xact_time").await?,
        ])
    };
    let before = totals().await?;
    for statement in ["SELECT 1", "BEGIN; SELECT 1", "SELECT pg_sleep(0.2)", "COMMIT"] {
        session.run(statement).await?;
    }
    let now = totals().await?;
    ensure!(
        [now[0] - before[0], now[1] - before[1]] == [2, 4] && now[2] - before[2] >= 200_000,
        "{before:?} {now:?}"
    );

    for (query, columns) in EXPORTED {
        for column in columns {
            number(&console, query, column).await.with_context(|| format!("{query} {column}"))?;
        }
    }
    ensure!(console.columns("SHOW VERSION;").await? == ["version"]);
    ensure!(console.columns("SHOW LISTS;").await? == ["list", "items"]);
    let is_limit = |row: &AdminRow| row.text("key").is_ok_and(|key| key == "max_client_conn");
    ensure!(
        console
            .rows("SHOW CONFIG;")
            .await?
            .into_iter()
            .find(is_limit)
            .context("no limit")?
            .number("value")?
            > Some(0u32)
    );
    ensure!(console.rows("SHOW CLIENTS;").await?[0].text("database")? == "demo.app");
    let backend = session.value("SELECT pg_backend_pid()").await?;
    ensure!(console.rows("SHOW SERVERS").await?[0].optional("remote_pid")? == backend);
    console.rows("RECONNECT").await?;
    wait::until("another backend", HEAL_LIMIT, async || {
        Ok(if session.value("SELECT pg_backend_pid()").await? == backend { Err(()) } else { Ok(()) })
    })
    .await
}

pub async fn pause(cluster: &Cluster, mode: &str) -> anyhow::Result<()> {
    let (node, orders) = (cluster.node("n2")?, console(cluster).await?);
    let own = AdminClient::open([node]).await?;
    own.rows(&format!("ALTER DATABASE demo.app SET pool_mode = '{mode}'; SHOW DATABASES")).await?;
    let (console, idle, busy) =
        (console(cluster).await?, node.app().session().await?, node.app().session().await?);
    let until = async |query: &str, column: &str, expected: u64| {
        wait::until(&format!("{column} is {expected}"), HEAL_LIMIT, async || {
            number(&console, query, column).await.map(|now| if now == expected { Ok(()) } else { Err(now) })
        })
        .await
    };
    idle.run("SET application_name = 'kept'").await?;
    let listener = node.app().session().await?;
    listener.run("LISTEN news").await?;
    busy.run("BEGIN; SELECT 1").await?;
    let (paused, ended) = (orders.rows("PAUSE \"demo.app\""), std::cell::Cell::new(false));
    let paused = async { paused.await.map(|_| ended.get()) };
    let transaction = async {
        until("SHOW DATABASES", "paused", 1).await?;
        busy.run("SELECT pg_sleep(0.3)").await?;
        ended.set(true);
        busy.run("COMMIT").await
    };
    ensure!(tokio::try_join!(paused, transaction)?.0, "PAUSE has not waited for the transaction");
    ensure!(number(&console, "SHOW DATABASES", "current_connections").await? == 0);
    cluster.node("n3")?.app().session().await?.run("SELECT 1").await.context("another node is not paused")?;

    // A client that listens waits for a server without a request.
    until("SHOW POOLS", "cl_waiting", 1).await?;
    let cancel = async {
        until("SHOW POOLS", "cl_waiting", 2).await?;
        anyhow::Ok(busy.client.cancel_token().cancel_query(tokio_postgres::NoTls).await?)
    };
    let waited = async |column| number(&console, "SHOW POOLS", column).await;
    super::until_said(cluster, "status", 1, &["! n2 is paused", "clients of demo.app"]).await?;
    ensure!(waited("maxwait").await? + waited("maxwait_us").await? > 0);
    let (outcome, _) = tokio::try_join!(async { Ok(busy.value("SELECT 1").await) }, cancel)?;
    expect_sqlstate(outcome, "57014", "a request that waits")?;
    let resume = async {
        until("SHOW POOLS", "cl_waiting", 2).await?;
        orders.rows("RESUME demo.app").await
    };
    let (name, _) = tokio::try_join!(async { Ok(idle.value("SHOW application_name").await?) }, resume)?;
    ensure!(name.as_deref() == Some("kept"));
    ensure!(listener.value("SELECT pg_listening_channels()").await?.as_deref() == Some("news"));
    ensure!(orders.expect_error("RESUME").await?.0 == "55000");

    // A pause that is cancelled before it has come about leaves nobody waiting.
    busy.run("BEGIN; SELECT 1").await?;
    let cancel = async {
        until("SHOW DATABASES", "paused", 1).await?;
        Ok(orders.session.client.cancel_token().cancel_query(tokio_postgres::NoTls).await?)
    };
    ensure!(tokio::try_join!(orders.expect_error("PAUSE"), cancel)?.0.0 == "57014");
    until("SHOW DATABASES", "paused", 0).await?;
    busy.run("COMMIT").await?;
    idle.run("SELECT 1").await
}
