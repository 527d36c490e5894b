//! Keeps a gate's [`KnownCatalog`] current: reads it when the gate opens and after DDL.

use super::{Gate, OpenGate, definitions};
use crate::KnownCatalog;
use crate::pipe::simulated::run_blocking;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Interval between checks for DDL that no session reported.
const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// Limits catalog reads to a tenth of the time.
const REST_FACTOR: u32 = 9;

/// Minimum pause between reads.
const MIN_REST: Duration = Duration::from_millis(20);

/// Pause after a failed read.
const AFTER_FAILURE: Duration = Duration::from_secs(5);

impl Gate {
    /// Keeps the catalog of database `name` current until this generation ends.
    pub(super) fn follow_catalog(self: &Arc<Self>, name: &str, passing: &OpenGate) {
        name.clone_into(&mut self.name.lock());
        if self.catalog.begin_generation(passing.generation) {
            let socket = passing.socket.clone();
            tokio::spawn(follow(Arc::clone(self), passing.generation, socket));
        }
    }
}

/// Sessions lose little while only plain DDL runs, and a read among it would not be valid.
async fn wait_out_plain_ddl(catalog: &KnownCatalog) {
    let (mut changes, began) = (None, Instant::now());
    while catalog.presumed().basis.is_some()
        && changes.replace(catalog.current().0) != Some(catalog.current().0)
        && began.elapsed() < POLL_INTERVAL
    {
        tokio::time::sleep(MIN_REST).await;
    }
}

async fn follow(gate: Arc<Gate>, generation: u64, socket: PathBuf) {
    let catalog = Arc::clone(&gate.catalog);
    let mut wake = catalog.wake.subscribe();
    // The gate's and the server's change counts at the last valid read.
    let (mut read, mut counted) = (None, None);
    loop {
        wait_out_plain_ddl(&catalog).await;
        wake.borrow_and_update();
        if !gate.is_generation(generation) {
            return;
        }
        let mut rest = MIN_REST;
        let Some(since) = catalog.begin_reading() else {
            // The sender lives as long as the gate, which is held here.
            let _ = wake.changed().await;
            continue;
        };
        let begun = Instant::now();
        let known = counted.filter(|_| read == Some(since));
        let name = gate.name.lock().clone();
        match definitions::read_if_changed(&socket, &name, known).await {
            Ok((now, definitions)) => {
                counted = Some(now);
                if let Some(definitions) = definitions {
                    // Slow for large catalogs, and sessions share this thread.
                    let Some(new) = run_blocking(|| definitions.catalog()).await else { return };
                    if catalog.end_reading(since, generation, new) {
                        read = Some(since);
                        tracing::debug!(database = %gate.database(), took = ?begun.elapsed(), "the catalog was read");
                    }
                    rest = rest.max(begun.elapsed() * REST_FACTOR);
                }
            }
            Err(error) => {
                tracing::info!(database = %gate.database(), %error, "the catalog could not be read");
                // Sessions must not wait for the retry.
                catalog.begun.send_replace(generation);
                rest = AFTER_FAILURE;
            }
        }
        tokio::time::sleep(rest).await;
        if catalog.begin_reading() == read {
            // Waits for DDL or the next periodic check.
            let _ = tokio::time::timeout(POLL_INTERVAL, wake.changed()).await;
        }
    }
}
