//! A query that signals another database's sessions takes only its signal and its filter there.

use super::{expect, login, refused};
use anyhow::{Context, ensure};
use quorate_integration::cluster::HEAL_LIMIT;
use quorate_integration::operations::OPERATION_LIMIT;
use quorate_integration::{Cluster, wait};

const OF_OTHER: &str = "FROM pg_stat_activity WHERE datname = 'other'";

/// The forms that tools and their manuals use.
const IDIOMS: [&str; 10] = [
    "SELECT pg_terminate_backend(pg_stat_activity.pid) FROM pg_stat_activity \
     WHERE pg_stat_activity.datname = 'other' -- change this\n AND pid <> pg_backend_pid();",
    "SELECT *, pg_catalog.pg_terminate_backend(\"pid\", 5000) AS done FROM pg_catalog.pg_stat_activity \
     WHERE pid != pg_backend_pid() AND datname = 'other'::name AND leader_pid IS NULL",
    "SELECT count(pg_terminate_backend(a.pid)) FROM pg_stat_activity a WHERE a.datname = 'other' \
     AND a.state IN ('idle', 'disabled') AND state_change > current_timestamp - INTERVAL '5' MINUTE",
    "SELECT pid, (SELECT pg_terminate_backend(pid)) AS killed FROM pg_stat_activity WHERE datname = 'other' \
     AND usename = current_user AND application_name !~ '(?:psql)|(?:pgAdmin.+)' AND query NOT ILIKE '%pg\\_stat%'",
    "SELECT count(*) FROM (SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = 'other' \
     AND extract(epoch FROM now() - backend_start) BETWEEN -9 AND 999 AND state = ANY (ARRAY['idle'])) t",
    "WITH old AS (SELECT pid FROM pg_stat_activity WHERE datname = 'other' ORDER BY backend_start DESC LIMIT 9) \
     SELECT pg_terminate_backend(pid) FROM old",
    "SELECT count(*) FILTER (WHERE pg_terminate_backend(pid))::int FROM pg_stat_activity WHERE datname = 'other'",
    "SELECT coalesce(sum(pg_terminate_backend(pid)::int), 0) n FROM pg_stat_activity WHERE datname = 'other'",
    "SELECT pid FROM (SELECT pid FROM pg_stat_activity WHERE datname = 'other' OFFSET 0) t \
     WHERE pg_terminate_backend(pid)",
    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
     WHERE datid = (SELECT oid FROM pg_database WHERE datname = 'other')",
];

/// The server has the database `other`.
pub async fn carry_nothing_else(cluster: &Cluster) -> anyhow::Result<()> {
    let app = cluster.nodes()[0].app();
    let other = app.with_database("other");
    let session = app.session().await?;
    let sees_other =
        async || Ok(expect(&session, "SELECT 1 FROM pg_database WHERE datname = 'other'", "1").await);
    wait::until("the other database is listed", HEAL_LIMIT, sees_other).await?;
    for idiom in IDIOMS {
        let victim = other.session().await?;
        session.run(idiom).await?;
        let end = victim.wait_end(HEAL_LIMIT).await.context(idiom)?;
        ensure!(end.code.as_deref() == Some("57P01"), "{idiom}: {end:?}");
    }

    let spared = other.session().await?;
    let terminate = format!("SELECT pg_terminate_backend(pid) {OF_OTHER}");
    session.run(&format!("{terminate} AND state = 'active'")).await?;
    session.run("CREATE USER meek PASSWORD 'meek'; GRANT CONNECT ON DATABASE app TO meek").await?;
    refused(&login(&app, "meek", "meek").session().await?, &terminate, "42501").await?;
    let writes = format!("SELECT count(pg_cancel_backend(pid)), lo_create(4711) {OF_OTHER}");
    refused(&session, &writes, "0A000").await?;
    expect(&spared, "SELECT count(*) FROM pg_largeobject_metadata WHERE oid = 4711", "0").await?;
    session.client.execute(&terminate.replace("'other'", "$1"), &[&"other"]).await?;
    spared.wait_end(HEAL_LIMIT).await?;

    cluster.admin().await?.run_operation("CREATE IMPORT demo.closed FROM 'closed'", OPERATION_LIMIT).await?;
    for statement in ["ALTER DATABASE closed SET search_path = mine", "CREATE DATABASE open TEMPLATE closed"]
    {
        ensure!(refused(&session, statement, "55000").await?.contains("being imported"));
    }
    Ok(())
}
