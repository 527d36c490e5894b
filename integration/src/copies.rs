//! Queries and compares replicas directly, bypassing the proxy.

use crate::admin::{DatabaseView, ReplicaRow};
use crate::cluster::{Cluster, HEAL_LIMIT};
use crate::ledger::{Ledger, LedgerVerdict};
use crate::{DEMO_DATABASE, wait};
use anyhow::Context;
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio_postgres::{Client, Config, Error, NoTls};

/// Limit for secondaries to finish replay after writes have stopped.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(30);

/// The ledger's row count and checksum, as one text.
pub const LEDGER_DIGEST: &str = "SELECT count(*) || ' rows, hash ' || \
    coalesce(sum(hashint8(client * 1000000000::bigint + seq)), 0) FROM ledger";

/// A row for each logged table of the schema `public`: its name, its row count and a checksum of all values.
pub const TABLE_DIGESTS: &str = "SELECT current_database() || '.' || relname || ': ' || (xpath('//digest/text()', \
    query_to_xml(format($$SELECT count(*) || ' rows, hash ' || coalesce(sum(hashtextextended(t::text, 0)), 0) \
    AS digest FROM %I t$$, relname), false, true, '')))[1] FROM pg_class \
    WHERE relnamespace = 'public'::regnamespace AND relkind = 'r' AND relpersistence = 'p' ORDER BY relname";

/// Waits until all replicas return the same text for `sql`. Writes must have stopped.
pub async fn agree(view: &DatabaseView, sql: &str) -> anyhow::Result<String> {
    wait::until("all replicas are equal", CATCH_UP_LIMIT, async || {
        let mut answers = Vec::new();
        for replica in &view.replicas {
            answers.push((replica.replica.clone(), query(replica, &view.row.database, sql).await?));
        }
        let same = answers.windows(2).all(|pair| pair[0].1 == pair[1].1);
        Ok(match answers.first() {
            Some((_, answer)) if same => Ok(answer.clone()),
            _ => Err(answers),
        })
    })
    .await
}

/// Compares the ledger table across replicas by row count and checksum.
pub async fn ledgers_agree(view: &DatabaseView) -> anyhow::Result<String> {
    agree(view, LEDGER_DIGEST).await
}

/// Waits for a healthy database, ends the ledger, verifies it and compares the replicas.
pub async fn close(cluster: &Cluster, ledger: Ledger) -> anyhow::Result<LedgerVerdict> {
    let whole = cluster.wait_healthy(DEMO_DATABASE, 3, HEAL_LIMIT).await?;
    let verdict = ledger.end(&cluster.nodes()[0].app()).await?;
    eprintln!("{verdict}");
    verdict.verify()?;
    eprintln!("every copy: {}", ledgers_agree(&whole).await?);
    Ok(verdict)
}

/// Returns one text value from one replica.
pub async fn query(replica: &ReplicaRow, database: &str, sql: &str) -> anyhow::Result<String> {
    let (client, driver) = superuser(replica, database).await?;
    let row = client.query_one(sql, &[]).await.with_context(|| replica.replica.clone())?;
    let answer = row.try_get::<_, String>(0)?;
    drop(client);
    let _ = driver.await;
    Ok(answer)
}

/// A statement that commits about this many megabytes of WAL, and changes no table.
pub fn write_wal(megabytes: u32) -> String {
    format!(
        "SELECT count(pg_logical_emit_message(true, 'x', repeat('x', 4000))) FROM generate_series(1, {megabytes} * 256)"
    )
}

/// Whether a query failed because the instance accepts no connections yet.
pub fn refuses_sql(error: &anyhow::Error) -> bool {
    error.downcast_ref().and_then(crate::sql::sqlstate) == Some("57P03")
}

/// Runs statements on a replica as the superuser.
pub async fn execute(replica: &ReplicaRow, database: &str, sql: &str) -> anyhow::Result<()> {
    let (client, driver) = superuser(replica, database).await?;
    client.batch_execute(sql).await.with_context(|| replica.replica.clone())?;
    drop(client);
    let _ = driver.await;
    Ok(())
}

pub async fn superuser(
    replica: &ReplicaRow,
    database: &str,
) -> anyhow::Result<(Client, JoinHandle<Result<(), Error>>)> {
    let mut config = Config::new();
    config.host_path(&replica.socket).port(5432).user("quorate").dbname(database);
    let (client, connection) = config
        .connect(NoTls)
        .await
        .with_context(|| format!("{} at {}", replica.replica, replica.socket.display()))?;
    Ok((client, tokio::spawn(connection)))
}
