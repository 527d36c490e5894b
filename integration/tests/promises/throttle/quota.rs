//! Over its quota a database is read-only, whatever a statement's text hides, but it can make room.

use super::{LIMIT, Tenant};
use anyhow::{Context, ensure};
use futures::{SinkExt, TryStreamExt};
use quorate_integration::sql::expect_sqlstate;
use quorate_integration::throttling::{Refusal, move_primary};
use quorate_integration::{AdminClient, DEMO_DATABASE, Endpoint, TestSession, driver, wait};
use tokio_postgres::Statement;

const SCHEMA: &str = "CREATE TABLE big (pad text); CREATE TABLE t AS SELECT generate_series(1, 1000) AS id; \
    CREATE VIEW harmless AS SELECT 1 AS one; \
    CREATE FUNCTION writes() RETURNS int LANGUAGE sql AS 'INSERT INTO t VALUES (-1) RETURNING id'; \
    CREATE VIEW hides AS SELECT writes(); \
    CREATE PROCEDURE escapes() LANGUAGE plpgsql AS 'BEGIN COMMIT; INSERT INTO t VALUES (-1); END'";
const WRITES: [&str; 14] = [
    "INSERT INTO t VALUES (-1)",
    "UPDATE t SET id = -1",
    "CREATE TABLE u ()",
    "SELECT writes()",
    "SELECT * FROM hides",
    "SELECT 1 AS id INTO u",
    "WITH x AS (INSERT INTO t VALUES (-1) RETURNING id) SELECT * FROM x",
    "EXPLAIN ANALYZE INSERT INTO t VALUES (-1)",
    "EXPLAIN ANALYZE CREATE TABLE u AS SELECT 1",
    "DELETE FROM t WHERE id = writes()",
    "DO 'BEGIN INSERT INTO t VALUES (-1); END'",
    "CALL escapes()",
    "SELECT lo_from_bytea(0, 'x')",
    "COPY t FROM STDIN",
];
const SCRIPTS: [&str; 3] = [
    "COMMIT; SELECT writes()",
    "BEGIN READ WRITE; SELECT writes(); COMMIT",
    "SET transaction_read_only = off; SELECT writes()",
];

fn over_quota<T>(result: Result<T, tokio_postgres::Error>) -> anyhow::Result<Refusal> {
    let refusal = Refusal::expect(result, "53100", "database-size")?;
    ensure!(refusal.code == 524_289, "{refusal:?}");
    Ok(refusal)
}

struct Client {
    session: TestSession,
    insert: Statement,
    delete: Statement,
}

impl Client {
    async fn of(port: &Endpoint) -> anyhow::Result<Client> {
        let session = port.session().await?;
        let insert = session.client.prepare("INSERT INTO t VALUES ($1)").await?;
        let delete = session.client.prepare("DELETE FROM t WHERE id = (SELECT max(id) FROM t)").await?;
        Ok(Client { session, insert, delete })
    }

    async fn cannot_write(&self) -> anyhow::Result<()> {
        let Client { session, insert, .. } = self;
        over_quota(session.client.execute(insert, &[&-1]).await)?;
        for sql in WRITES {
            over_quota(session.rows(sql).await).context(sql)?;
            over_quota(session.client.execute(sql, &[]).await).context(sql)?;
        }
        for sql in SCRIPTS {
            over_quota(session.rows(sql).await).context(sql)?;
        }
        for before in
            ["SELECT 1", "SAVEPOINT a", "SET transaction_read_only = off", "DELETE FROM t WHERE false"]
        {
            session.run("BEGIN READ WRITE").await?;
            session.run(before).await?;
            over_quota(session.rows("SELECT writes()").await).context(before)?;
            expect_sqlstate(session.rows("INSERT INTO t VALUES (-1)").await, "25P02", "going on")?;
            session.run("ROLLBACK").await?;
        }
        for sql in ["BEGIN", "DECLARE read CURSOR WITH HOLD FOR SELECT 1"] {
            session.run(sql).await?;
        }
        over_quota(session.rows("DELETE FROM t WHERE false").await)
            .context("in a transaction that must stay read-only")?;
        session.run("ROLLBACK").await?;
        session.run("BEGIN").await?;
        session.run("DECLARE late CURSOR WITH HOLD FOR SELECT writes()").await?;
        ensure!(session.rows("COMMIT").await.is_err(), "a cursor wrote at the commit");
        Ok(())
    }

    /// Deletes four rows.
    async fn reads_and_deletes(&self) -> anyhow::Result<()> {
        let Client { session, delete, .. } = self;
        let count = async || {
            anyhow::Ok(session.client.query_one("SELECT count(*) FROM t", &[]).await?.get::<_, i64>(0))
        };
        let before = count().await?;
        for _ in 0..2 {
            session.run("SELECT 'no transaction stays open'").await?;
        }
        ensure!(session.client.execute(delete, &[]).await? == 1);
        for sql in [
            "BEGIN",
            "SELECT 1",
            "DELETE FROM t WHERE id = (SELECT max(id) FROM t)",
            "SELECT 2",
            "SAVEPOINT a",
        ] {
            session.run(sql).await?;
        }
        over_quota(session.rows("SELECT writes()").await)?;
        session.run("ROLLBACK TO a").await?;
        // A pipeline.
        let (deleted, read, again) =
            tokio::join!(session.client.execute(delete, &[]), count(), session.client.execute(delete, &[]));
        ensure!(deleted? + again? == 2 && read? < before);
        session.run("RELEASE a").await?;
        session.run("COMMIT").await?;
        ensure!(count().await? == before - 4);
        let copied: Vec<_> =
            session.client.copy_out("COPY harmless_copy TO STDOUT").await?.try_collect().await?;
        ensure!(copied.concat() == b"1\n");
        expect_sqlstate(session.rows("SELECT 1 / 0").await, "22012", "another error")?;
        session.run("VACUUM t").await?;
        ensure!(session.take_notices().is_empty());
        Ok(())
    }
}

