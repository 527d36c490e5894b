//! Tests the ledger itself on plain PostgreSQL: a clean run passes, and a deleted or added row is detected.

use anyhow::ensure;
use quorate_integration::ledger::LedgerPlan;
use quorate_integration::plain_postgres::PlainCluster;
use quorate_integration::{Endpoint, Ledger};
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(20);

async fn run(
    plain: &PlainCluster,
    plant: &str,
) -> anyhow::Result<quorate_integration::ledger::LedgerVerdict> {
    let port = Endpoint::new(plain.port, "demo", "demo", "app");
    let ledger = Ledger::begin(LedgerPlan::over(&[port.clone(), port.clone()], 4)).await?;
    ledger.progress(100, LIMIT).await?;
    if !plant.is_empty() {
        plain.sql("app", plant)?;
    }
    ledger.progress(100, LIMIT).await?;
    ledger.end(&port).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_planted_loss_is_caught_and_an_honest_run_passes() -> anyhow::Result<()> {
    let plain = PlainCluster::start(&[]).await?;
    let honest = run(&plain, "").await?;
    eprintln!("{honest}");
    honest.verify()?;
    ensure!(honest.unknown_count() + honest.failed_count() == 0 && honest.reads > 10, "{honest}");

    let robbed = run(&plain, "DELETE FROM ledger WHERE client = 1 AND seq = 7").await?;
    ensure!(robbed.lost == [(1, 7)] && robbed.verify().is_err(), "{robbed}");

    // Deleting all rows of a client also lowers the maximum that readers see.
    let robbed = run(&plain, "DELETE FROM ledger WHERE client = 2").await?;
    ensure!(robbed.lost.len() > 5 && robbed.verify().is_err(), "{robbed}");

    let padded = run(&plain, "INSERT INTO ledger VALUES (99, 1)").await?;
    ensure!(padded.invented == [(99, 1)] && padded.verify().is_err(), "{padded}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_cut_in_the_middle_is_counted_and_replaced() -> anyhow::Result<()> {
    let plain = PlainCluster::start(&[]).await?;
    // A backend that is terminated in its quorum wait sends no 57P01, so a writer must wait for a lock instead.
    let cut = "DO $$ BEGIN
        LOCK ledger IN EXCLUSIVE MODE;
        WHILE NOT EXISTS (SELECT FROM pg_locks WHERE relation = 'ledger'::regclass AND NOT granted) LOOP
            ASSERT clock_timestamp() < now() + interval '20 s', 'no writer waits for the lock';
            PERFORM pg_sleep(0.01);
        END LOOP;
        PERFORM pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'demo';
    END $$";
    let verdict = run(&plain, cut).await?;
    eprintln!("{verdict}");
    verdict.verify()?;
    // A client that writes to a terminated backend may get a reset before it reads 57P01. Either way its
    // session counts as dropped.
    ensure!(verdict.dropped.contains_key("57P01"), "{verdict}");
    ensure!(verdict.dropped.values().sum::<u64>() >= 4, "{verdict}");
    Ok(())
}
