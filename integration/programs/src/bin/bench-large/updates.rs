//! The sustained load: updates of random rows, so that nearly each one logs whole pages.

use quorate_integration::Endpoint;
use rand::RngExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

const WRITERS: u32 = 4;
const BATCH_ROWS: u32 = 50;
const ROWS_PER_SCALE: u32 = 100_000;

pub struct RandomUpdates {
    writers: JoinSet<()>,
    rows: Arc<AtomicU64>,
}

impl RandomUpdates {
    pub fn begin(ports: Vec<Endpoint>, scale: u32, rows_per_second: u32) -> RandomUpdates {
        let mut updates = RandomUpdates { writers: JoinSet::new(), rows: Arc::default() };
        let period = Duration::from_secs(1) * BATCH_ROWS * WRITERS / rows_per_second.max(1);
        for writer in 0..WRITERS {
            let (ports, rows) = (ports.clone(), updates.rows.clone());
            updates.writers.spawn(async move {
                for port in ports.iter().cycle().skip(writer as usize) {
                    // Errors are expected at each event, and the ledger judges what became of commits.
                    let _ = write(port, scale, writer, period, &rows).await;
                    sleep(Duration::from_millis(100)).await;
                }
            });
        }
        updates
    }

    /// Returns how many rows were updated.
    pub async fn end(mut self) -> u64 {
        self.writers.shutdown().await;
        self.rows.load(Ordering::Relaxed)
    }
}

async fn write(
    port: &Endpoint,
    scale: u32,
    writer: u32,
    period: Duration,
    rows: &AtomicU64,
) -> anyhow::Result<()> {
    let (session, mut ticks) = (port.session().await?, interval(period));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        ticks.tick().await;
        // Each writer has its own rows, so there is no deadlock.
        let key = |_| {
            (rand::rng().random_range(0..scale * ROWS_PER_SCALE / WRITERS) * WRITERS + writer + 1).to_string()
        };
        let keys = Vec::from_iter((0..BATCH_ROWS).map(key)).join(",");
        session
            .run(&format!("UPDATE pgbench_accounts SET abalance = abalance + 1 WHERE aid IN ({keys})"))
            .await?;
        rows.fetch_add(BATCH_ROWS.into(), Ordering::Relaxed);
    }
}