/// What a mode adds to a session's messages, on any major.
pub async fn holds(admin: &AdminClient, port: &Endpoint) -> anyhow::Result<()> {
    let session = port.session().await?;
    session.run(SCHEMA).await?;
    session.run("CREATE TABLE harmless_copy AS SELECT * FROM harmless").await?;
    session.run("INSERT INTO big SELECT repeat('x', 1000) FROM generate_series(1, 10000)").await?;
    let client = Client::of(port).await?;
    admin.rows("ALTER DATABASE demo.app SET (storage = '16MB')").await?;
    wait::until("the quota", LIMIT, async || {
        Ok(over_quota(session.rows("INSERT INTO t SELECT 1 WHERE false").await))
    })
    .await?;
    client.cannot_write().await?;
    client.reads_and_deletes().await?;
    admin.rows("ALTER DATABASE demo.app RESET ALL").await?;
    wait::until("its end", LIMIT, async || Ok(session.rows("INSERT INTO t SELECT 1 WHERE false").await))
        .await?;
    session.run("DROP TABLE big, t, harmless_copy CASCADE").await
}

pub(super) async fn run(tenant: &Tenant<'_>) -> anyhow::Result<()> {
    tenant.set("sessions = 99").await?;
    let first = tenant.ports[1].session().await?;
    // An aborted migration has left some megabytes of dead rows in the catalogs.
    first.run("VACUUM FULL").await?;
    first.run(SCHEMA).await?;
    first.run("CREATE TABLE harmless_copy AS SELECT * FROM harmless").await?;
    // Their sessions and statements are older than the mode.
    let mut clients = Vec::new();
    for mode in ["transaction", "session"] {
        tenant.pool(mode).await?;
        for port in &tenant.ports {
            clients.push(Client::of(port).await?);
        }
    }
    // Committed rows, which no vacuum takes away, and then one statement that would never end.
    first.run("INSERT INTO big SELECT repeat('x', 1000) FROM generate_series(1, 10000)").await?;
    first.run("ALTER TABLE big SET (autovacuum_enabled = off)").await?;
    tenant.set("storage = '24MB'").await?;
    over_quota(first.rows("INSERT INTO big SELECT md5(generate_series(1, 100000000)::text)").await)?;
    tenant.admin.rows("ALTER DATABASE demo.app SET (storage = '16MB')").await?;
    let row =
        tenant.until("database-size", |row| row.text("at_most").is_ok_and(|most| most == "16MB")).await?;
    wait::until("the gate has the new quota", LIMIT, async || {
        let refusal = over_quota(first.rows("INSERT INTO t SELECT 1 WHERE false").await)?;
        Ok(if refusal.detail["share"] == "16MB" { Ok(()) } else { Err((refusal, row.clone())) })
    })
    .await?;
    for (at, client) in clients.iter().enumerate() {
        client.cannot_write().await.with_context(|| format!("client {at}"))?;
        client.reads_and_deletes().await.with_context(|| format!("client {at}"))?;
    }
    let incident = over_quota(first.rows("SELECT writes()").await)?.detail["incident"].clone();
    ensure!(tenant.until_code("database-size", Some(524_289)).await?.text("incident")? == incident);
    told(tenant, &incident).await?;

    move_primary(tenant.cluster, DEMO_DATABASE, "n2").await?;
    over_quota(clients[2].session.rows("SELECT writes()").await).context("at a new primary")?;
    ensure!(
        first.value("SELECT count(*) FROM t WHERE id < 0").await?.as_deref() == Some("0"),
        "a write got through"
    );

    // A transaction that began over the quota may write once there is room.
    first.run("BEGIN").await?;
    first.run("SELECT 1").await?;
    clients[0].session.run("TRUNCATE big").await?;
    tenant.until_code("database-size", None).await?;
    let mut copy = std::pin::pin!(first.client.copy_in("COPY t FROM STDIN").await?);
    copy.send(&b"5000\n"[..]).await?;
    ensure!(copy.finish().await? == 1);
    first.run("COMMIT").await?;
    for client in &clients {
        ensure!(client.session.client.execute(&client.insert, &[&5001]).await? == 1);
    }
    Ok(())
}

/// The operator finds the client's incident in the events, and its kind in the metrics.
async fn told(tenant: &Tenant<'_>, incident: &str) -> anyhow::Result<()> {
    let http = tenant.cluster.node("n1")?.http;
    wait::until("an event and metrics", LIMIT, async || {
        let events = tenant.admin.rows("SHOW EVENTS").await?;
        let has_event = events.iter().any(|row| row.text("reason").is_ok_and(|reason| reason.contains(incident)));
        let (_, metrics) = driver::http_get(http, "/metrics").await?;
        let series = [
            r#"quorate_throttled_total{server="demo",database="app",resource="database-size",mode="no-insert-update"}"#,
            r#"quorate_throttle_mode{server="demo",database="app"} 1"#,
        ];
        Ok(if has_event && series.iter().all(|line| metrics.contains(line)) { Ok(()) } else { Err(has_event) })
    })
    .await
}
