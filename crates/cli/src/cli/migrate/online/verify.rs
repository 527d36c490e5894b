//! Compares each table that is followed with its copy, while the source is written to.
//!
//! Under a short lock the copy catches up, and both sides take a snapshot. They are then read without the lock.

use super::OnlineImport;
use super::link::DatabaseLink;
use crate::cli::migrate::compare::Comparison;
use crate::cli::migrate::connection::ServerRefusal;
use crate::cli::migrate::programs::LongStep;
use crate::cli::migrate::session::DriverSession;
use crate::failure::hinted;
use anyhow::bail;
use std::time::Duration;

const ATTEMPTS: u32 = 20;
/// The table's writers wait meanwhile. Autovacuum gives way only to a wait of more than a second, so later attempts are longer.
const LOCK_WAITS_MS: [u32; 2] = [300, 1_500];
/// The source frees the table by itself if this command is suspended or cut off.
const LOCK_LIMIT: &str = "10s";
const SHORT_ATTEMPTS: u32 = 3;
const CATCH_UP_LIMIT: Duration = Duration::from_secs(1);
const SNAPSHOT: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT WHERE false;";

pub async fn verify(import: &OnlineImport<'_>, link: &DatabaseLink<'_>) -> anyhow::Result<Comparison> {
    let locker = DriverSession::open(&import.origin.login.to(&link.database.source.name)).await?;
    let published = link.relations.iter().filter(|relation| relation.is_published);
    let tables = Vec::from_iter(published.map(|table| &table.stored));
    let mut step = LongStep::begin(format!("{}: verifying", link.database.name));
    let mut comparison = Comparison::default();
    for (done, table) in tables.iter().enumerate() {
        take_snapshots(&locker, link, &table.name).await?;
        let sums = link.read_both(async |side| table.sum(side, "").await);
        let (wanted, found) = step.during(tables.len() - done, &format!(", {}", table.name), sums).await?;
        tokio::try_join!(link.source.run("COMMIT"), link.target.run("COMMIT"))?;
        comparison.add(&table.label, wanted, found);
    }
    locker.close().await;
    Ok(comparison)
}

async fn take_snapshots(locker: &DriverSession, link: &DatabaseLink<'_>, table: &str) -> anyhow::Result<()> {
    for attempt in 0..ATTEMPTS {
        let wait_ms = LOCK_WAITS_MS[usize::from(attempt >= SHORT_ATTEMPTS)];
        let lock = format!(
            "BEGIN; SET LOCAL lock_timeout = {wait_ms}; SET LOCAL idle_in_transaction_session_timeout = '{LOCK_LIMIT}'; \
             LOCK ONLY {table} IN SHARE MODE"
        );
        let is_still = match locker.run(&lock).await {
            Ok(()) => link.follows_within(CATCH_UP_LIMIT).await?,
            Err(error) => match error.downcast_ref::<ServerRefusal>().map(|refusal| refusal.code.as_str()) {
                // A timeout, or a deadlock.
                Some("55P03" | "40P01") => false,
                _ => bail!("{table} cannot be locked at the source: {error:#}"),
            },
        };
        if is_still {
            tokio::try_join!(link.source.run(SNAPSHOT), link.target.run(SNAPSHOT))?;
        }
        locker.run("ROLLBACK;").await?;
        if is_still {
            return Ok(());
        }
        tokio::time::sleep(super::POLL * (attempt + 1)).await;
        link.catch_up().await?;
    }
    bail!(hinted(
        format!("{table} cannot be verified, since long transactions write to it all the time"),
        "repeat the command at a quieter time"
    ))
}
