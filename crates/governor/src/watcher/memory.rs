//! Keeps each of a tenant's backends within `session_memory`.
//!
//! The kernel refuses a large allocation at once. A backend that grows step by step is stopped here, while it still has
//! the memory to abort its transaction: see [`process::limit_memory`].

use quorate_proxy::{BackendActivity, BackendInterruption};
use quorate_throttle::process;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;
use tokio::time::Instant;

/// A backend that stays beyond the limit while idle holds the memory in its caches, and is replaced. Its session's state
/// is known by then.
const IDLE_PATIENCE: Duration = Duration::from_millis(500);
/// One that goes on growing catches its cancels.
const ACTIVE_PATIENCE: Duration = Duration::from_secs(10);

/// A backend beyond the limit.
#[derive(Clone, Copy)]
struct Oversized {
    since: Instant,
    was_active: Instant,
    size: u64,
}

#[derive(Default)]
pub struct MemoryWatch {
    limit: Option<u64>,
    limited: BTreeSet<u32>,
    /// The postmaster's children that are not the tenant's.
    pub spared: BTreeSet<u32>,
    oversized: BTreeMap<u32, Oversized>,
}

impl MemoryWatch {
    pub fn is_in_use(&self) -> bool {
        self.limit.is_some()
    }

    /// Whether some backend may be beyond the limit. It asks only the kernel.
    pub async fn is_exceeded(&self, postmaster: u32) -> bool {
        let Some(limit) = self.limit else { return false };
        let pids = process::children(postmaster).into_iter().filter(|pid| !self.spared.contains(pid));
        sizes(pids.collect()).await.values().any(|size| *size > limit)
    }

    /// Returns the backends to stop with their sizes, and whether all limits could be set. The gate limits a new backend
    /// at once; this reaches older ones and parallel workers.
    pub async fn step<'a>(
        &mut self,
        limit: Option<u64>,
        backends: &'a [BackendActivity],
    ) -> (Vec<(&'a BackendActivity, u64, BackendInterruption)>, io::Result<()>) {
        let has_changed = std::mem::replace(&mut self.limit, limit) != limit;
        let (limited, oversized) = (std::mem::take(&mut self.limited), std::mem::take(&mut self.oversized));
        let (mut victims, mut outcome) = (Vec::new(), Ok(()));
        let watched = backends.iter().filter(|_| has_changed || limit.is_some());
        let sizes = sizes(watched.map(|backend| backend.pid).collect()).await;
        for backend in backends {
            let pid = backend.pid;
            let Some(&size) = sizes.get(&pid) else { continue };
            let is_over = limit.is_some_and(|limit| size > limit);
            if has_changed || is_over || oversized.contains_key(&pid) || !limited.contains(&pid) {
                outcome = outcome.and(
                    process::limit_memory(pid, limit)
                        .or_else(|error| process::times(pid).map_or(Ok(()), |_| Err(error))),
                );
            }
            self.limited.insert(pid);
            if is_over {
                let now = Instant::now();
                let before = oversized.get(&pid).copied().unwrap_or(Oversized {
                    since: now,
                    was_active: now,
                    size: 0,
                });
                let was_active = if backend.is_active { now } else { before.was_active };
                self.oversized.insert(pid, Oversized { was_active, size, ..before });
                let grows = backend.is_active && size > before.size;
                if now - was_active >= IDLE_PATIENCE || grows && now - before.since >= ACTIVE_PATIENCE {
                    victims.push((backend, size, BackendInterruption::Terminate));
                } else if grows {
                    victims.push((backend, size, BackendInterruption::Cancel));
                }
            }
        }
        (victims, outcome)
    }
}

async fn sizes(pids: Vec<u32>) -> BTreeMap<u32, u64> {
    let look = move || process::measure_all(&pids, process::data_bytes);
    tokio::task::spawn_blocking(look).await.unwrap_or_default()
}
