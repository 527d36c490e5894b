//! Keeps a gate's [`KnownCatalog`](crate::KnownCatalog) current: reads it when the gate opens and after DDL.

use super::{Gate, Passing, definitions};
use crate::pipe::simulated::aside;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often a database is looked at for what was defined in a way that nobody announced.
const LOOK_EVERY: Duration = Duration::from_secs(30);

/// A reading may take a tenth of the time.
const REST_FACTOR: u32 = 9;

/// The least time between two readings.
const MIN_REST: Duration = Duration::from_millis(20);

/// How long it is waited after a reading that failed.
const AFTER_FAILURE: Duration = Duration::from_secs(5);

impl Gate {
    /// Reads the catalog of the database of that name inside the instance, until this generation is over.
    pub(super) fn follow_catalog(self: &Arc<Self>, name: &str, passing: &Passing) {
        if self.catalog.begin_generation(passing.generation) {
            let socket = passing.socket.clone();
            tokio::spawn(follow(Arc::clone(self), name.to_owned(), passing.generation, socket));
        }
    }
}

async fn follow(gate: Arc<Gate>, name: String, generation: u64, socket: PathBuf) {
    let catalog = Arc::clone(&gate.catalog);
    let mut wake = catalog.wake.subscribe();
    // What was read, by the changes that were known of and those that the server had counted.
    let (mut read, mut counted) = (None, None);
    loop {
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
        match definitions::look(&socket, &name, known).await {
            Ok((now, definitions)) => {
                counted = Some(now);
                if let Some(definitions) = definitions {
                    // It takes a while where there is much, and others share the thread.
                    let Some(new) = aside(|| definitions.catalog()).await else { return };
                    if catalog.end_reading(since, generation, new) {
                        read = Some(since);
                        tracing::debug!(database = %gate.database(), took = ?begun.elapsed(), "the catalog was read");
                    }
                    rest = rest.max(begun.elapsed() * REST_FACTOR);
                }
            }
            Err(error) => {
                tracing::info!(database = %gate.database(), %error, "the catalog could not be read");
                // Nobody waits for the next time.
                catalog.begun.send_replace(generation);
                rest = AFTER_FAILURE;
            }
        }
        tokio::time::sleep(rest).await;
        if catalog.begin_reading() == read {
            // Until something is defined, or it is time to look whether somebody has without a word.
            let _ = tokio::time::timeout(LOOK_EVERY, wake.changed()).await;
        }
    }
}
