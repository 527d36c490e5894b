//! An open transaction with more subtransactions than a snapshot holds. A standby that starts from a checkpoint taken
//! meanwhile refuses SQL until the transaction has ended.

use crate::admin::DatabaseView;
use crate::cluster::HEAL_LIMIT;
use crate::{Cluster, TestSession, copies, wait};
use anyhow::ensure;

const SAVEPOINTS: usize = 1000;

/// Opens it and has every copy take a checkpoint. It lasts until the session is dropped or loses its primary.
pub async fn open(cluster: &Cluster, view: &DatabaseView) -> anyhow::Result<TestSession> {
    let (primary, database) = (view.primary()?, &view.row.database);
    let session = cluster.node(&primary.node)?.app().session().await?;
    session.run("CREATE TABLE IF NOT EXISTS savepoints (n int)").await?;
    session.run("BEGIN").await?;
    session
        .client
        .batch_execute(&"SAVEPOINT s; INSERT INTO savepoints VALUES (1); RELEASE s;".repeat(SAVEPOINTS))
        .await?;
    copies::execute(primary, database, "CHECKPOINT").await?;
    let past = copies::query(primary, database, "SELECT pg_current_wal_flush_lsn()::text").await?;
    let replayed = format!("SELECT (pg_last_wal_replay_lsn() >= '{past}')::text");
    for secondary in view.secondaries() {
        wait::until("a restartpoint", HEAL_LIMIT, async || {
            match copies::query(secondary, database, &replayed).await {
                Ok(answer) if answer == "true" => {
                    copies::execute(secondary, database, "CHECKPOINT").await.map(Ok)
                }
                // An earlier transaction of this kind has had its effect there.
                Err(error) if copies::refuses_sql(&error) => Ok(Ok(())),
                other => other.map(Err),
            }
        })
        .await?;
    }
    let ids = session.value("SELECT count(DISTINCT xmin::text) FROM savepoints").await?;
    ensure!(ids == Some(SAVEPOINTS.to_string()), "{ids:?} subtransactions have written");
    Ok(session)
}
